# shellcheck shell=bash
# The Kubernetes objects that the test creates besides those of the chart.

# disks NAME...: local volumes for the nodes, in place of a default StorageClass.
disks() {
    local name
    for name; do
        mkdir -p "/var/disks/$name/lost+found"
        cat <<EOF
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: disk-$name}
spec:
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /var/disks/$name}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}
EOF
    done | kubectl create -f -
}

# claim NAME CLASS SIZE [DATA_SOURCE]
claim() {
    kubectl create -f - <<EOF
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {storageClassName: $2, accessModes: [ReadWriteMany], resources: {requests: {storage: $3}}, dataSource: ${4:-null}}
EOF
}

# pod NAME CLAIM [READ_ONLY [SECURITY_CONTEXT]]: starts a pod, by default as root, with the volume on /data.
pod() {
    kubectl create -f - <<EOF
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  terminationGracePeriodSeconds: 1
  securityContext: ${4:-null}
  containers: [{name: main, image: "localhost/busybox:test", volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: $2, readOnly: ${3:-false}}}]
EOF
    eventually kubectl wait --for condition=Ready "pod/$1"
}
