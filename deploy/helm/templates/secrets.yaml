{{- if .Values.cluster.enabled }}
{{- $holders := required "run `dfs cluster helm`, and pass its keys.json with --values" .Values.keys.holders }}
{{- $ca := b64enc .Values.keys.ca }}
{{- $installed := lookup "v1" "Secret" .Release.Namespace (printf "%s-namenode" .Release.Name) }}
{{- if ne $ca (dig "data" "ca.pem" $ca $installed) }}
{{- fail "these keys belong to another cluster; pass the keys.json with which this release was installed" }}
{{- end }}

{{- range $role, $prefix := dict "namenode" "nn" "datanode" "dn" }}
---
apiVersion: v1
kind: Secret
{{ include "dfs.metadata" (list $ $role) }}
data:
  ca.pem: {{ $ca }}
  {{- if eq $role "datanode" }}
  cluster.toml: {{ include "dfs.clusterFile" (list $ $role) | b64enc }}
  {{- end }}
  {{- range $number, $name := (get $.Values $role).nodes }}
  {{- if not (and (hasPrefix $prefix $name) (hasKey $holders $name)) }}
  {{- fail (printf "there is no key for the %s %q; `dfs cluster helm --%ss N` issues %s1 to %sN" $role $name $role $prefix $prefix) }}
  {{- end }}
  {{- $pod := printf "%s-%s-%d" $.Release.Name $role $number }}
  {{ $pod }}.toml: {{ include "dfs.nodeFile" (list $ $role $number) | b64enc }}
  {{ $pod }}.pem: {{ (get $holders $name).cert | b64enc }}
  {{ $pod }}.key: {{ (get $holders $name).key | b64enc }}
  {{- end }}
{{- end }}

{{- range $name := list "admin" "controller" "mount" "gateway" }}
---
apiVersion: v1
kind: Secret
{{ include "dfs.metadata" (list $ $name) }}
data:
  ca.pem: {{ $ca }}
  cluster.toml: {{ include "dfs.clusterFile" (list $ $name) | b64enc }}
  client.pem: {{ (get $holders $name).cert | b64enc }}
  client.key: {{ (get $holders $name).key | b64enc }}
{{- end }}
{{- end }}
