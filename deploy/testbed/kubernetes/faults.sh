# shellcheck shell=bash
# Part of test.sh: the example's two pods write to their volume while the driver and the cluster fail.

mapfile -t writers < <(kubectl get pods -l app=example -o name)
[ ${#writers[@]} = 2 ]
inside deploy/example 'seq 10000 >/data/numbers && sync /data/numbers'
for writer in "${writers[@]}"; do
    inside "$writer" 'cat >/tmp/writer.sh; setsid sh /tmp/writer.sh </dev/null >/dev/null 2>&1 &' </deploy/writer.sh
    eventually inside "$writer" 'test -s /tmp/acknowledged'
done

# Each writer completes five more rounds, and has had no error but those that match the argument.
writers_continue() {
    local writer rounds
    for writer in "${writers[@]}"; do
        rounds=$(inside "$writer" 'wc -l </tmp/acknowledged')
        eventually inside "$writer" "[ \$(wc -l </tmp/acknowledged) -ge $((rounds + 5)) ]"
        inside "$writer" "! grep -v '${1:-^$}' /tmp/errors >&2"
    done
}

# has_everything POD: each acknowledged file is intact, and once in the shared log.
has_everything() {
    inside "$1" 'md5sum -c' <acknowledged
    inside "$1" 'cat /data/log' | grep -Fxf acknowledged | sort | cmp - acknowledged
}

step "kill a datanode that holds the newest data"
log=/csi-volumes/$(kubectl get pvc shared -o 'jsonpath={.spec.volumeName}')/data/log
number=$(admin dfs info "$log" | grep -E '^ +chunk ' | grep -Eo 'dn[0-9]' | tail -n 1 | tr -d dn)
victim=
for pid in $(pids datanode); do
    if grep -zqx "POD_NAME=dfs-datanode-$((number - 1))" "/proc/$pid/environ"; then victim=$pid; fi
done
kill -KILL "$victim"
writers_continue
healthy

step "kill the node plugin and the controller"
before=$(worker)
kill -KILL "$(pids 'csi node')" "$(pids 'csi controller')"
writers_continue
eventually worker_is_not "$before"
writers_continue

step "upgrade the release to another image, with renewed certificates"
ctr -n k8s.io images tag "$image" localhost/dfs:next
dfs -q cluster helm --renew
before=$(worker) mounter=$(pids 'csi mounter')
upgrade --set image=localhost/dfs:next
for workload in ds/dfs-node sts/dfs-{namenode,datanode} deploy/dfs-{controller,gateway,admin}; do
    own rollout status "$workload" --timeout 10m
done
eventually worker_is_not "$before"
[ "/proc/$(worker)/exe" -ef /var/lib/kubelet/plugins/dfs.csi/dfs ]
[ "$(pids 'csi mounter')" = "$mounter" ]
writers_continue
healthy

step "the disruption budget refuses a second eviction"
evict() {
    echo "{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$1\"}}" |
        kubectl create --raw "/api/v1/namespaces/dfs/pods/$1/eviction" -f -
}
kubectl cordon node
eventually evict dfs-datanode-0
fails_with 'disruption budget' evict dfs-datanode-1
writers_continue
kubectl uncordon node
healthy

step "kill the mount's worker"
before=$(worker)
kill -KILL "$before"
eventually worker_is_not "$before"
# Calls in progress can fail: fuse/SEMANTICS.md, "A crash of the worker".
writers_continue 'Input/output error\|Stale file handle'

for writer in "${writers[@]}"; do
    eventually inside "$writer" 'touch /tmp/stop; test -e /tmp/stopped'
    prints '^0$' kubectl get "$writer" -o 'jsonpath={..restartCount}'
    inside "$writer" 'cat /tmp/acknowledged'
done | sort >acknowledged
step "both pods read all $(wc -l <acknowledged) acknowledged files"
for writer in "${writers[@]}"; do has_everything "$writer"; done

step "without the mounter its pods fail, and a new pod has all data"
own delete pod "$(part mounter)"
fails_with 'not connected' inside "${writers[0]}" 'stat -f /data'
pod later shared
has_everything later
kubectl delete deploy/example
