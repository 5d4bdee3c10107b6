{{- if .Values.cluster.enabled }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" .Release.Name) }}
{{- fail "the release's name becomes part of host names: use at most 40 letters, digits and hyphens, and begin with a letter" }}
{{- end }}
{{- if and .Release.IsInstall (gt (int .Values.cluster.replication) (len .Values.datanode.nodes)) }}
{{- fail "cluster.replication is higher than the number of datanode.nodes" }}
{{- end }}
{{- range $role, $http := dict "namenode" 9890 "datanode" 9891 }}
{{- $own := get $.Values $role }}
{{- $this := list $ $role }}
{{- $waitsForRepair := and (eq $role "datanode") (ne (toString $.Values.cluster.waitForRepair) "false") }}
---
apiVersion: v1
kind: Service
{{ include "dfs.metadata" $this }}
spec:
  clusterIP: None
  # A node becomes ready only after it has reached the others.
  publishNotReadyAddresses: true
  selector: {{ include "dfs.labels" $this }}
  ports:
    - {name: http, port: {{ $http }}}
---
{{ include "dfs.budget" $this }}
---
apiVersion: apps/v1
kind: StatefulSet
{{ include "dfs.metadata" $this }}
spec:
  serviceName: {{ $.Release.Name }}-{{ $role }}
  replicas: {{ len $own.nodes }}
  podManagementPolicy: Parallel
  # Lets a restarted node catch up before the next one stops.
  minReadySeconds: 20
  {{- include "dfs.template" $this | nindent 2 }}
      # A clean shutdown takes at most 20 seconds.
      terminationGracePeriodSeconds: 60
      securityContext: {fsGroup: 10001, fsGroupChangePolicy: OnRootMismatch}
      {{- if $.Values.cluster.onePerMachine }}
      # dfs tells machines apart by address, so two pods on one machine could hold two replicas of a chunk.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ include "dfs.labels" $this }}
      {{- end }}
      containers:
        {{- if $own.stopped }}
        - command: [sh, -c, "trap exit TERM; sleep inf & wait"]
        {{- else }}
        - command: [dfs, {{ $role }}, --config, /etc/dfs/node.toml]
          {{- include (ternary "dfs.probesAfterRepair" "dfs.probes" $waitsForRepair) . | nindent 10 }}
        {{- end }}
          {{- include "dfs.container" $this | nindent 10 }}
          {{- include "dfs.unprivileged" 10001 | nindent 10 }}
          ports:
            - {name: http, containerPort: {{ $http }}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/dfs}
            - {name: tmp, mountPath: /tmp}
            - {name: key, mountPath: /etc/dfs/ca.pem, subPath: ca.pem}
            {{- if $waitsForRepair }}
            - {name: key, mountPath: /etc/dfs/cluster.toml, subPath: cluster.toml}
            {{- end }}
            # The pod sees only its own key.
            {{- range list "toml" "pem" "key" }}
            - {name: key, mountPath: /etc/dfs/node.{{ . }}, subPathExpr: $(POD_NAME).{{ . }}}
            {{- end }}
      volumes:
        {{- include "dfs.volumes" $this | nindent 8 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $own.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $own.size }}}
{{- end }}
{{- end }}
