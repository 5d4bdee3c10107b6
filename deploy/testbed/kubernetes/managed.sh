# shellcheck shell=bash
# Part of test.sh: the chart as Argo CD applies it, in a cluster with taints and quotas.

step "a parent chart can have the chart as a conditional dependency"
mkdir -p parent/charts
cp -R /deploy/helm parent/charts/dfs
echo "{apiVersion: v2, name: parent, version: 1.0.0, dependencies: [{name: dfs, version: $version, condition: dfs.enabled}]}" \
    >parent/Chart.yaml
prints 'kind: CSIDriver' helm template parent --set dfs.enabled=true,dfs.image="$image",dfs.cluster.enabled=false

step "the output of helm template installs and upgrades on a tainted machine under a ResourceQuota"
managed() { kubectl --namespace managed "$@"; }
rendered() {
    helm template managed /deploy/helm --namespace managed --values dfs-keys/keys.json "${settings[@]}" \
        --api-versions snapshot.storage.k8s.io/v1 --set csi.driverName=managed.csi \
        --set 'namenode.nodes={nn1},datanode.nodes={dn1},cluster.replication=1' \
        --set-json={namenode,datanode,gateway,csi}'.tolerations=[{"key": "storage", "operator": "Exists"}]' "$@"
}
rolls_out() {
    local workload
    rendered "$@" | kubectl apply -f -
    for workload in ds/managed-node sts/managed-{namenode,datanode} deploy/managed-{controller,gateway,admin}; do
        managed rollout status "$workload" --timeout 10m
    done
    eventually managed wait --for condition=Ready pod "$(part mounter)"
}
kubectl create namespace managed
managed create quota requests --hard requests.cpu=1,requests.memory=4Gi
kubectl taint node node storage:NoSchedule
disks managed-{1,2}
rendered | kubectl apply -f -
eventually managed exec deploy/managed-admin -- dfs cluster form
rolls_out
managed exec deploy/managed-admin -- sh -c 'echo kept | dfs put - /file'
ctr -n k8s.io images tag "$image" localhost/dfs:rendered
rolls_out --set image=localhost/dfs:rendered
prints kept managed exec deploy/managed-admin -- dfs cat /file
rendered | not grep 'kind: Job'
rendered | kubectl delete --cascade=foreground -f -
kubectl delete namespace managed
kubectl taint node node storage-
