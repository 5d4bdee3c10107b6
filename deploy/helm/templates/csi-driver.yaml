{{- if .Values.csi.enabled }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ quote .Values.csi.driverName }}
spec:
  attachRequired: false
  # The driver applies a pod's fsGroup itself. The kubelet would change every file for each new pod.
  fsGroupPolicy: None
  # An inline volume would let a pod choose its directory.
  volumeLifecycleModes: [Persistent]
{{- if include "dfs.hasSnapshots" . }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ quote .Release.Name }}
driver: {{ quote .Values.csi.driverName }}
deletionPolicy: {{ .Values.snapshots.deletionPolicy }}
{{- end }}
{{- if .Values.storageClass.enabled }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ quote .Release.Name }}
provisioner: {{ quote .Values.csi.driverName }}
allowVolumeExpansion: true
reclaimPolicy: {{ .Values.storageClass.reclaimPolicy }}
mountOptions: {{ toJson .Values.storageClass.mountOptions }}
{{- with .Values.storageClass.parameters }}
parameters:
  {{- range $name, $value := . }}
  {{ quote $name }}: {{ include "dfs.text" $value }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
