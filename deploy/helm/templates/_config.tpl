{{/* The configuration files of dfs. */}}

{{/* The host name of a node's pod. Takes the root context, the role and the pod's number. */}}
{{- define "dfs.host" -}}
{{- $ := first . -}}
{{- $set := printf "%s-%s" $.Release.Name (index . 1) -}}
{{ $set }}-{{ last . }}.{{ $set }}.{{ $.Release.Namespace }}.svc.{{ $.Values.cluster.domain }}
{{- end }}

{{/* The ID of a node such as nn1 or dn1. */}}
{{- define "dfs.id" -}}
{{ substr 2 -1 . | atoi | add (hasPrefix "dn" . | ternary 100 0) }}
{{- end }}

{{/* One table for each node. Takes the root context, the role and the name of the tables. */}}
{{- define "dfs.tables" -}}
{{- $root := first . -}}
{{- $role := index . 1 -}}
{{- $table := last . -}}
{{- range $number, $name := (get $root.Values $role).nodes }}
{{- $host := include "dfs.host" (list $root $role $number) }}
[[{{ $table }}]]
id = {{ include "dfs.id" $name }}
name = "{{ $name }}"
addr = "{{ $host }}:{{ eq $role "namenode" | ternary 8020 9866 }}"
{{- if eq $table "peers" }}
raft_addr = "{{ $host }}:8030"
{{- end }}
{{- end }}
{{- end }}

{{/* Takes the same list as dfs.host. The pod finds its own name in /etc/hosts, so a stale DNS entry does no harm. */}}
{{- define "dfs.nodeFile" -}}
{{- $ := first . -}}
{{- $role := index . 1 -}}
{{- $own := get $.Values $role -}}
{{- $name := index $own.nodes (last .) -}}
{{- $host := include "dfs.host" . -}}
node = {{ include "dfs.id" $name }}
name = "{{ $name }}"
cluster = "{{ $.Values.keys.cluster }}"
data_dir = "/var/lib/dfs/data"
tls = { ca = "ca.pem", cert = "node.pem", key = "node.key" }
{{- if eq $role "namenode" }}
listen = "{{ $host }}:8020"
raft_listen = "{{ $host }}:8030"
http_listen = "0.0.0.0:9890"
{{- else }}
listen = "{{ $host }}:9866"
http_listen = "0.0.0.0:9891"
{{- end }}
{{ $own.config }}
{{- include "dfs.tables" (list $ "namenode" (eq $role "namenode" | ternary "peers" "namenodes")) }}
{{ end }}

{{/* Takes the root context and the holder. Only commands need the names of the datanodes. */}}
{{- define "dfs.clusterFile" -}}
{{- $ := first . -}}
cluster = "{{ $.Values.keys.cluster }}"
replication = {{ $.Values.cluster.replication }}
{{- $key := eq (last .) "datanode" | ternary "node" "client" }}
tls = { ca = "ca.pem", cert = "{{ $key }}.pem", key = "{{ $key }}.key" }
{{- include "dfs.tables" (list $ "namenode" "namenodes") }}
{{- if eq (last .) "admin" }}
{{- include "dfs.tables" (list $ "datanode" "datanodes") }}
{{- end }}
{{ end }}

{{/* Not empty if snapshots are on and Kubernetes has their resource types. */}}
{{- define "dfs.hasSnapshots" }}
{{- if and .Values.snapshots.enabled (.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1") }}true{{ end }}
{{- end }}
