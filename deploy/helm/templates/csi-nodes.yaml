{{- if .Values.csi.enabled }}
{{- $csi := .Values.csi }}
{{- $kubelet := clean $csi.kubeletDir }}
{{- $state := printf "%s/plugins/%s" $kubelet $csi.driverName }}
{{- $cache := dig "cache" "hostPath" "" $csi }}
{{- $priority := dig "priorityClassName" "system-node-critical" $csi }}
{{- if and $csi.priorityQuota (hasPrefix "system-" $priority) }}
apiVersion: v1
kind: ResourceQuota
{{ include "dfs.metadata" (list . "priority") }}
spec:
  # The quota only has to exist.
  hard: {pods: 1M}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [{{ quote $priority }}]}
{{- end }}
{{- range $part, $shared := dict "mounter" (list "plugins") "node" (list "plugins" "pods") }}
{{- $this := list $ $part }}
---
apiVersion: apps/v1
kind: DaemonSet
{{ include "dfs.metadata" $this }}
spec:
  {{- if eq $part "mounter" }}
  # The mounts end with this pod. The node plugin upgrades them in place.
  updateStrategy: {type: OnDelete}
  {{- end }}
  {{- include "dfs.template" $this | nindent 2 }}
      {{- with $priority }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- if eq $part "mounter" }}
      # A mount reads its callers' groups from /proc.
      hostPID: true
      terminationGracePeriodSeconds: 90
      {{- end }}
      containers:
        - command: [dfs, csi, {{ $part }}]
          {{- if eq $part "mounter" }}
          {{- if $cache }}
          args: [--cache-dir=/var/cache/dfs, --cache-size={{ $csi.cache.size | default "10Gi" }}B]
          {{- end }}
          ports:
            - {name: http, containerPort: 9892}
          {{- else }}
          args: [--endpoint=/var/lib/dfs-csi/csi.sock, --driver-name={{ $csi.driverName }}, --node-id=$(NODE_NAME)]
          {{- end }}
          {{- include "dfs.container" $this | nindent 10 }}
          securityContext: {privileged: true, runAsUser: 0, runAsGroup: 0}
          volumeMounts:
            {{- include "dfs.clientMounts" . | nindent 12 }}
            - {name: state, mountPath: /var/lib/dfs-csi}
            - {name: run, mountPath: /run/dfs}
            {{- if and $cache (eq $part "mounter") }}
            - {name: cache, mountPath: /var/cache/dfs}
            {{- end }}
            {{- range $shared }}
            - {name: {{ . }}, mountPath: {{ printf "%s/%s" $kubelet . | quote }}, mountPropagation: Bidirectional}
            {{- end }}
        {{- if eq $part "node" }}
        - name: registrar
          image: {{ printf "%s/%s" $csi.sidecars.repository $csi.sidecars.registrar | quote }}
          args: [--csi-address=/csi/csi.sock, {{ printf "--kubelet-registration-path=%s/csi.sock" $state | quote }}]
          resources: {{ $csi.sidecars.resources | default dict | toJson }}
          {{- include "dfs.unprivileged" 0 | nindent 10 }}
          volumeMounts:
            - {name: state, mountPath: /csi, readOnly: true}
            - {name: registration, mountPath: /registration}
        {{- end }}
      volumes:
        {{- include "dfs.volumes" (list $ "mount") | nindent 8 }}
        - {name: state, hostPath: {path: {{ quote $state }}, type: DirectoryOrCreate}}
        # Outlives the pods, so that a new mount can end the session of a killed one.
        - {name: run, hostPath: {path: /run/dfs-csi/{{ $csi.driverName }}, type: DirectoryOrCreate}}
        {{- range $shared }}
        - {name: {{ . }}, hostPath: {path: {{ printf "%s/%s" $kubelet . | quote }}, type: Directory}}
        {{- end }}
        {{- if eq $part "node" }}
        - {name: registration, hostPath: {path: {{ printf "%s/plugins_registry" $kubelet | quote }}, type: Directory}}
        {{- else if $cache }}
        - {name: cache, hostPath: {path: {{ quote $cache }}, type: DirectoryOrCreate}}
        {{- end }}
{{- end }}
{{- end }}
