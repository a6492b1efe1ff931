# Follows the StatefulSet of manifests/statefulset into a bucket. Change the image, the repository and the
# endpoint, and make the secret first; see docs/operations/backup.md.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: pebbledash-backup-client
  namespace: pebbledash
spec:
  secretName: pebbledash-backup-client
  # With users enabled, only root may take backups.
  commonName: root
  duration: 2160h
  renewBefore: 720h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  usages: [digital signature, client auth]
  issuerRef: {name: pebbledash-ca, kind: Issuer, group: cert-manager.io}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pebbledash-backup
  namespace: pebbledash
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: pebbledash-backup}
  template:
    metadata:
      labels: {app.kubernetes.io/name: pebbledash-backup}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: follow
          image: registry.example.com/pebbledash:v0.5.0
          command: [pebbledash, backup, follow]
          args:
            - --repository=s3://backups/kubernetes-1
            - --s3-endpoint=https://s3.example.com
            # A new repository needs the key, or --allow-unencrypted.
            - --encryption-key-file=/etc/pebbledash/backup/backup.key
            - --endpoints=https://pebbledash-0.pebbledash.pebbledash.svc:2379,https://pebbledash-1.pebbledash.pebbledash.svc:2379,https://pebbledash-2.pebbledash.pebbledash.svc:2379
            - --cacert=/etc/pebbledash/client/ca.crt
            - --cert=/etc/pebbledash/client/tls.crt
            - --key=/etc/pebbledash/client/tls.key
            - --listen-metrics=:2384
          env:
            - name: AWS_ACCESS_KEY_ID
              valueFrom:
                secretKeyRef: {name: pebbledash-backup, key: AWS_ACCESS_KEY_ID}
            - name: AWS_SECRET_ACCESS_KEY
              valueFrom:
                secretKeyRef: {name: pebbledash-backup, key: AWS_SECRET_ACCESS_KEY}
          ports:
            - {name: metrics, containerPort: 2384}
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
          resources:
            requests: {cpu: 50m, memory: 128Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: client, mountPath: /etc/pebbledash/client, readOnly: true}
            - {name: backup, mountPath: /etc/pebbledash/backup, readOnly: true}
            - {name: scratch, mountPath: /tmp}
      volumes:
        - name: client
          secret: {secretName: pebbledash-backup-client, defaultMode: 0440}
        - name: backup
          secret:
            secretName: pebbledash-backup
            defaultMode: 0440
            items:
              - {key: backup.key, path: backup.key}
        # Rehearsals need twice the store's size.
        - name: scratch
          emptyDir: {}
