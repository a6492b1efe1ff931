# A mirror of this node's etcd: see docs/mirror.md. Change the image, and 10.0.0.1 to the address in etcd.yaml.
# Save it as /etc/kubernetes/manifests/pebbledash-mirror.yaml, on one control-plane node.
apiVersion: v1
kind: Pod
metadata:
  # kubeadm and Cluster API find etcd's members by the name etcd-NODE, and by the labels component=etcd and
  # tier=control-plane. This pod must have none of them, and none of kubeadm's annotations.
  name: pebbledash-mirror
  namespace: kube-system
  labels:
    app.kubernetes.io/name: pebbledash-mirror
spec:
  containers:
    - name: mirror
      # Only this image runs as root, who can read kubeadm's keys.
      image: registry.example.com/pebbledash/etcd:v0.5.0
      imagePullPolicy: IfNotPresent
      # The mirror finds etcd and all certificates by itself.
      command:
        - pebbledash
        - mirror
        - --name=mirror
        - --data-dir=/var/lib/pebbledash-mirror
        - --listen-client-urls=https://127.0.0.1:2479,https://10.0.0.1:2479
        - --advertise-client-urls=https://10.0.0.1:2479
        - --listen-peer-urls=https://10.0.0.1:2480
        - --listen-metrics-urls=http://127.0.0.1:2481
        - --listen-operators-urls=https://127.0.0.1:2483,https://10.0.0.1:2483
        - --watch-progress-notify-interval=5s
      ports:
        - {name: probe-port, containerPort: 2481}
      # No probe depends on etcd.
      startupProbe:
        httpGet: {host: 127.0.0.1, path: /livez, port: probe-port}
        periodSeconds: 5
        timeoutSeconds: 15
        failureThreshold: 120
      livenessProbe:
        httpGet: {host: 127.0.0.1, path: /livez, port: probe-port}
        periodSeconds: 10
        timeoutSeconds: 15
        failureThreshold: 8
      readinessProbe:
        httpGet: {host: 127.0.0.1, path: "/readyz?exclude=mirror_in_step", port: probe-port}
        periodSeconds: 5
        timeoutSeconds: 15
      resources:
        requests: {cpu: 100m, memory: 200Mi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - {name: data, mountPath: /var/lib/pebbledash-mirror}
        - {name: etcd-certs, mountPath: /etc/kubernetes/pki/etcd, readOnly: true}
        # etcd's manifest tells whether etcd admits every certificate of its authority.
        - {name: manifests, mountPath: /etc/kubernetes/manifests, readOnly: true}
  hostNetwork: true
  # A Service named pebbledash-mirror would set PEBBLEDASH_MIRROR_ variables.
  enableServiceLinks: false
  priority: 2000001000
  priorityClassName: system-node-critical
  securityContext:
    seccompProfile:
      type: RuntimeDefault
  volumes:
    - name: data
      hostPath: {path: /var/lib/pebbledash-mirror, type: DirectoryOrCreate}
    - name: etcd-certs
      hostPath: {path: /etc/kubernetes/pki/etcd, type: Directory}
    - name: manifests
      hostPath: {path: /etc/kubernetes/manifests, type: Directory}
