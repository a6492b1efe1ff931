# The operators' API behind kube-apiserver: see README.md for what to change.
#
# The members need an https URL and a --cert-file for pebbledash-operators.kube-system.svc. They
# recognise kube-apiserver by its front proxy's certificate. Anybody else needs a certificate of
# --trusted-ca-file or a user of the store.
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata:
  name: v1alpha1.pebbledash.github.io
spec:
  group: pebbledash.github.io
  version: v1alpha1
  groupPriorityMinimum: 1000
  versionPriority: 10
  # The authority of the members' --cert-file.
  caBundle: Q0E=
  service:
    namespace: kube-system
    name: pebbledash-operators
    port: 2383
---
apiVersion: v1
kind: Service
metadata:
  namespace: kube-system
  name: pebbledash-operators
spec:
  ports:
    - name: https
      port: 2383
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  namespace: kube-system
  name: pebbledash-operators
  labels:
    kubernetes.io/service-name: pebbledash-operators
addressType: IPv4
ports:
  - name: https
    port: 2383
endpoints:
  - addresses: [10.0.0.1]
  - addresses: [10.0.0.2]
  - addresses: [10.0.0.3]
---
# Access to the store itself, which the view role of a namespace does not give.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pebbledash-operators-view
rules:
  - apiGroups: [pebbledash.github.io]
    resources: [clustermembers, controlplanes, raftgroups, storedresources]
    verbs: [get, list, watch]
---
# A user who may view a namespace may read its history, but only for objects that the user may
# read. With this role that excludes Secrets. An earlier namespace of the same name stays closed.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pebbledash-history-view
  labels:
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [pebbledash.github.io]
    resources: [objectversions]
    verbs: [get, list]
