{{- $name := include "pebbledash.name" . }}
{{- $selector := include "pebbledash.selector" (list . "member") }}

{{- /* Helm reads numbers in files as floats, and would print a revision with an exponent. */}}
{{- $at := .Values.restore.at | default "" }}
{{- $at = ternary $at (int64 $at | toString) (kindIs "string" $at) }}
{{- if and $at (not (regexMatch `^([0-9]+|[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:.]+(Z|[-+][0-9:]+))$` $at)) }}
{{- fail "restore.at must be a revision or a time such as 2026-12-01T14:05:00Z, so that all members restore the same moment; pebbledash backup list shows what is covered" }}
{{- end }}
{{- $source := merge (pick .Values.restore "repository" "encryptionKeySecret") .Values.backup }}
{{- $snapshot := .Values.restore.snapshot | default dict }}
{{- if and $at $snapshot.path }}
{{- fail "restore.at restores a backup, and restore.snapshot.path a file: set only one of them" }}
{{- end }}
{{- if and $snapshot.path (not $snapshot.volume) }}
{{- fail "restore.snapshot.path needs restore.snapshot.volume, the volume that holds the file" }}
{{- end }}
{{- $id := .Values.restore.id }}
{{- if and $id (not (or $at $snapshot.path)) }}
{{- fail "restore.id needs restore.at or restore.snapshot.path; to end the restore, unset it too" }}
{{- end }}
{{- if and $id (int64 .Values.restore.bumpRevision) }}
{{- fail "with restore.id the cluster chooses a safe revision: unset restore.bumpRevision" }}
{{- end }}
{{- if and (or $at $snapshot.path) (not $id) (ne .Values.clusterState "new") }}
{{- fail "restore makes a new cluster, and clusterState=existing joins one: set only one of them" }}
{{- end }}

