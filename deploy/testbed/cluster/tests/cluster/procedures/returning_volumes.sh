# The volumes of both replicas disappear, and return one by one. To the leader, locked volumes look the same.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

volume() { echo "$SITE/dfs-data/$1/data/volume1"; }
# The datanode may find the volume before the command does.
attach() { mv "$1.away" "$(volume "$1")" && { dfs -q volume add "$1" "$(volume "$1")" || true; }; }
signal() { kill "-$1" "$(cat "dfs-data/$2.pid")"; }

dfs -q up --namenodes 1 --datanodes 2 --replication 2
echo content | dfs -q put - /file
dfs wait-healthy
dfs -q down
for node in dn1 dn2; do mv "$(volume $node)" $node.away; done
dfs -q up
eventually prints '2 missing replicas' dfs status

# dn2 has its replica again, but the leader verifies that of dn1 first, and drops the other.
attach dn2
eventually prints '^content$' dfs cat /file
signal STOP dn2
attach dn1
eventually prints '"damaged":0' dfs --json status
signal CONT dn2
dfs wait-healthy
test -z "$(ls "$(volume dn2)/trash")"
signal KILL dn1
prints '^content$' dfs cat /file
