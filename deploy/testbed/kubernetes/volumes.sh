# shellcheck shell=bash
# Part of test.sh: the kinds of volume, and the gateway.

step "two pods share the example's volume, with their fsGroup"
eventually prints '^2$' inside deploy/example 'sort -u /data/pods | wc -l'
prints '^1000:2000$' inside deploy/example 'stat -c %u:%g /data/pods'

step "another volume has its own files and quota, and grows in use"
claim small dfs 4Mi
pod small small
prints '^$' inside small 'ls -A /data; [ /data/.. -ef / ]'
fill='dd if=/dev/urandom of=/data/file bs=1M count=6 conv=fsync'
fails_with 'quota exceeded' inside small "$fill"
kubectl patch pvc small -p '{"spec": {"resources": {"requests": {"storage": "8Mi"}}}}'
eventually prints '^8Mi$' kubectl get pvc small -o 'jsonpath={.status.capacity.storage}'
eventually inside small "$fill"
eventually prints '^kubelet_volume_stats_used_bytes.*"small"} 6.291456e\+06' kubectl get --raw /api/v1/nodes/node/proxy/metrics

step "the mounter caches reads on the machine, and serves the metrics of each claim"
mounter=$(own get pod "$(part mounter)" -o 'jsonpath={..podIP}:{..ports[?(@.name=="http")].containerPort}')
reads_from_cache() {
    inside small 'dd if=/data/file of=/dev/null bs=1M iflag=direct' &&
        prints '^dfs_mount_cache_hits_total.*claim="default/small",cache="disk"} [1-9]' curl -sS "http://$mounter/metrics"
}
eventually reads_from_cache
[ -s /var/dfs-cache/dfs-v1-0/usage ]

step "read-only and static volumes"
pod reader small true
prints '^6291456$' inside reader 'wc -c </data/file'
fails_with 'Read-only' inside reader 'rm -f /data/file'
prints '/mount ro,.*fuse.dfs' cat /proc/self/mountinfo
admin sh -c 'dfs mkdir /datasets && echo kept | dfs put - /datasets/file'
sed -n '/^## Static volumes/,/^```$/p' /deploy/kubernetes.md | sed '1,/^```yaml/d; $d' | kubectl create -f -
pod static datasets
prints kept inside static 'cat /data/file'
fails_with 'Read-only' inside static 'rm -f /data/file'

step "a second release provides volumes of a cluster that it does not run"
for holder in controller mount; do
    mkdir "$holder"
    for file in cluster.toml ca.pem client.{pem,key}; do
        own get secret "dfs-$holder" -o "go-template={{index .data \"$file\" | base64decode}}" >"$holder/$file"
    done
    kubectl create secret generic "outside-$holder" --from-file "$holder"
done
helm install outside /deploy/helm "${settings[@]}" --set cluster.enabled=false,csi.driverName=outside.csi,gateway.replicas=0
claim outside outside 1Mi
pod outside outside
inside outside 'echo outside >/data/file && sync /data/file'
prints outside admin dfs cat "/csi-volumes/$(kubectl get pvc outside -o 'jsonpath={.spec.volumeName}')/data/file"
kubectl delete --timeout 5m pod/{small,reader,static,outside} pvc/{small,outside}
eventually prints '^1$' admin sh -c 'dfs ls /csi-volumes | wc -l'
eventually worker_is_not 0
helm uninstall outside --wait --cascade foreground

step "the gateway serves S3 under the name of its Service"
admin sh -c 'dfs mkdir -p /buckets/test && dfs cp /datasets/file /buckets/test/'
key=$(admin dfs s3 key add root --json | sed -E 's/.*"access_key": ?"([^"]*)".*"secret_key": ?"([^"]*)".*/\1:\2/')
address=$(own get endpointslices -l kubernetes.io/service-name=dfs-gateway -o 'jsonpath={..addresses[0]}')
prints '^kept$' curl -sS --connect-to "::$address:" --aws-sigv4 aws:amz:us-east-1:s3 --user "$key" \
    -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' http://dfs-gateway.dfs.svc:9000/test/file
