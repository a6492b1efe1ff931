# Every value is documented here, and checked by values.schema.json.

# Number of members: 1 to try things out, 3 to survive the loss of one. An upgrade may change it.
members: 3
# "existing" forbids empty members to found a cluster. Helm switches to it by itself after the first start.
# With "helm template", set it then.
clusterState: new
# Name of the objects. Default: the release's name, with "-pebbledash" unless it contains that.
fullnameOverride: ""

image:
  # Where the image is. "make publish" pushes it there, with a chart that names it.
  repository: registry.example.com/pebbledash
  # Default: the chart's appVersion.
  tag: ""
  # Always, IfNotPresent or Never.
  pullPolicy: IfNotPresent
  # Names of Secrets for the registry.
  pullSecrets: []

storage:
  # Size of each member's volume. Kubernetes does not let an upgrade change it, or the class.
  size: 20Gi
  # Default: the cluster's default class. The disk must keep what it has synced.
  className: ""
  # Writes are refused above this size of the data (--quota-backend-bytes). Keep it well below size.
  quotaBytes: 8589934592

# Resources of each member. See docs/install.md. The caches follow the memory limit.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 4Gi}

# More flags for each member, such as --history-retention=24h. They override the chart's.
extraArgs: []
# More variables for each member, as in a container's env.
extraEnv: []
# More volumes for the members' pods, as in a pod's volumes.
extraVolumes: []
# Their mounts, as in a container's volumeMounts.
extraVolumeMounts: []

tls:
  # "certManager" has cert-manager make the authorities and certificates. "secrets" uses those below.
  source: certManager
  certManager:
    # Lifetime of the certificates. Members load renewed ones without a restart.
    duration: 2160h
    # How long before their end they are renewed.
    renewBefore: 720h
    # More names for the certificate that clients see.
    extraDNSNames: []
  # Each of these Secrets has the keys tls.crt, tls.key and ca.crt.
  secrets:
    # The certificate that clients see, for NAME-client.NAMESPACE.svc and NAME-N.NAME.NAMESPACE.svc.
    # Its ca.crt verifies clients.
    server: ""
    # The certificate between members, for each NAME-N.NAME.NAMESPACE.svc, as server and as client.
    # Use another authority than for clients, or every client can pose as a member.
    peer: ""
    # The client certificate of backup.follow. Its ca.crt verifies the members.
    backup: ""
    # The client certificate that removes members, and that commands in the members' pods use; with users
    # enabled, that of root. Default: backup, or else server, which must then be valid for clients too.
    admin: ""

podDisruptionBudget:
  # Evict one member at a time. Fewer than three members have no budget: it would block every drain.
  enabled: true

scheduling:
  # "required" keeps members on different nodes, "preferred" only tries to. Both try different zones.
  antiAffinity: required
  # The nodeSelector of all pods.
  nodeSelector: {}
  # The tolerations of all pods.
  tolerations: []
  # The priority class of all pods.
  priorityClassName: ""

# More annotations for all pods.
podAnnotations: {}

monitoring:
  # Make PodMonitors for the Prometheus operator.
  podMonitor: false
  # Make a PrometheusRule with the alerts of manifests/monitoring.
  rules: false
  # Make a ConfigMap with the dashboard, labelled for Grafana's sidecar.
  dashboard: false
  # Labels for these objects, by which your Prometheus selects them.
  labels: {}
  # The label "job". It must differ between clusters that one Prometheus scrapes. Default: the objects' name.
  job: ""

backup:
  # The repository that follow writes to, as s3://bucket/prefix. Give each cluster its own.
  repository: ""
  s3:
    # URL of the service. Default: AWS.
    endpoint: ""
    # Region of the bucket.
    region: ""
    # Put the bucket's name into the path, not the host name. Most services other than AWS need it.
    pathStyle: false
    # Put the bucket's name into the host name.
    virtualHostStyle: false
    # Server-side encryption that each upload asks for: AES256 or aws:kms.
    sse: ""
    # The KMS key for aws:kms.
    kmsKeyID: ""
    # A Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    credentialsSecret: ""
    # A Secret whose key ca.crt verifies the service.
    caSecret: ""
  # An existing ServiceAccount with access to the bucket, instead of s3.credentialsSecret.
  serviceAccountName: ""
  # A Secret whose key "key" is an age identity. It encrypts the repository: keep a copy elsewhere.
  encryptionKeySecret: ""
  # Let the follower create a repository without that key, with all Secrets in plain text.
  allowUnencrypted: false
  follow:
    # Run "pebbledash backup follow", which keeps the repository seconds behind the cluster.
    enabled: false
    # More flags, such as --full-every=12h or --keep-daily=30.
    extraArgs: []
    # The source of the volume for rehearsals and "backup verify", such as {ephemeral: ...}. It needs twice
    # the store's size. Default: an emptyDir.
    scratchVolume: {}
    # Resources of its pod.
    resources:
      requests: {cpu: 100m, memory: 256Mi}
      limits: {memory: 1Gi}

mirror:
  # Client URLs of an etcd. The only member is then a mirror of it: see docs/mirror.md. It needs members=1.
  from: []
  # A Secret whose key ca.crt verifies the source.
  caSecret: ""
  # A Secret with the keys tls.crt and tls.key: the client certificate for the source. It may be caSecret.
  certSecret: ""
  # A Secret with the keys username and password, if the source has users. The user needs the role root.
  userSecret: ""

restore:
  # A word that no earlier restore has used. The pods then set their old data aside: the first is restored, and the others
  # join it. Without it, only empty volumes are restored, each by itself. Unset it when the cluster runs.
  id: ""
  # Restore from the repository, to this time (2026-12-01T14:05:00Z) or revision. Unset it when the cluster runs.
  at: ""
  snapshot:
    # Instead of at: restore this file of "etcdctl snapshot save". Unset it when the cluster runs.
    path: ""
    # The source of the volume to which path is relative, such as {persistentVolumeClaim: {claimName: NAME}}.
    volume: {}
  # The repository to restore from. Default: backup.repository.
  repository: ""
  # A Secret whose key "key" decrypts that repository. Default: backup.encryptionKeySecret.
  encryptionKeySecret: ""
  # The line to restore from, as "pebbledash backup list" shows it, if the restore's log asks for one.
  line: ""
  # The new cluster raises its revision above all that the old one can have given. If this is not 0, it adds exactly this
  # amount instead.
  bumpRevision: 0
