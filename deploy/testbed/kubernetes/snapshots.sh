# shellcheck shell=bash
# Part of test.sh: snapshots and clones of the example's volume.

step "the manual's snapshot is restored for a pod with another user and fsGroup"
inside deploy/example 'umask 077; mkdir /data/db; echo saved >/data/db/table'
sed -n '/^## Snapshots and clones/,/^```$/p' /deploy/kubernetes.md | sed '1,/^```yaml/d; $d' | kubectl create -f -
eventually prints '^true 1Gi$' kubectl get volumesnapshot monday -o 'jsonpath={.status.readyToUse} {.status.restoreSize}'
inside deploy/example 'echo later >/data/db/table'
pod restored restored false '{runAsUser: 1001, runAsGroup: 1001, fsGroup: 3000}'
kubectl delete --timeout 5m volumesnapshot monday
prints '^saved restored$' inside restored 'echo restored >>/data/db/table; xargs </data/db/table'

step "a clone has the current files, and is independent of its source"
claim clone dfs 1Gi '{kind: PersistentVolumeClaim, name: shared}'
pod clone clone
prints '^later$' inside clone 'cat /data/db/table; rm -r /data/db; sync /data'
prints '^later$' inside deploy/example 'cat /data/db/table'

step "deleting the copies leaves no snapshot and nothing in the trash"
prints '\.table$' admin dfs ls -R /.trash
kubectl delete --timeout 5m {pod,pvc}/{restored,clone}
eventually prints '^1$' admin sh -c 'dfs ls /csi-volumes | wc -l'
admin dfs ls -R /.trash | not grep '\.table$'
admin dfs snapshot list --json | not grep csi-volumes
eventually worker_is_not 0