{{- /* With --reuse-values, a release of an older chart has no .Values.mirror. */}}
{{- $mirror := ternary .Values.mirror dict (not (empty (.Values.mirror).from)) }}
{{- if and $mirror (ne (int .Values.members) 1) }}
{{- fail "mirror.from needs members=1. To grow, promote the mirror, and unset mirror.from" }}
{{- end }}
{{- if and $mirror (or $at $snapshot.path) }}
{{- fail "restore fills the volume from a backup, and mirror.from from an etcd: set only one of them" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "pebbledash.metadata" (list . "") | nindent 2 }}
  annotations:
    pebbledash.github.io/members: {{ int .Values.members | quote }}
    {{- if $mirror }}
    pebbledash.github.io/mirror: "true"
    {{- end }}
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
      {{- if and $at .Values.backup.serviceAccountName }}
      serviceAccountName: {{ quote .Values.backup.serviceAccountName }}
      {{- end }}
      {{- if or $at $snapshot.path }}
      initContainers:
        - name: restore
          {{- include "pebbledash.container" . | nindent 10 }}
          args:
            {{- if not $id }}
            - {{ ternary "snapshot" "backup" (empty $at) }}
            {{- end }}
            - restore
            {{- if $at }}
            - {{ printf "--at=%s" $at | quote }}
            {{- with .Values.restore.line }}
            - {{ printf "--line=%s" . | quote }}
            {{- end }}
            {{- include "pebbledash.repository.args" $source | nindent 12 }}
            {{- else }}
            - {{ printf "/snapshot/%s" $snapshot.path | quote }}
            {{- end }}
            {{- if $id }}
            - {{ printf "--id=%s" $id | quote }}
            - --on={{ $name }}-0
            - "--"
            {{- include "pebbledash.flags" . | nindent 12 }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
            {{- else }}
            {{- range .Values.extraArgs }}{{ if and (not $at) (regexMatch "^--(etcd-prefix|resource-groups)=" .) }}
            - {{ quote . }}
            {{- end }}{{ end }}
            - --skip-existing
            {{- with int64 .Values.restore.bumpRevision }}
            - --bump-revision={{ . }}
            - --mark-compacted
            {{- end }}
            {{- include "pebbledash.identity" . | nindent 12 }}
            {{- end }}
            - --initial-cluster={{ include "pebbledash.initialCluster" . }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- if and $id .Values.extraEnv }}
            {{- toYaml .Values.extraEnv | nindent 12 }}
            {{- end }}
          {{- if $at }}
          {{- include "pebbledash.repository.env" $source | indent 10 }}
          {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /var/lib/pebbledash}
            {{- if $id }}
            - {name: server, mountPath: /etc/pebbledash/server, readOnly: true}
            - {name: peer, mountPath: /etc/pebbledash/peer, readOnly: true}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
            {{- end }}
            {{- if $at }}
            {{- include "pebbledash.repository.mounts" $source | indent 12 }}
            {{- else }}
            - {name: snapshot, mountPath: /snapshot, readOnly: true}
            - {name: unpacked, mountPath: /tmp}
            {{- end }}
      {{- end }}
      containers:
        - name: pebbledash
          {{- include "pebbledash.container" . | nindent 10 }}
          args:
            {{- with $mirror }}
            - mirror
            - {{ printf "--from=%s" (join "," .from) | quote }}
            {{- if .caSecret }}
            - --from-cacert=/etc/pebbledash/source-ca/ca.crt
            {{- end }}
            {{- if .certSecret }}
            - --from-cert=/etc/pebbledash/source-client/tls.crt
            - --from-key=/etc/pebbledash/source-client/tls.key
            {{- end }}
            {{- end }}
            {{- include "pebbledash.flags" . | nindent 12 }}
            {{- if not $mirror }}
            - --quota-backend-bytes={{ int64 .Values.storage.quotaBytes }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- with $mirror.userSecret }}
            - name: SOURCE_USERNAME
              valueFrom:
                secretKeyRef: {name: {{ quote . }}, key: username}
            - name: SOURCE_PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ quote . }}, key: password}
            # Kubernetes does not expand the inserted values again, so the password may contain "$".
            - {name: PEBBLEDASH_MIRROR_FROM_USER, value: "$(SOURCE_USERNAME):$(SOURCE_PASSWORD)"}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- if not $mirror }}
          # These are read at each start, and a change restarts no pod. The second overrides the first.
          envFrom:
            - configMapRef: {name: {{ $name }}-members}
            - configMapRef: {name: {{ $name }}-founded, optional: true}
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
            {{- if $mirror }}
            # A standby must stay reachable when its source is gone.
            httpGet: {path: "/readyz?exclude=mirror_in_step", port: metrics}
            {{- else }}
            httpGet: {path: /readyz, port: metrics}
            {{- end }}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/pebbledash}
            - {name: server, mountPath: /etc/pebbledash/server, readOnly: true}
            - {name: peer, mountPath: /etc/pebbledash/peer, readOnly: true}
            # For the commands that "kubectl exec" runs here. The member does not read it.
            - {name: client, mountPath: /etc/pebbledash/client, readOnly: true}
            {{- if $mirror.caSecret }}
            - {name: source-ca, mountPath: /etc/pebbledash/source-ca, readOnly: true}
            {{- end }}
            {{- if $mirror.certSecret }}
            - {name: source-client, mountPath: /etc/pebbledash/source-client, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: server
          secret: {secretName: {{ include "pebbledash.secret" (list . "server") }}, defaultMode: 0440}
        - name: peer
          secret: {secretName: {{ include "pebbledash.secret" (list . "peer") }}, defaultMode: 0440}
        - name: client
          secret: {secretName: {{ include "pebbledash.adminSecret" . }}, defaultMode: 0440, optional: true}
        {{- if $at }}
        {{- include "pebbledash.repository.volumes" $source | indent 8 }}
        {{- else if $snapshot.path }}
        - name: snapshot
          {{- toYaml $snapshot.volume | nindent 10 }}
        - {name: unpacked, emptyDir: {}}
        {{- end }}
        {{- with $mirror.caSecret }}
        - name: source-ca
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        {{- with $mirror.certSecret }}
        - name: source-client
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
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
