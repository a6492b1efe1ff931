{{- $name := include "pebbledash.name" . }}
{{- $selector := include "pebbledash.selector" (list . "member") }}

{{- /* Helm reads numbers in files as floats, and would print a revision with an exponent. */}}
{{- $at := .Values.restore.at | default "" }}
{{- $at = ternary $at (int64 $at | toString) (kindIs "string" $at) }}
{{- if and $at (not (regexMatch `^([0-9]+|[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:.]+(Z|[-+][0-9:]+))$` $at)) }}
{{- fail "restore.at must be a revision or a time such as 2026-12-01T14:05:00Z, so that all members restore the same moment; pebbledash backup list shows what is covered" }}
{{- end }}
{{- $source := merge (pick .Values.restore "repository" "encryptionKeySecret") .Values.backup }}
{{- if and $at (ne .Values.clusterState "new") }}
{{- fail "restore.at makes a new cluster, and clusterState=existing joins one: set only one of them" }}
{{- end }}

{{- /* Stopping two of three members would lose the quorum. */}}
{{- $before := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "metadata" "annotations" "pebbledash.github.io/members" "0" | int }}
{{- if and $before (gt (max (sub $before .Values.members) (sub .Values.members $before)) 1) }}
{{- fail (printf "members was %d: add or remove one member at a time; see the chart's README.md" $before) }}
{{- end }}

{{- /* Two new members would form a second, empty cluster behind the same Service. */}}
{{- if eq .Values.clusterState "new" }}
{{- if and $before (ne $before (int .Values.members)) }}
{{- fail (printf "members was %d: add or remove one member with etcdctl first, and set clusterState=existing; see the chart's README.md" $before) }}
{{- end }}
{{- $first := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name) }}
{{- $last := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-%d" $name (sub .Values.members 1)) }}
{{- if and (not $before) $first (not $last) }}
{{- fail (printf "the claim data-%s-0 exists, and that of the last member does not: if the cluster had fewer members, install with that number. If a member has lost its claim, set clusterState=existing and replace that member. Delete the claims only to give up their data" $name) }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "pebbledash.metadata" (list . "") | nindent 2 }}
  annotations:
    pebbledash.github.io/members: {{ int .Values.members | quote }}
spec:
  serviceName: {{ $name }}
  replicas: {{ int .Values.members }}
  # The first start needs a quorum, so no member waits for another to be ready. Updates
  # still go one by one.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    # Without a partition, Kubernetes may recreate a deleted pod from the old template.
    rollingUpdate: {partition: 0}
  minReadySeconds: 5
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  template:
    metadata:
      labels: {{- $selector | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "pebbledash.pod" . | nindent 6 }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.scheduling.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- $selector | nindent 18 }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range ternary (list "topology.kubernetes.io/zone") (list "topology.kubernetes.io/zone" "kubernetes.io/hostname") (eq .Values.scheduling.antiAffinity "required") }}
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ . }}
                labelSelector:
                  matchLabels: {{- $selector | nindent 20 }}
            {{- end }}
      {{- if $at }}
      {{- with .Values.backup.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      initContainers:
        - name: restore
          {{- include "pebbledash.container" . | nindent 10 }}
          args:
            - backup
            - restore
            - --skip-existing
            - {{ printf "--at=%s" $at | quote }}
            {{- with .Values.restore.line }}
            - {{ printf "--line=%s" . | quote }}
            {{- end }}
            {{- with int64 .Values.restore.bumpRevision }}
            - --bump-revision={{ . }}
            - --mark-compacted
            {{- end }}
            {{- include "pebbledash.repository.args" $source | nindent 12 }}
            {{- include "pebbledash.identity" . | nindent 12 }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
          {{- include "pebbledash.repository.env" $source | indent 10 }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /var/lib/pebbledash}
            {{- include "pebbledash.repository.mounts" $source | indent 12 }}
      {{- end }}
      containers:
        - name: pebbledash
          {{- include "pebbledash.container" . | nindent 10 }}
          args:
            {{- include "pebbledash.identity" . | nindent 12 }}
            - --initial-cluster-state={{ .Values.clusterState }}
            - --listen-client-urls=https://0.0.0.0:2379
            - --advertise-client-urls=https://$(POD_NAME).{{ include "pebbledash.domain" . }}:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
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
            - --quota-backend-bytes={{ int64 .Values.storage.quotaBytes }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # A restart does not help a member that lacks a quorum, so only /readyz depends on
          # the other members.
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
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/pebbledash}
            - {name: server, mountPath: /etc/pebbledash/server, readOnly: true}
            - {name: peer, mountPath: /etc/pebbledash/peer, readOnly: true}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: server
          secret: {secretName: {{ include "pebbledash.secret" (list . "server") }}, defaultMode: 0440}
        - name: peer
          secret: {secretName: {{ include "pebbledash.secret" (list . "peer") }}, defaultMode: 0440}
        {{- if $at }}
        {{- include "pebbledash.repository.volumes" $source | indent 8 }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
