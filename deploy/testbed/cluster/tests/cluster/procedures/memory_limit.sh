# Hundreds of writers wait for slow datanodes, and the mount stays within the memory of its cgroup.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH
LIMIT_MIB=512
WRITERS=500

dfs -q up --namenodes 1 --datanodes 1 --replication 1
# This stands in for the cgroup file system, in both versions, so the test needs no cgroup of its own.
mount -t tmpfs tmpfs /sys/fs/cgroup
mkdir mnt /sys/fs/cgroup/memory
echo $((LIMIT_MIB << 20)) | tee /sys/fs/cgroup/memory.max >/sys/fs/cgroup/memory/memory.limit_in_bytes
dfs -q mount -o "recovery=$SITE/recovery" --pid-file mount.pid mnt
worker=$(pgrep --parent "$(cat mount.pid)")

head -c 2M /dev/urandom >content
kill -STOP "$(cat dfs-data/dn1.pid)"
writers=()
for number in $(seq $WRITERS); do
    dd if=content of="mnt/$number" bs=1M status=none &
    writers+=($!)
done
sleep 12
kill -CONT "$(cat dfs-data/dn1.pid)"
for writer in "${writers[@]}"; do wait "$writer"; done

peak_mib=$(awk '/^VmHWM:/ { print int($2 / 1024) }' "/proc/$worker/status")
echo "the mount used at most $peak_mib MiB"
test "$peak_mib" -lt $LIMIT_MIB
for number in $(seq $WRITERS); do cmp content "mnt/$number"; done
