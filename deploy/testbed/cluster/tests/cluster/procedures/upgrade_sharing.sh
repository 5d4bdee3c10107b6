# shellcheck shell=bash source=sandbox.sh
# A mount of each release shares files in two metadata groups while the cluster is upgraded, rolled back, upgraded
# again and finalized. The workloads run from start to end, and none of their calls may fail.
. "$(dirname "$0")/sandbox.sh"
# shellcheck source=upgrade_restart.sh
. "$HERE/upgrade_restart.sh"
ln -s /run/releases/{old,new} .
# This keeps the mounts' logs after a failure.
mount --bind logs /var/log

# The process ID of each workload, by its directory.
declare -A workloads

start_workloads() {
    local dir
    mkdir -p rounds/group{0,1}
    for dir in group{0,1}/{appends,flock,fcntl,names,rewrites}; do
        mkdir -p "mnt-old/shared/$dir" "expected/$dir"
        touch "rounds/$dir"
        python3 "$HERE/upgrade_workloads.py" "${dir#*/}" "expected/$dir" mnt-{old,new}/shared/"$dir" >>"rounds/$dir" &
        workloads[$dir]=$!
    done
}

rounds() { wc -l <"rounds/$1"; }
is_running() { test -e "/proc/${workloads[$1]}/exe"; }
has_exited() { ! is_running "$1"; }
has_reached_or_exited() { (($(rounds "$1") >= $2)) || has_exited "$1"; }

# Waits until every workload has finished its current round and one more.
await_rounds() {
    local dir
    local -A goals
    for dir in "${!workloads[@]}"; do goals[$dir]=$(($(rounds "$dir") + 2)); done
    for dir in "${!workloads[@]}"; do
        eventually has_reached_or_exited "$dir" "${goals[$dir]}"
        if has_exited "$dir"; then
            echo "the workload $dir failed after $(rounds "$dir") rounds" >&2
            return 1
        fi
    done
}

stop_workloads() {
    local dir
    touch stop
    for dir in "${!workloads[@]}"; do
        eventually has_exited "$dir"
        wait "${workloads[$dir]}"
        echo "$dir passed $(rounds "$dir") rounds"
    done
}

# rolling_restart old|new NODE...
rolling_restart() {
    local node
    for node in "${@:2}"; do
        echo "restarting $node with the $1 program (at $SECONDS s)"
        restart "$1" "$node"
        new/dfs -q wait-healthy --under-load --timeout 2m
        await_rounds
    done
}

compare_hashes() {
    for config in cluster group1; do new/dfs --cluster "dfs-data/$config.toml" namenode hash; done
}

echo "== The previous release creates both groups and the junction"
old/dfs -q up --namenodes 3 --datanodes 4 --groups 2
old/dfs mkdir /shared
old/dfs mkdir /shared/group0
old/dfs -q junction add /shared/group1 --group 1
for release in old new; do
    mkdir "mnt-$release"
    "$release/dfs" mount "mnt-$release"
done
start_workloads
await_rounds

echo "== A mixed cluster, in which the two groups have leaders of different releases"
rolling_restart new nn1 nn1-g1 dn1
for n in 1 2; do
    new/dfs namenode transfer-leader "nn$n"
    new/dfs --cluster dfs-data/group1.toml namenode transfer-leader "nn$((3 - n))-g1"
    await_rounds
    compare_hashes
done

echo "== The other nodes are upgraded"
rolling_restart new nn{2,3}{,-g1} dn{2..4}
compare_hashes

echo "== All nodes are rolled back"
rolling_restart old dn{1..4} nn{1..3}{,-g1}
compare_hashes

echo "== All nodes are upgraded again, and the old mount prevents finalizing"
rolling_restart new nn{1..3}{,-g1} dn{1..4}
refused 1 'session .* runs the previous release' new/dfs upgrade finalize

echo "== The new program takes over the old mount, and finalizes the upgrade"
new/dfs mount --hand-over mnt-old
await_rounds
# A leader learns a session's release when the mount renews its lease.
eventually new/dfs upgrade finalize
for config in cluster group1; do
    refused 1 'too old for the cluster' old/dfs --cluster "dfs-data/$config.toml" config get
done
await_rounds
stop_workloads

echo "== Both mounts, and a client with nothing cached, read the expected files (at $SECONDS s)"
for release in old new; do
    diff -rq expected "mnt-$release/shared"
    new/dfs umount "mnt-$release"
done
mkdir copy
new/dfs -q get /shared copy/
diff -rq expected copy/shared
new/dfs wait-healthy --timeout 2m
new/dfs fsck
compare_hashes
new/dfs -q down
