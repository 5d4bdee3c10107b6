# The mount's part of a system shutdown, with a stand-in for systemctl. `cargo xtask systemd` has real shutdowns.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH
mkdir -p /run/systemd/system mnt
printf '#!/bin/sh\necho stopping\n' >/run/program/systemctl
chmod +x /run/program/systemctl

mount_with() { dfs -q mount -o "recovery=$SITE/recovery,$1" --pid-file mount.pid mnt; }
has_steps() { [ "$(wc -l <"$1")" -ge 10 ]; }
start_programs() {
    mkdir "mnt/$1" "$1"
    programs=()
    for program in saver logger locker sqlite idle-sqlite; do
        python3 -S "$HERE/../accidents.py" run $program "$SITE/mnt/$1" "$SITE/$1" &
        programs+=($!)
    done
    touch "$1/after"
    for program in saver logger locker sqlite idle-sqlite; do eventually has_steps "$1/$program"; done
}
expect_no_loss() {
    missing=$(python3 -S "$HERE/../accidents.py" check "mnt/$1" "$1")
    [ -z "$missing" ] || { echo "$missing" >&2 && false; }
}

dfs -q up --namenodes 1 --datanodes 1 --replication 1 --test-lease-ms=6000

# The programs are still ending when systemd unmounts.
mount_with rw
start_programs slow
(sleep 3 && touch slow/stop) &
dfs umount mnt
wait "${programs[@]}"
test -z "$(grep -rh error slow || true)"
mount_with rw
expect_no_loss slow

# The cluster is gone first, and the mount's session expires before the next mount.
start_programs alone
mkdir mnt/alone/last
echo first >mnt/alone/last/first
kill -KILL "$(cat dfs-data/dn1.pid)"
# This program waits in its close.
echo kept >mnt/alone/last/file &
programs+=($!)
eventually test -s mnt/alone/last/file
kill -KILL "$(cat dfs-data/nn1.pid)" "${programs[@]}"
refused 1 'kept for the next mount' dfs umount mnt
grep -qx kept recovery/*/*-file
grep -q 'acknowledged changes are kept in' /var/log/dfs-mount-*.log
dfs -q up
eventually prints 'mount it again' env COLUMNS=300 dfs status
mount_with ro
dfs umount mnt
test -e recovery/*/replay
mount_with soft,deferred_close
test "$(cat mnt/alone/last/file)" = kept
expect_no_loss alone
test -z "$(ls recovery)"
eventually dfs status --check

# A forced unmount warns of pending changes, and the next mount warns of those that conflict.
dfs -q mkdir /forced
mkdir mnt/forced/own
echo first >mnt/forced/own/first
exec 3<mnt/forced/own
kill -KILL "$(cat dfs-data/dn1.pid)" "$(cat dfs-data/nn1.pid)"
echo ours >/dev/fd/3/both
exec 3<&-
refused 0 'leave this machine on' dfs umount --force mnt
eventually test ! -e mount.pid
dfs -q up
echo theirs >both
dfs -q put both /forced/own/both
refused 0 'has lost changes' dfs mount -o "recovery=$SITE/recovery,deferred_close" mnt
test "$(cat mnt/forced/own/both)" = theirs
grep -qx ours recovery/*/*-both
refused 1 'Input/output error' sync mnt
dfs -q clients --clear-losses
rm -r recovery/*

# Only the datanode is gone, and the next mount starts before the forced one has kept its changes.
mkdir mnt/forced/late
echo first >mnt/forced/late/first
kill -KILL "$(cat dfs-data/dn1.pid)"
echo late >mnt/forced/late/file
dfs umount --force mnt
mount_with soft
eventually grep -q 'storing the changes that an earlier mount kept' /var/log/dfs-mount-*.log
dfs umount mnt
eventually test ! -e mount.pid

# A mount that starts with those changes waits for the datanode, and its end raises no warning.
refused 0 'still storing the changes' dfs mount -o "recovery=$SITE/recovery" --pid-file mount.pid mnt
kill "$(cat mount.pid)"
eventually test ! -e mount.pid
dfs -q up
mount_with soft
test "$(cat mnt/forced/late/file)" = late
eventually dfs status --check
