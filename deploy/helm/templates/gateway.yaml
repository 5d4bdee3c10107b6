{{- if .Values.gateway.replicas }}
{{- $this := list . "gateway" }}
apiVersion: v1
kind: Service
{{ include "dfs.metadata" $this }}
spec:
  selector: {{ include "dfs.labels" $this }}
  ports:
    - {name: s3, port: 9000}
---
{{ include "dfs.budget" $this }}
---
apiVersion: apps/v1
kind: Deployment
{{ include "dfs.metadata" $this }}
spec:
  replicas: {{ .Values.gateway.replicas }}
  {{- include "dfs.template" $this | nindent 2 }}
      terminationGracePeriodSeconds: 60
      securityContext: {fsGroup: 10001}
      containers:
        - command:
            - dfs
            - gateway
            - --s3=0.0.0.0:9000
            - --http=0.0.0.0:9002
            {{- $name := list }}
            {{- range list (printf "%s-gateway" .Release.Name) .Release.Namespace "svc" .Values.cluster.domain }}
            {{- $name = append $name . }}
            - --s3-domain={{ join "." $name }}
            {{- end }}
            {{- if .Values.gateway.tlsSecret }}
            - --s3-cert=/etc/dfs-s3/tls.crt
            - --s3-key=/etc/dfs-s3/tls.key
            {{- else if .Values.gateway.plainHttp }}
            - --s3-plain-http
            {{- else }}
            {{- fail "the gateway needs gateway.tlsSecret, or gateway.plainHttp=true to serve S3 unencrypted" }}
            {{- end }}
          args: {{ toJson .Values.gateway.args }}
          {{- include "dfs.container" $this | nindent 10 }}
          {{- include "dfs.unprivileged" 10001 | nindent 10 }}
          {{- include "dfs.probes" . | nindent 10 }}
          ports:
            - {name: s3, containerPort: 9000}
            - {name: http, containerPort: 9002}
          volumeMounts:
            {{- include "dfs.clientMounts" . | nindent 12 }}
            {{- if .Values.gateway.tlsSecret }}
            - {name: tls, mountPath: /etc/dfs-s3, readOnly: true}
            {{- end }}
      volumes:
        {{- include "dfs.volumes" $this | nindent 8 }}
        {{- with .Values.gateway.tlsSecret }}
        - {name: tls, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
{{- end }}
