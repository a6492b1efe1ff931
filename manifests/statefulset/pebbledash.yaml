# Names for the members, which must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: pebbledash
  namespace: pebbledash
  labels:
    app.kubernetes.io/name: pebbledash
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: pebbledash
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
---
# For clients that cannot be given all endpoints.
apiVersion: v1
kind: Service
metadata:
  name: pebbledash-client
  namespace: pebbledash
  labels:
    app.kubernetes.io/name: pebbledash
spec:
  selector:
    app.kubernetes.io/name: pebbledash
  ports:
    - {name: client, port: 2379, targetPort: client}
---
# Only one member at a time may be evicted.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pebbledash
  namespace: pebbledash
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: pebbledash
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pebbledash
  namespace: pebbledash
  labels:
    app.kubernetes.io/name: pebbledash
spec:
  serviceName: pebbledash
  replicas: 3
  # The first start needs a quorum, so no member waits for another to be ready. Updates
  # go one by one all the same.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    # Without a partition, Kubernetes may recreate a deleted pod from the old template.
    rollingUpdate: {partition: 0}
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: pebbledash
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  template:
    metadata:
      labels:
        app.kubernetes.io/name: pebbledash
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: pebbledash
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: pebbledash
      containers:
        - name: pebbledash
          image: registry.example.com/pebbledash:v0.5.0
          imagePullPolicy: IfNotPresent
          command: [pebbledash]
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/pebbledash/data
            - --listen-client-urls=https://0.0.0.0:2379
            - --advertise-client-urls=https://$(POD_NAME).pebbledash.$(NAMESPACE).svc:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --initial-advertise-peer-urls=https://$(POD_NAME).pebbledash.$(NAMESPACE).svc:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --initial-cluster=pebbledash-0=https://pebbledash-0.pebbledash.$(NAMESPACE).svc:2380,pebbledash-1=https://pebbledash-1.pebbledash.$(NAMESPACE).svc:2380,pebbledash-2=https://pebbledash-2.pebbledash.$(NAMESPACE).svc:2380
            - --initial-cluster-state=new
            - --initial-cluster-token=pebbledash-1
            - --cert-file=/etc/pebbledash/server/tls.crt
            - --key-file=/etc/pebbledash/server/tls.key
            - --trusted-ca-file=/etc/pebbledash/server/ca.crt
            - --client-cert-auth=true
            - --peer-cert-file=/etc/pebbledash/peer/tls.crt
            - --peer-key-file=/etc/pebbledash/peer/tls.key
            - --peer-trusted-ca-file=/etc/pebbledash/peer/ca.crt
            - --peer-client-cert-auth=true
            - --feature-gates=InitialCorruptCheck=true
            - --watch-progress-notify-interval=5s
            - --quota-backend-bytes=8589934592
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # A restart does not help a member that lacks a quorum, so only /readyz depends on the
          # other members.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 15
            failureThreshold: 8
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /var/lib/pebbledash}
            - {name: server, mountPath: /etc/pebbledash/server, readOnly: true}
            - {name: peer, mountPath: /etc/pebbledash/peer, readOnly: true}
            # For the commands that "kubectl exec" runs here. The member does not read it.
            - {name: client, mountPath: /etc/pebbledash/client, readOnly: true}
      volumes:
        - name: server
          secret: {secretName: pebbledash-server, defaultMode: 0440}
        - name: peer
          secret: {secretName: pebbledash-peer, defaultMode: 0440}
        - name: client
          secret: {secretName: pebbledash-admin, defaultMode: 0440, optional: true}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
