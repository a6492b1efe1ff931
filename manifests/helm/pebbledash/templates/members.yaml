{{- /* Who the members are, and the hooks that change it safely. None of this is in the pods' template. */}}
{{- $name := include "pebbledash.name" . }}
{{- $hosts := splitList " " (include "pebbledash.hosts" .) }}
{{- $now := include "pebbledash.observed" . | fromYaml }}
{{- $before := int $now.members }}
{{- $after := int .Values.members }}
{{- $restores := or .Values.restore.at (.Values.restore.snapshot).path }}
{{- $isFounded := or $now.isMarked $now.serves $restores (has "existing" (list $now.state .Values.clusterState)) }}

{{- /* The upgrade would remove all members but one, and the mirror would refuse that one's data. */}}
{{- if and $before (.Values.mirror).from (not $now.isMirror) }}
  {{- fail "this release is no mirror, and cannot become one: install another release with mirror.from" }}
{{- end }}

{{- if and $before (ne $before $after) }}
  {{- if $now.isMirror }}
    {{- fail "the member is a mirror: promote it, and upgrade with mirror.from unset and members=1 first" }}
  {{- else if $restores }}
    {{- fail (printf "members was %d: unset restore.at and restore.snapshot.path before you change it" $before) }}
  {{- else if not $isFounded }}
    {{- fail (printf "members was %d, and none is ready: wait for them. If the cluster has never run, uninstall it, delete its claims, and install it again" $before) }}
  {{- else if and (not $now.state) (or (eq .Values.clusterState "new") (ne (int (sub $after $before)) 1)) }}
    {{- fail (printf "members was %d, and the pods are those of an older chart: upgrade with that number first" $before) }}
  {{- end }}
  {{- /* A cluster that does not serve may need these claims for its quorum. */}}
  {{- range untilStep $before $after 1 }}
    {{- if and $now.serves (has (printf "data-%s-%d" $name .) $now.claims) }}
      {{- fail (printf "the claim data-%s-%d is left from a removed member, which cannot join with its old data: delete the claim first" $name .) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* Two new members would form a second cluster behind the same Service. */}}
{{- if and (not $before) (eq .Values.clusterState "new") (has (printf "data-%s-0" $name) $now.claims) (not (has (printf "data-%s-%d" $name (sub $after 1)) $now.claims)) }}
  {{- fail (printf "the claim data-%s-0 exists, and that of the last member does not: set clusterState=existing to continue with that data. Delete the claims only to give up their data" $name) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "pebbledash.metadata" (list . "-members") | nindent 2 }}
data:
  ETCD_INITIAL_CLUSTER: {{ include "pebbledash.initialCluster" . }}
  ETCD_INITIAL_CLUSTER_STATE: {{ if $isFounded }}existing{{ else }}new{{ end }}
  ETCD_AUTO_JOIN: "true"

{{- /* kubectl would apply rendered hooks all at once. */}}
{{- if $now.isLive }}

{{- if not $isFounded }}
---
{{ include "pebbledash.job" (list . "-wait" "post-install,post-upgrade") }}
          args: [members, wait{{ range $hosts }}, "http://{{ . }}:2381"{{ end }}]
{{- end }}

{{- /* A hook's object outlasts upgrades and rollbacks. Only another hook of the same name deletes it. */}}
{{- $marks := dict "post-delete" "before-hook-creation,hook-succeeded" }}
{{- if not $now.isMarked }}
{{- $_ := set $marks "post-install,post-upgrade" "before-hook-creation" }}
{{- end }}
{{- range $hooks, $policy := $marks }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "pebbledash.metadata" (list $ "-founded") | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: {{ $policy }}
data:
  ETCD_INITIAL_CLUSTER_STATE: existing
{{- end }}

{{- range $hook := ternary (list "pre-upgrade" "pre-rollback") (list "pre-rollback") (lt $after $before) }}
---
{{ include "pebbledash.job" (list $ "-shrink" $hook) }}
          args:
            - members
            - shrink
            - --keep={{ range until $after }}{{ if . }},{{ end }}{{ $name }}-{{ . }}{{ end }}
            - --endpoints={{ include "pebbledash.endpoints" $ }}
            - --cacert=/etc/pebbledash/client/ca.crt
            - --cert=/etc/pebbledash/client/tls.crt
            - --key=/etc/pebbledash/client/tls.key
            {{- /* A rollback is not rendered anew. If it stops no pod, it must work while the cluster is down. */}}
            {{- if eq $hook "pre-rollback" }}
            - --if-resolves={{ range untilStep $after 8 1 }}{{ if ne . $after }},{{ end }}{{ $name }}-{{ . }}.{{ include "pebbledash.domain" $ }}{{ end }}
            {{- end }}
          volumeMounts:
            - {name: client, mountPath: /etc/pebbledash/client, readOnly: true}
      volumes:
        - name: client
          secret: {secretName: {{ include "pebbledash.adminSecret" $ }}, defaultMode: 0440}
{{- end }}
{{- end }}
