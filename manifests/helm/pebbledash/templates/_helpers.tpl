{{/* The name of the objects. The limit leaves room for suffixes within a DNS label. */}}
{{- define "pebbledash.name" -}}
{{- $name := ternary .Release.Name (printf "%s-pebbledash" .Release.Name) (contains "pebbledash" .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 45 | trimSuffix "-" -}}
{{- end }}

{{/* Takes a list of the context and a component. */}}
{{- define "pebbledash.selector" -}}
app.kubernetes.io/name: pebbledash
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Takes a list of the context, a suffix of the name, and optionally more labels. */}}
{{- define "pebbledash.metadata" -}}
{{- $root := first . -}}
name: {{ include "pebbledash.name" $root }}{{ index . 1 }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  app.kubernetes.io/name: pebbledash
  app.kubernetes.io/instance: {{ $root.Release.Name | quote }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service }}
  helm.sh/chart: {{ $root.Chart.Name }}-{{ $root.Chart.Version }}
  {{- range slice . 2 }}{{ with . }}
  {{- toYaml . | nindent 2 }}
  {{- end }}{{ end }}
{{- end }}

{{/* The domain below which each member has its name. */}}
{{- define "pebbledash.domain" -}}
{{ include "pebbledash.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The members' host names, separated by spaces. */}}
{{- define "pebbledash.hosts" -}}
{{- range $i := until (int .Values.members) -}}
{{ if $i }} {{ end }}{{ include "pebbledash.name" $ }}-{{ $i }}.{{ include "pebbledash.domain" $ }}
{{- end -}}
{{- end }}

{{- define "pebbledash.endpoints" -}}
{{- range $i, $host := splitList " " (include "pebbledash.hosts" .) -}}
{{ if $i }},{{ end }}https://{{ $host }}:2379
{{- end -}}
{{- end }}

{{- define "pebbledash.initialCluster" -}}
{{- range $i, $host := splitList " " (include "pebbledash.hosts" .) -}}
{{ if $i }},{{ end }}{{ splitList "." $host | first }}=https://{{ $host }}:2380
{{- end -}}
{{- end }}

{{/*
What the release looks like now, as YAML.

  isLive        Helm can see the cluster, unlike in "helm template"
  members       their number before this upgrade, or 0
  isMirror      the pod was rendered with mirror.from
  serves        a member is ready
  state         the --initial-cluster-state of the pods; empty for pods that have it as a flag
  isMarked      the ConfigMap NAME-founded exists
  claims        the members' PersistentVolumeClaims
*/}}
{{- define "pebbledash.observed" -}}
{{- $name := include "pebbledash.name" . }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
isLive: {{ lookup "apps/v1" "StatefulSet" .Release.Namespace "" | empty | not }}
members: {{ dig "metadata" "annotations" "pebbledash.github.io/members" "0" $set }}
isMirror: {{ dig "metadata" "annotations" "pebbledash.github.io/mirror" "false" $set }}
serves: {{ dig "status" "readyReplicas" 0 $set | empty | not }}
state: {{ lookup "v1" "ConfigMap" .Release.Namespace (print $name "-members") | dig "data" "ETCD_INITIAL_CLUSTER_STATE" "" | quote }}
isMarked: {{ lookup "v1" "ConfigMap" .Release.Namespace (print $name "-founded") | empty | not }}
claims: [{{ range until 7 }}{{ with lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .) }}{{ .metadata.name }}, {{ end }}{{ end }}]
{{- end }}

{{/* A hook's Job up to its container's arguments. Takes a list of the context, a suffix of the name, and the hooks. */}}
{{- define "pebbledash.job" -}}
{{- $root := first . -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "pebbledash.metadata" (slice . 0 2) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ last . }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    # If the Job fails or Helm times out, Helm prints the Job's log, which says what it has waited for.
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # The Job must not go on after Helm has given up. A first start may wait long for volumes.
  activeDeadlineSeconds: {{ ternary 240 3600 (hasPrefix "pre-" (last .)) }}
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{- include "pebbledash.selector" (list $root "hook") | nindent 8 }}
      {{- with $root.Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "pebbledash.pod" $root | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: members
          {{- include "pebbledash.container" $root | nindent 10 }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 256Mi}
{{- end }}

{{/* The flags that say who a member is. A restore needs the same ones. */}}
{{- define "pebbledash.identity" -}}
- --name=$(POD_NAME)
- --data-dir=/var/lib/pebbledash/data
- --initial-advertise-peer-urls=https://$(POD_NAME).{{ include "pebbledash.domain" . }}:2380
- --initial-cluster-token={{ include "pebbledash.domain" . }}
{{- end }}

{{/* The flags of every member and mirror. */}}
{{- define "pebbledash.flags" -}}
{{ include "pebbledash.identity" . }}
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
{{- end }}

{{/* The Secret of a certificate. Takes a list of the context and server, peer or backup. */}}
{{- define "pebbledash.secret" -}}
{{- $root := first . -}}
{{- if eq $root.Values.tls.source "secrets" -}}
{{ required (printf "tls.source=secrets needs tls.secrets.%s" (last .)) (get $root.Values.tls.secrets (last .)) | quote }}
{{- else -}}
{{ include "pebbledash.name" $root }}-{{ last . }}
{{- end -}}
{{- end }}

{{/* The Secret of the administrator's client certificate. */}}
{{- define "pebbledash.adminSecret" -}}
{{- if eq .Values.tls.source "secrets" -}}
{{ coalesce .Values.tls.secrets.admin .Values.tls.secrets.backup .Values.tls.secrets.server | quote }}
{{- else -}}
{{ print (include "pebbledash.name" .) "-admin" | quote }}
{{- end -}}
{{- end }}

{{/* What all pods have in common. */}}
{{- define "pebbledash.pod" -}}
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
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.scheduling.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.scheduling.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.scheduling.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* What all containers have in common. */}}
{{- define "pebbledash.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
command: [pebbledash]
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* The flags, variables, mounts and volumes with which follow and restore reach the repository. Each takes values like .Values.backup. */}}
{{- define "pebbledash.repository.args" -}}
- {{ printf "--repository=%s" (required "backup.follow.enabled and restore.at need backup.repository" .repository) | quote }}
{{- with .s3.endpoint }}
- {{ printf "--s3-endpoint=%s" . | quote }}
{{- end }}
{{- with .s3.region }}
- {{ printf "--s3-region=%s" . | quote }}
{{- end }}
{{- if .s3.pathStyle }}
- --s3-path-style
{{- end }}
{{- if .s3.virtualHostStyle }}
- --s3-virtual-host-style
{{- end }}
{{- with .s3.sse }}
- {{ printf "--s3-sse=%s" . | quote }}
{{- end }}
{{- with .s3.kmsKeyID }}
- {{ printf "--s3-sse-kms-key-id=%s" . | quote }}
{{- end }}
{{- if .s3.caSecret }}
- --s3-cacert=/etc/pebbledash/s3/ca.crt
{{- end }}
{{- if .encryptionKeySecret }}
- --encryption-key-file=/etc/pebbledash/encryption/key
{{- end }}
{{- end }}

{{- define "pebbledash.repository.env" -}}
{{- with .s3.credentialsSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
{{- end }}

{{- define "pebbledash.repository.mounts" -}}
{{- if .s3.caSecret }}
- {name: s3, mountPath: /etc/pebbledash/s3, readOnly: true}
{{- end }}
{{- if .encryptionKeySecret }}
- {name: encryption, mountPath: /etc/pebbledash/encryption, readOnly: true}
{{- end }}
{{- end }}

{{- define "pebbledash.repository.volumes" -}}
{{- with .s3.caSecret }}
- name: s3
  secret: {secretName: {{ quote . }}, defaultMode: 0440}
{{- end }}
{{- with .encryptionKeySecret }}
- name: encryption
  secret: {secretName: {{ quote . }}, defaultMode: 0440}
{{- end }}
{{- end }}
