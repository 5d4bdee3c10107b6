# shellcheck shell=bash
# Part of test.sh: the procedures of docs/kubernetes.md. The pod `later` has the example's volume.

step "an upgrade refuses the keys of another cluster"
dfs -q cluster helm --dir other-keys
fails_with 'another cluster' upgrade --values other-keys/keys.json

step "add a datanode, and replace the volume of another"
dfs -q cluster helm --datanodes 5
upgrade --set 'datanode.nodes={dn1,dn2,dn3,dn4,dn5}'
own delete pvc/data-dfs-datanode-1 pod/dfs-datanode-1
eventually prints '5/5 live' admin dfs status
healthy

step "remove a datanode"
admin dfs datanode decommission dn5
eventually admin dfs datanode remove dn5
upgrade --set 'datanode.nodes={dn1,dn2,dn3,dn4}'

step "replace a namenode"
dfs -q cluster helm --namenodes 4
upgrade --set 'namenode.nodes={nn1,nn4,nn3}'
own delete pvc/data-dfs-namenode-1 pod/dfs-namenode-1
eventually own wait --for 'jsonpath={.status.phase}=Running' pod/dfs-namenode-1
address=$(own get pod dfs-namenode-1 -o 'jsonpath={.status.podIP}')
eventually admin dfs namenode replace nn2 nn4 "$address:8020" "$address:8030" --id 4
healthy

step "a mount and the driver find the namenodes after all have changed their addresses again"
own delete pod "$(part namenode)"
healthy
eventually inside later 'echo found >/data/found && sync /data/found'
claim moved dfs 1Mi
pod moved moved

step "restore a backup after the loss of all namenodes"
admin dfs backup create backups --keep 7 &&
    (umask 077 && admin tar -c backups >backups.new) && mv backups.new backups.tar
kubectl delete pod later moved
eventually not grep fuse.dfs /proc/self/mountinfo
upgrade --set namenode.stopped=true
own delete pvc,pod "$(part namenode)"
eventually own wait --for condition=Ready pod/dfs-namenode-{0,1,2}
admin tar -x <backups.tar
admin dfs backup decrypt backups </dev/null |
    own exec -i dfs-namenode-0 -- dfs backup restore - --config /etc/dfs/node.toml
upgrade --set namenode.stopped=false
own delete pod "$(part namenode)"
eventually admin dfs safe-mode wait
eventually admin dfs safe-mode leave
pod restored shared
has_everything restored
