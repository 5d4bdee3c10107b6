# docs/kubernetes.md is the manual.

# The image from `cargo xtask image` or deploy/docker/Dockerfile, with its tag. Required.
image: ""
# The names of Secrets.
imagePullSecrets: []
# Environment variables of every dfs process, such as DFS_LOG_FORMAT: json.
env: {}

# `dfs cluster helm` writes these to keys.json.
keys: {}

cluster:
  # Off: the driver and the gateway use a cluster outside Kubernetes.
  enabled: true
  # The Job with which `helm install` forms the cluster. `helm upgrade` and `helm template` never render it.
  form: true
  # The default replication with which the cluster is formed.
  replication: 3
  # Off: several namenodes or datanodes can share a machine, whose failure can then lose data.
  onePerMachine: true
  # Off: rollouts and drains stop the next datanode even while chunks lack replicas.
  waitForRepair: true
  # The DNS suffix of Kubernetes.
  domain: cluster.local

namenode:
  # Pod N runs entry N of this list, counted from 0. Never reorder it.
  nodes: [nn1, nn2, nn3]
  # An empty class is the default StorageClass. Kubernetes refuses later changes to these two.
  storageClass: ""
  size: 20Gi
  # Further lines of namenode.toml.
  config: ""
  # On: the pods keep their volumes but run no node, for commands such as `dfs backup restore`.
  stopped: false
  resources:
    requests: {cpu: 250m, memory: 1Gi}
  nodeSelector: {}
  tolerations: []

# The keys mean the same as for the namenodes.
datanode:
  nodes: [dn1, dn2, dn3, dn4]
  storageClass: ""
  size: 100Gi
  config: ""
  stopped: false
  resources:
    requests: {cpu: 100m, memory: 512Mi}
  nodeSelector: {}
  tolerations: []

# The pod for commands, and the Job that forms the cluster.
admin:
  resources:
    requests: {cpu: 10m, memory: 64Mi}
  nodeSelector: {}
  # Empty: those of the namenodes.
  tolerations: []

gateway:
  # 0 turns the S3 gateway off.
  replicas: 0
  # Further flags of `dfs gateway`.
  args: []
  # A Secret of the type kubernetes.io/tls, for HTTPS. The gateway needs either this or `plainHttp`.
  tlsSecret: ""
  # On: without `tlsSecret`, objects and signed requests cross the pod network unencrypted.
  plainHttp: false
  resources:
    requests: {cpu: 100m, memory: 512Mi}
  nodeSelector: {}
  tolerations: []

csi:
  enabled: true
  # Each release in one Kubernetes cluster needs its own name.
  driverName: dfs.csi
  # Empty: the same as `image`.
  image: ""
  kubeletDir: /var/lib/kubelet
  # The machines on which pods can use volumes.
  nodeSelector: {}
  tolerations: [{operator: Exists}]
  # For all mounts of a machine together. Reaching a memory limit can end all of them.
  mounterResources:
    requests: {cpu: 100m, memory: 512Mi}
  # For the node plugin.
  nodeResources:
    requests: {cpu: 10m, memory: 64Mi}
  # Of the node plugin and the mounter, whose eviction would end the volumes of running pods. Empty: none.
  priorityClassName: system-node-critical
  # A ResourceQuota that admits a `system-` class to the namespace, which GKE requires.
  priorityQuota: true
  # The local cache that all volumes of a machine share.
  cache:
    # A directory on each machine. Empty: no cache.
    hostPath: ""
    size: 10Gi
  controller:
    resources:
      requests: {cpu: 10m, memory: 64Mi}
    nodeSelector: {}
    # Empty: those of the namenodes, and those of `csi.tolerations` that have a key.
    tolerations: []
  sidecars:
    # For each of them.
    resources:
      requests: {cpu: 10m, memory: 32Mi}
    repository: registry.k8s.io/sig-storage
    provisioner: csi-provisioner:v6.4.1
    resizer: csi-resizer:v2.3.1
    snapshotter: csi-snapshotter:v8.7.1
    registrar: csi-node-driver-registrar:v2.15.0

# Named after the release. Kubernetes refuses later changes to its parameters and reclaim policy.
storageClass:
  enabled: true
  reclaimPolicy: Delete
  parameters: {}
  mountOptions: []

# The snapshotter, and a VolumeSnapshotClass named after the release. The chart leaves both out without the snapshot CRDs.
snapshots:
  enabled: true
  deletionPolicy: Delete
