{{- $name := include "pebbledash.name" . }}
{{- $job := .Values.monitoring.job | default $name }}
{{- $labels := .Values.monitoring.labels }}
{{- if .Values.monitoring.podMonitor }}
{{- range $component, $suffix := dict "member" "" "backup" "-backup" }}
{{- if or (eq $component "member") $.Values.backup.follow.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "pebbledash.metadata" (list $ $suffix $labels) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "pebbledash.selector" (list $ $component) | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        - {targetLabel: job, replacement: {{ print $job $suffix | quote }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- end }}
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "pebbledash.metadata" (list . "" $labels) | nindent 2 }}
spec:
  {{- $rules := .Files.Get "files/rules.yaml" | required "files/rules.yaml is missing" }}
  {{- if .Values.backup.follow.enabled }}
  {{- /* A follower is expected, so also alert if its pod has never started. absent() keeps the label job only for a plain selector. */}}
  {{- $rules = regexReplaceAllLiteral `max by \(job\) \(present_over_time\(up\{job="pebbledash-backup"\}.*` $rules `absent(up{job="pebbledash-backup"}) or max by (job) (up{job="pebbledash-backup"}) == 0` }}
  {{- end }}
  {{- $rules
    | replace `job="pebbledash` (print `job="` $job)
    | replace `"data-pebbledash-.*"` (printf `"data-%s-[0-9]+",namespace=%q` $name .Release.Namespace)
    | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "pebbledash.metadata" (list . "-dashboard" (merge (dict) $labels (dict "grafana_dashboard" "1"))) | nindent 2 }}
data:
  pebbledash.json: {{ .Files.Get "files/dashboard.json" | required "files/dashboard.json is missing" | quote }}
{{- end }}
