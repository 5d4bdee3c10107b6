# Data that is still recoverable is not given up.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

# Every datanode has a replica, and each is damaged in another place.
dfs -q up --namenodes 1 --datanodes 3
head -c 8M /dev/urandom >file
dfs put file /file
dfs wait-healthy
dfs -q down
for n in 1 2 3; do
    replica=$(find dfs-data/dn$n -ignore_readdir_race -name '*.chunk' -size +7M)
    echo DAMAGED-HERE | dd of="$replica" bs=1M seek=$((2 * n)) conv=notrunc status=none
done
dfs -q up
dfs scrub --now --wait || true
is_repaired() { ! grep -rq DAMAGED-HERE dfs-data/dn?/data/volume1/chunks; }
eventually is_repaired
dfs wait-healthy
dfs cat /file | cmp - file

# With a datanode down, the refusal names the newer backup instead of advising --force.
older=$(dfs backup create one)
newer=$(basename "$(dfs backup create two)" .dfsbackup)
eventually grep -qs /two dfs-data/dn1/data/NEWEST_BACKUP
dfs -q down
rm -r dfs-data/nn1/data
dfs backup restore "$older" --config dfs-data/nn1/namenode.toml
for node in nn1 dn1 dn2; do dfs-data/$node.start; done
eventually refused 1 "$newer" dfs safe-mode leave
refused 0 "$newer" dfs safe-mode
