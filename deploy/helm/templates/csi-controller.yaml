{{- if .Values.csi.enabled }}
{{- $this := list . "controller" }}
{{- $role := printf "%s-controller" .Values.csi.driverName }}
{{- $sidecars := .Values.csi.sidecars }}
{{- $names := list "provisioner" "resizer" }}
apiVersion: v1
kind: ServiceAccount
{{ include "dfs.metadata" $this }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role }}
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses, volumeattributesclasses], verbs: [get, list, watch]}
  {{- if include "dfs.hasSnapshots" . }}
  {{- $names = append $names "snapshotter" }}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotclasses], verbs: [get, list, watch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [get, list, watch, update]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ .Release.Name }}-controller, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: apps/v1
kind: Deployment
{{ include "dfs.metadata" $this }}
spec:
  # One pod is enough: without it, only changes of claims and snapshots wait.
  strategy: {type: Recreate}
  {{- include "dfs.template" $this | nindent 2 }}
      serviceAccountName: {{ .Release.Name }}-controller
      securityContext: {fsGroup: 10001}
      containers:
        - command: [dfs, csi, controller, --endpoint=/csi/csi.sock, --driver-name={{ .Values.csi.driverName }}]
          {{- include "dfs.container" $this | nindent 10 }}
          {{- include "dfs.unprivileged" 10001 | nindent 10 }}
          volumeMounts:
            {{- include "dfs.clientMounts" . | nindent 12 }}
            - {name: socket, mountPath: /csi}
        {{- range $names }}
        - name: {{ . }}
          image: {{ printf "%s/%s" $sidecars.repository (get $sidecars .) | quote }}
          args:
            - --csi-address=/csi/csi.sock
            - --timeout=2m
            {{- if eq . "resizer" }}
            # Volumes grow while they are in use, so the resizer need not watch pods.
            - --handle-volume-inuse-error=false
            {{- else if eq . "provisioner" }}
            # Passes the claim's name, for the console and the metrics.
            - --extra-create-metadata
            {{- end }}
          resources: {{ $sidecars.resources | default dict | toJson }}
          {{- include "dfs.unprivileged" 10001 | nindent 10 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        {{- end }}
      volumes:
        {{- include "dfs.volumes" $this | nindent 8 }}
        - {name: socket, emptyDir: {}}
{{- end }}
