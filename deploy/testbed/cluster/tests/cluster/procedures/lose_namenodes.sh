# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"
install_cluster
start_load

# Backups survive changes of leader, and leave no incomplete pin.
for _ in 1 2 3; do dfs -q namenode transfer-leader; done &
transfers=$!
while kill -0 "$transfers" 2>/dev/null; do dfs -q backup create /var/backups/dfs --keep 1; done
wait "$transfers"
has_one_backup() { [ "$(dfs backup list | grep -c /var/backups/dfs)" = 1 ]; }
eventually has_one_backup

# This file is synced after every write, so it has a journal during the last backup.
seq 1000000 | dd status=none iflag=fullblock oflag=dsync bs=512 of="$SITE/mnt/synced" &
syncing=$!
has_synced() { [ "$(stat -c %s "$SITE/mnt/synced")" -gt 50000 ]; }
eventually has_synced
cp "$SITE/ledger" "$SITE/ledger.backed-up"
dfs backup create /var/backups/dfs --keep 7
await_load
kill "$syncing"

# After the backup, the cluster grows, every replica leaves a datanode, and all files are destroyed.
follow "Add a machine"
dfs datanode decommission dn1 --wait
eventually holds_no_replica "$SITE/machines/10.0.0.1/lib/dfs/dn1/data"
dfs trash keep 0
while read -r _ file; do rm "$SITE/mnt/$file"; done <"$SITE/ledger.backed-up"
await_load
dfs datanode empty-trash
dfs namenode transfer-leader

crash nn1 nn2 nn3
for n in 1 2 3; do ssh "10.0.0.$n" rm -r "/var/lib/dfs/nn$n"; done
touch "$SITE/load.stop"
follow "Recover from the loss of all namenodes" 1 4
stop_load
cp "$SITE/ledger.backed-up" "$SITE/ledger"
check_ledger
dfs get /synced synced
test "$(stat -c %s synced)" -ge 50000
cmp --bytes "$(stat -c %s synced)" synced <(seq 1000000)
# The mount of the lost cluster is still running.
refused 1 'Read-only file system' touch "$SITE/mnt/new"
dfs umount --force "$SITE/mnt"
follow "Recover from the loss of all namenodes" 5

: >"$SITE/load.errors"
start_load
check_nothing_lost
eventually dfs status --check
dfs namenode hash
