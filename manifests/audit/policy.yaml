apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived, ResponseStarted]
omitManagedFields: true
# The first rule that matches a request applies.
rules:
# These are not stored, or have no history.
- level: None
  resources:
  - {group: "", resources: [events, serviceaccounts/token, pods/attach, pods/exec, pods/portforward, "*/proxy"]}
  - {group: events.k8s.io}
  - {group: coordination.k8s.io}
  - {group: authentication.k8s.io}
  - {group: authorization.k8s.io}
# Secrets never leave kube-apiserver in an event. Add your own confidential resources.
- level: Metadata
  verbs: &writes [create, update, patch, delete, deletecollection]
  resources:
  - {group: "", resources: [secrets]}
# Kubernetes' own components make most writes. Their events are small without bodies.
- level: Metadata
  verbs: *writes
  userGroups: ["system:nodes", "system:serviceaccounts:kube-system"]
- level: Metadata
  verbs: *writes
  users: ["system:apiserver", "system:kube-controller-manager", "system:kube-scheduler"]
# The response has the resource version, which tells two writers in one second apart.
- level: RequestResponse
  verbs: *writes
