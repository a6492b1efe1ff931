{{- if eq .Values.tls.source "certManager" }}
{{- $name := include "pebbledash.name" . }}
{{- /* Name all possible members, so that a new one need not wait for new certificates. */}}
{{- $hosts := list }}
{{- range until 7 }}
{{- $hosts = append $hosts (printf "%s-%d.%s" $name . (include "pebbledash.domain" $)) }}
{{- end }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "pebbledash.metadata" (list . "-selfsigned") | nindent 2 }}
spec:
  selfSigned: {}

{{- /* Clients and members have different authorities, so that a client cannot pose as a member. */}}
{{- range list "-ca" "-peer-ca" }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "pebbledash.metadata" (list $ .) | nindent 2 }}
spec:
  isCA: true
  commonName: {{ $name }}{{ . }}
  secretName: {{ $name }}{{ . }}
  duration: 87600h
  privateKey: {algorithm: ECDSA, size: 256}
  issuerRef: {name: {{ $name }}-selfsigned, kind: Issuer, group: cert-manager.io}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "pebbledash.metadata" (list $ .) | nindent 2 }}
spec:
  ca:
    secretName: {{ $name }}{{ . }}
{{- end }}

{{- /* A member must connect from a name in its certificate, so the peers' has no wildcard. */}}
{{- $served := concat (list "localhost" (printf "%s-client.%s.svc" $name .Release.Namespace)) $hosts .Values.tls.certManager.extraDNSNames }}
{{- $certificates := dict
  "server" (dict "ca" "-ca" "usages" "server auth" "names" $served)
  "peer" (dict "ca" "-peer-ca" "usages" "server auth, client auth" "names" $hosts)
  "apiserver" (dict "ca" "-ca" "usages" "client auth" "commonName" "kube-apiserver-etcd-client") }}
{{- /* With users enabled, only root may remove members and take backups. */}}
{{- $_ := set $certificates "admin" (dict "ca" "-ca" "usages" "client auth" "commonName" "root") }}
{{- if .Values.backup.follow.enabled }}
{{- $_ := set $certificates "backup" (dict "ca" "-ca" "usages" "client auth" "commonName" "root") }}
{{- end }}
{{- range $for, $c := $certificates }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "pebbledash.metadata" (list $ (print "-" $for)) | nindent 2 }}
spec:
  secretName: {{ $name }}-{{ $for }}
  commonName: {{ $c.commonName | default (print $name "-" $for) }}
  duration: {{ $.Values.tls.certManager.duration }}
  renewBefore: {{ $.Values.tls.certManager.renewBefore }}
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  usages: [digital signature, {{ $c.usages }}]
  {{- with $c.names }}
  dnsNames: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- if eq $for "server" }}
  ipAddresses: [127.0.0.1]
  {{- end }}
  issuerRef: {name: {{ $name }}{{ $c.ca }}, kind: Issuer, group: cert-manager.io}
{{- end }}
{{- end }}
