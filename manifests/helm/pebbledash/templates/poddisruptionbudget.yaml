{{- if and .Values.podDisruptionBudget.enabled (ge (int .Values.members) 3) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "pebbledash.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "pebbledash.selector" (list . "member") | nindent 6 }}
{{- end }}
