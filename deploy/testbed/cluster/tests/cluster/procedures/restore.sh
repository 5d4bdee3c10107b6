# Backups of a local cluster: rotation, refusals, and a restore after the data has moved.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

replicas() { find dfs-data/dn*/data/volume1/chunks -ignore_readdir_race -type f -printf '%p %s\n' | sort; }
has_replicas() { [ "$(replicas | wc -l)" = "$1" ]; }
restore() { dfs backup restore "$1" --config dfs-data/nn1/namenode.toml "${@:2}"; }
lose_namenode() {
    dfs -q down
    rm -r dfs-data/nn1/data
}

dfs -q up --namenodes 1 --datanodes 1 --replication 1 --mount mnt
for name in rotated deleted open tail later; do head -c 200000 /dev/urandom >"$name"; done

# Rotation frees the chunks that only the oldest backup needed.
dfs put rotated /
dfs backup create backups
dfs rm /rotated
prints '"retained_chunks":1' dfs --json backup list
dfs put deleted /
# This file's chunk is open during the backup, and grows afterwards.
exec 3>mnt/open
cat open >&3
older=$(dfs backup create backups --keep 1)
cat tail >&3
exec 3>&-
test "$(find backups -type f)" = "backups/${older##*/}"
test "$(stat -c %a backups "$older" | xargs)" = "700 600"
eventually prints '"retained_chunks":0' dfs --json backup list
dfs put later /
newer=$(dfs backup create backups --keep 2)
eventually grep -qs "$(basename "$newer" .dfsbackup)" dfs-data/dn1/data/NEWEST_BACKUP

# All data is deleted, and moves to a datanode that the backups do not know.
dfs rm /deleted /open /later
dfs umount mnt
dfs -q datanode add
dfs datanode decommission dn1 --wait
eventually holds_no_replica dfs-data/dn1/data
dfs datanode empty-trash
dfs -q down
refused 1 'already has metadata' restore "$older"
rm -r dfs-data/nn1/data

head -c -1 "$older" >truncated
refused 6 'is truncated' restore truncated
cp "$older" changed
printf 'damage' | dd status=none conv=notrunc bs=1 seek=900 of=changed
refused 6 'wrong checksum' restore changed
refused 6 'wrong checksum' dfs backup verify changed
refused 1 'not a dfs backup' restore open
dfs -q cluster new --dir foreign 127.0.0.9 >/dev/null
refused 1 'belongs to cluster' dfs backup restore "$older" --config foreign/127.0.0.9/nn1/namenode.toml

# Safe mode finds the replicas, and leaves them as they are.
replicas >before
restore "$older"
dfs -q up
dfs safe-mode wait
refused 1 'dfs safe-mode leave' dfs status --check
refused 4 'safe mode' dfs mkdir /new
refused 4 'safe mode' dfs backup create backups
test "$(echo mnt/*)" = "mnt/deleted mnt/open"
for name in deleted open; do cmp "mnt/$name" "$name"; done
lose_namenode
replicas | diff before -

# So the newer backup is still whole. Without its datanode, the cluster stays in safe mode.
restore backups --alone
prints "${newer##*/}" dfs backup verify backups
dfs-data/nn1.start
dfs-data/dn1.start
dfs safe-mode wait
refused 1 'missing' dfs safe-mode leave
dfs -q up
eventually dfs fsck
cat open tail | cmp - mnt/open
cmp mnt/later later
lose_namenode

# Leaving safe mode deletes what is newer than the backup, and trims the chunk that was open.
restore "$older"
dfs -q up
dfs safe-mode wait
eventually dfs fsck
refused 1 "$(basename "$newer" .dfsbackup)" dfs safe-mode leave
eventually dfs safe-mode leave --discard-newer
dfs put tail /new
dfs wait-healthy
eventually has_replicas 3
for name in deleted open; do dfs cat "/$name" | cmp - "$name"; done
dfs fsck

# Rotation spares a backup whose file was moved, and does not count the one that the restore has invalidated.
third=$(dfs backup create backups --keep 2)
test -e "$older"
mv "$third" moved
dfs rm /new
refused 0 'spares 1 backup' dfs backup create backups --keep 1

# A restore keeps the older backups.
lose_namenode
restore backups
dfs -q up
dfs safe-mode wait
eventually dfs safe-mode leave
prints "$(basename "$third" .dfsbackup)" dfs backup list
dfs wait-healthy
lose_namenode
restore moved
dfs -q up
dfs safe-mode wait
eventually dfs safe-mode leave --discard-newer
dfs cat /new | cmp - tail
dfs -q down
