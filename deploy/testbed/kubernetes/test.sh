# shellcheck shell=bash
# Follows docs/kubernetes.md in the sandbox, with the release `dfs` in the namespace `dfs`.
source /deploy/common.sh
source /deploy/objects.sh
source /deploy/release.sh

step "the chart refuses wrong values"
dfs -q cluster helm
render() { helm template dfs /deploy/helm --values dfs-keys/keys.json --set image="$image" "$@"; }
helm lint --strict /deploy/helm --values dfs-keys/keys.json --set image="$image"
prints "^appVersion: $version$" helm show chart /deploy/helm
fails_with 'dfs cluster helm' helm template dfs /deploy/helm --set image="$image"
fails_with 'set .image.' render --set image=
fails_with 'no key for the datanode "dn5"' render --set 'datanode.nodes={dn1,dn2,dn5}'
fails_with plainHttp render --set gateway.replicas=1
fails_with replicas render --set datanode.replicas=5
render --set gateway.replicas=1,gateway.tlsSecret=a,'imagePullSecrets={a,b}' | kubectl create --dry-run=server -f -

step "by default, a machine gets one datanode and one namenode"
disks spread-{1..7}
helm install spread /deploy/helm --values dfs-keys/keys.json --set image="$image",csi.enabled=false \
    --set={namenode,datanode}.{stopped=true,resources=null}
unplaced() { kubectl get pods -o json | grep -c "didn't match pod anti-affinity"; }
eventually prints '^5$' unplaced
helm uninstall spread

source /deploy/managed.sh

step "install the chart and the example"
disks {1..13}
helm install dfs /deploy/helm --namespace dfs --create-namespace --values dfs-keys/keys.json "${settings[@]}" \
    --wait --timeout 10m
sed 's|image: .*|image: localhost/busybox:test|' /deploy/helm/example.yaml | kubectl apply -f -
kubectl rollout status deploy/example --timeout 10m
healthy
prints '^[0 ]+$' own get pods -o 'jsonpath={..containerStatuses[?(@.name=="dfs")].restartCount}'

source /deploy/volumes.sh
source /deploy/snapshots.sh
source /deploy/faults.sh
source /deploy/procedures.sh

step "deleting the claims leaves no mount and no data"
kubectl delete --timeout 5m deploy,pods,pvc --all
eventually not grep fuse.dfs /proc/self/mountinfo
eventually prints '^$' admin dfs ls /csi-volumes
prints kept admin dfs cat /datasets/file
healthy
admin dfs fsck /
helm uninstall dfs --namespace dfs --wait
step passed
