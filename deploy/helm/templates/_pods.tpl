{{/* Parts of the workloads. Most take a list of the root context and the name of a component. */}}

{{- define "dfs.labels" -}}
{app.kubernetes.io/name: dfs, app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}, app.kubernetes.io/component: {{ last . }}}
{{- end }}

{{- define "dfs.metadata" -}}
metadata:
  name: {{ (first .).Release.Name }}-{{ last . }}
  namespace: {{ (first .).Release.Namespace | quote }}
  labels: {{ include "dfs.labels" . }}
{{- end }}

{{/* A component's values as JSON. `helm upgrade --reuse-values` omits the keys that an earlier chart lacked. */}}
{{- define "dfs.settings" -}}
{{- $values := (first .).Values -}}
{{- $component := eq (last .) "form" | ternary "admin" (last .) -}}
{{- $own := get (eq $component "controller" | ternary $values.csi $values) $component | default dict | deepCopy -}}
{{- if has $component (list "node" "mounter") -}}
  {{- $own = set (deepCopy $values.csi) "resources" (get $values.csi (print $component "Resources")) -}}
{{- else if and (has $component (list "admin" "controller")) (not $own.tolerations) -}}
  {{- $inherited := $values.namenode.tolerations | default list -}}
  {{- /* A pod that tolerates every taint would stay on a failed machine. */ -}}
  {{- range $values.csi.tolerations -}}
    {{- if and .key (eq $component "controller") }}{{ $inherited = append $inherited . }}{{ end -}}
  {{- end -}}
  {{- $own = set $own "tolerations" (uniq $inherited) -}}
{{- end -}}
{{ toJson $own }}
{{- end }}

{{- define "dfs.resources" -}}
resources: {{ (include "dfs.settings" . | fromJson).resources | default dict | toJson }}
{{- end }}

{{/* The selector and the start of the pod template, up to the first keys of its `spec`. */}}
{{- define "dfs.template" -}}
{{- $ := first . -}}
{{- $component := last . -}}
{{- $own := include "dfs.settings" . | fromJson -}}
{{- if ne $component "form" -}}
selector:
  matchLabels: {{ include "dfs.labels" . }}
{{ end -}}
template:
  metadata:
    labels: {{ include "dfs.labels" . }}
    annotations:
      kubectl.kubernetes.io/default-container: dfs
      {{- /* Restarts the pods after a renewal or a change of `config`, but not when a datanode is added. */}}
      checksum/config: {{ list (dig "holders" "admin" "cert" "" $.Values.keys) $own.config | toJson | sha256sum | quote }}
  spec:
    automountServiceAccountToken: {{ eq $component "controller" }}
    enableServiceLinks: false
    nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") ($own.nodeSelector | default dict) | toJson }}
    tolerations: {{ $own.tolerations | default list | toJson }}
    imagePullSecrets: [{{ range $.Values.imagePullSecrets }}{name: {{ quote . }}}, {{ end }}]
    {{- if and $.Values.cluster.enabled (not (has $component (list "namenode" "admin"))) }}
    # dfs exits if no namenode's name resolves, which would fail `helm install --wait`.
    initContainers:
      - name: wait-for-namenodes
        image: {{ include "dfs.image" . }}
        {{- include "dfs.unprivileged" 10001 | nindent 8 }}
        {{- /* Those of the main container, so that the pod needs no more. */}}
        {{- include "dfs.resources" . | nindent 8 }}
        command:
          - sh
          - -c
          - |
            trap 'exit 1' TERM
            found() { getent hosts "$1" || nslookup "$1"; } >/dev/null 2>&1
            until false{{ range until (len $.Values.namenode.nodes) }} || found {{ include "dfs.host" (list $ "namenode" .) }}{{ end }}; do sleep 2; done
    {{- end }}
{{- end }}

{{- define "dfs.image" -}}
{{- $values := (first .).Values -}}
{{- $image := required "set `image` to the dfs image in your registry" $values.image -}}
{{ and (has (last .) (list "controller" "node" "mounter")) $values.csi.image | default $image | quote }}
{{- end }}

{{/* The first keys of a dfs container. */}}
{{- define "dfs.container" -}}
{{- $ := first . -}}
name: dfs
image: {{ include "dfs.image" . }}
{{ include "dfs.resources" . }}
env:
  - {name: DFS_CLUSTER, value: /etc/dfs/cluster.toml}
  - {name: CACHE_DIRECTORY, value: /tmp}
  - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
  {{- if eq (last .) "mounter" }}
  {{- /* Not a flag, which an older image would refuse. */}}
  - {name: DFS_CSI_HTTP, value: "0.0.0.0:9892"}
  {{- end }}
  {{- range $name, $value := $.Values.env }}
  - {name: {{ quote $name }}, value: {{ include "dfs.text" $value }}}
  {{- end }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* Quotes a string or an integer. Helm reads 1000000 as a float, which `quote` would write as 1e+06. */}}
{{- define "dfs.text" -}}
{{ kindIs "float64" . | ternary (int64 .) . | quote }}
{{- end }}

{{/* For a container that runs as this user. */}}
{{- define "dfs.unprivileged" -}}
securityContext:
  runAsUser: {{ . }}
  runAsGroup: {{ . }}
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "dfs.probes" -}}
startupProbe: {httpGet: {path: /healthz, port: http}, timeoutSeconds: 5, periodSeconds: 5, failureThreshold: 360}
{{ include "dfs.runningProbes" . }}
{{- end }}

{{/* Rollouts and drains stop the next datanode only when this one has started. A restart would not hasten the repair. */}}
{{- define "dfs.probesAfterRepair" -}}
startupProbe:
  exec: {command: [dfs, wait-healthy, --under-load, --timeout, 20s]}
  timeoutSeconds: 60
  periodSeconds: 5
  failureThreshold: 1000000
{{ include "dfs.runningProbes" . }}
{{- end }}

{{- define "dfs.runningProbes" -}}
livenessProbe: {httpGet: {path: /healthz, port: http}, timeoutSeconds: 5, failureThreshold: 6}
readinessProbe: {httpGet: {path: /readyz, port: http}, timeoutSeconds: 5, periodSeconds: 5}
{{- end }}

{{/* The component is the holder of the key. */}}
{{- define "dfs.volumes" -}}
- {name: key, secret: {secretName: {{ (first .).Release.Name }}-{{ last . }}, defaultMode: 0440}}
- {name: tmp, emptyDir: {}}
{{- end }}

{{- define "dfs.clientMounts" -}}
- {name: key, mountPath: /etc/dfs, readOnly: true}
- {name: tmp, mountPath: /tmp}
{{- end }}

{{- define "dfs.budget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "dfs.metadata" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "dfs.labels" . }}
{{- end }}
