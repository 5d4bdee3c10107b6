# The chart on one small machine.
cluster: {onePerMachine: false}
namenode:
  resources: {requests: {cpu: 10m, memory: 64Mi}}
  # The machine also runs Kubernetes.
  config: |
    [timers]
    heartbeat_interval_ms = 400
    election_timeout_min_ms = 1000
    election_timeout_max_ms = 2000
datanode:
  resources: {requests: {cpu: 10m, memory: 64Mi}}
gateway: {replicas: 1, plainHttp: true}
csi:
  cache: {hostPath: /var/dfs-cache, size: 64Mi}
  sidecars: {repository: localhost, registrar: "registrar:test"}
storageClass:
  parameters: {replication: 3, maxFiles: 1000000}
