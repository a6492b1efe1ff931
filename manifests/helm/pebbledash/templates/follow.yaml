{{- if .Values.backup.follow.enabled }}
{{- $selector := include "pebbledash.selector" (list . "backup") }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "pebbledash.metadata" (list . "-backup") | nindent 2 }}
spec:
  replicas: 1
  # One writer is enough. The next one continues where this one stopped.
  strategy:
    type: Recreate
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- $selector | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "pebbledash.pod" . | nindent 6 }}
      {{- with .Values.backup.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
        - name: follow
          {{- include "pebbledash.container" . | nindent 10 }}
          args:
            - backup
            - follow
            - --endpoints={{ include "pebbledash.endpoints" . }}
            - --cacert=/etc/pebbledash/client/ca.crt
            - --cert=/etc/pebbledash/client/tls.crt
            - --key=/etc/pebbledash/client/tls.key
            - --listen-metrics=0.0.0.0:2384
            {{- include "pebbledash.repository.args" .Values.backup | nindent 12 }}
            {{- if .Values.backup.allowUnencrypted }}
            - --allow-unencrypted
            {{- end }}
            {{- range .Values.backup.follow.extraArgs }}
            - {{ quote . }}
            {{- end }}
          {{- include "pebbledash.repository.env" .Values.backup | indent 10 }}
          ports:
            - {name: metrics, containerPort: 2384}
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 15
            failureThreshold: 8
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{- toYaml .Values.backup.follow.resources | nindent 12 }}
          volumeMounts:
            - {name: client, mountPath: /etc/pebbledash/client, readOnly: true}
            - {name: scratch, mountPath: /tmp}
            {{- include "pebbledash.repository.mounts" .Values.backup | indent 12 }}
      volumes:
        - name: client
          secret: {secretName: {{ include "pebbledash.secret" (list . "backup") }}, defaultMode: 0440}
        - name: scratch
          {{- .Values.backup.follow.scratchVolume | default (dict "emptyDir" dict) | toYaml | nindent 10 }}
        {{- include "pebbledash.repository.volumes" .Values.backup | indent 8 }}
{{- end }}
