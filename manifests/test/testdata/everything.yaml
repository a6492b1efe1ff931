# Values for the Helm chart that differ from its defaults wherever they can.
fullnameOverride: pebbledash
image: {repository: localhost/pebbledash, tag: "1.10", pullPolicy: Never, pullSecrets: [registry]}
storage: {size: 100Gi, className: fast, quotaBytes: 68719476736}
resources: {limits: {memory: 16Gi}}
extraArgs: [--history-retention=24h, "--resource-groups=pods#pods", --tracing-config-file=/etc/tracing/config.yaml]
extraEnv: [{name: GOGC, value: "50"}]
extraVolumes: [{name: tracing, configMap: {name: tracing}}]
extraVolumeMounts: [{name: tracing, mountPath: /etc/tracing}]
tls:
  certManager: {duration: 240h, renewBefore: 48h, extraDNSNames: [store.example.com]}
scheduling:
  antiAffinity: preferred
  nodeSelector: {disk: ssd}
  tolerations: [{key: store, operator: Exists}]
  priorityClassName: system-cluster-critical
podAnnotations: {example.com/owner: platform}
monitoring: {podMonitor: true, rules: true, dashboard: true, labels: {prometheus: main}, job: store}
backup:
  repository: s3://backups/production
  s3: {endpoint: "https://s3.example.com", region: home, pathStyle: true, sse: "aws:kms", kmsKeyID: alias/backups, credentialsSecret: credentials, caSecret: authority}
  serviceAccountName: bucket-writer
  encryptionKeySecret: identity
  follow: {enabled: true, extraArgs: [--keep-daily=30], resources: {limits: {memory: 2Gi}}}
restore: {at: 12345678901, line: abc, bumpRevision: 2000000000}
