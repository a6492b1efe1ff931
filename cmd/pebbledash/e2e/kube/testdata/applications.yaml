# The cluster of TestAccidents, besides its volumes, definitions and Helm releases.
apiVersion: v1
kind: Namespace
metadata: {name: store, labels: {team: sales}}
---
apiVersion: v1
kind: Namespace
metadata: {name: billing}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: store}
data: {currency: EUR}
---
apiVersion: v1
kind: Secret
metadata: {name: password, namespace: store}
stringData: {password: first}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: web, namespace: store}
---
apiVersion: v1
kind: Secret
metadata: {name: web-token, namespace: store, annotations: {kubernetes.io/service-account.name: web}}
type: kubernetes.io/service-account-token
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: web, namespace: store}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: web, namespace: store}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: store}
spec:
  replicas: 1
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      serviceAccountName: web
      containers: [{name: web, image: "example.com/web:1", env: [{name: MODE, value: live}]}]
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web, namespace: store}
spec: {minReplicas: 1, maxReplicas: 50, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: store}
spec: {clusterIP: 10.96.0.80, selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: store}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: store}
spec:
  replicas: 2
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers: [{name: db, image: "example.com/db:1"}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], storageClassName: pool, resources: {requests: {storage: 1Gi}}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: web, namespace: store}
spec: {secretName: web-tls, dnsNames: [store.example.com], issuerRef: {kind: ClusterIssuer, name: company}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: billing}
data: {vat: "19"}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: invoices, namespace: billing}
spec: {accessModes: [ReadWriteOnce], storageClassName: pool, resources: {requests: {storage: 1Gi}}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: invoices, namespace: billing}
spec:
  schedule: 0 0 29 2 *
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers: [{name: main, image: "example.com/invoices:1"}]
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: api, namespace: billing}
spec: {secretName: api-tls, dnsNames: [billing.example.com], issuerRef: {kind: ClusterIssuer, name: company}}
---
apiVersion: cert-manager.io/v1
kind: ClusterIssuer
metadata: {name: company}
spec: {selfSigned: {}}
---
apiVersion: crd.projectcalico.org/v1
kind: IPPool
metadata: {name: pods}
spec: {cidr: 10.1.0.0/16, natOutgoing: true}
---
apiVersion: crd.projectcalico.org/v1
kind: GlobalNetworkPolicy
metadata: {name: deny}
spec: {selector: all(), types: [Ingress]}
---
apiVersion: crd.projectcalico.org/v1
kind: IPAMBlock
metadata: {name: block}
spec: {cidr: 10.1.0.0/26, allocations: [0]}
