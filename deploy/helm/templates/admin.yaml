{{- /* Commands act as the user who runs them, so these pods run as root, without capabilities. */}}
{{- define "dfs.adminPod" -}}
{{- $this := initial . -}}
{{ include "dfs.template" $this }}
    restartPolicy: {{ eq (last $this) "form" | ternary "OnFailure" "Always" }}
    # `dfs backup create --keep` releases only the backups of its own host.
    hostname: {{ (first .).Release.Name }}-{{ last $this }}
    terminationGracePeriodSeconds: 1
    containers:
      - command: {{ last . | toJson }}
        {{- include "dfs.container" $this | nindent 8 }}
        {{- include "dfs.unprivileged" 0 | nindent 8 }}
        workingDir: /tmp
        volumeMounts:
          {{- include "dfs.clientMounts" . | nindent 10 }}
    volumes:
      {{- include "dfs.volumes" (list (first .) "admin") | nindent 6 }}
{{- end }}

{{- if .Values.cluster.enabled }}
# For `kubectl exec`: only pods can reach the nodes.
apiVersion: apps/v1
kind: Deployment
{{ include "dfs.metadata" (list . "admin") }}
spec:
  {{- include "dfs.adminPod" (list . "admin" (list "sleep" "inf")) | nindent 2 }}
{{- /* `helm template` calls every run an installation. Its lookups return nothing, not even an empty list. */}}
{{- if and .Release.IsInstall (dig "form" true .Values.cluster) (lookup "v1" "Secret" .Release.Namespace "") }}
{{- $pod := include "dfs.adminPod" (list . "form" (list "sh" "-c" "until dfs cluster form; do sleep 3; done")) }}
---
# Only at the installation: namenodes that have lost their volumes need a restore, not an empty cluster.
# It is not a hook, because `helm install --wait` runs those after the nodes are ready.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-form
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "dfs.labels" (list . "form") }}
spec:
  activeDeadlineSeconds: 86400
  {{- $pod | nindent 2 }}
{{- end }}
{{- end }}
