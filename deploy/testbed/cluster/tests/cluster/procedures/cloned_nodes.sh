# Copies of the directories of running nodes start at other addresses.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

# readdress FILE HOST: the node listens on another loopback address.
readdress() { sed -Ei "/^(raft_|http_)?listen/s/127\.0\.0\.[0-9]+/$2/" "$1"; }
# start_copy ROLE NODE
start_copy() { timeout 30 dfs "$1" --config "copy/$2/$1.toml"; }
both='127\.0\.0\.1:[0-9]+, .* 127\.0\.0\.9:[0-9]+ was refused'
export COLUMNS=300

dfs -q up --namenodes 3 --datanodes 1 --replication 1
dfs -q down
cp -a dfs-data copy
readdress copy/dn1/datanode.toml 127.0.0.9
readdress copy/nn2/namenode.toml 127.0.0.9
dfs -q up

refused 1 "$both" start_copy datanode dn1 &
dfs namenode transfer-leader
for number in {1..8}; do echo "$number" | dfs -q put - "/$number"; done
wait $!
dfs namenode transfer-leader nn1
refused 1 "$both" start_copy namenode nn2
for node in dn1 nn2; do
    eventually prints "$node runs at $both" dfs status
    eventually prints "$node runs at $both" curl -s --noproxy '*' http://127.0.0.1:9890/api/overview
done
test -z "$(find copy/dn1 -name '*.chunk')"

# The copy does not take over while the original is down, and the original can change its address.
kill -KILL "$(cat dfs-data/dn1.pid)"
refused 1 DUPLICATE start_copy datanode dn1
readdress dfs-data/dn1/datanode.toml 127.0.0.8
eventually flock -n dfs-data/dn1/data/volume1/LOCK true
dfs datanode --config dfs-data/dn1/datanode.toml 2>logs/dn1 &
original=$!
eventually prints '127\.0\.0\.8' dfs --json datanode list
for number in {1..8}; do prints "^$number$" dfs cat "/$number"; done
dfs fsck

echo "== a copy that starts while the original is down takes over, and adopts the original's volume"
kill "$original"
wait "$original"
rm copy/dn1/data/DUPLICATE
dfs datanode --config copy/dn1/datanode.toml 2>logs/copy &
eventually prints '127\.0\.0\.9' dfs --json datanode list
echo 9 | dfs -q put - /9
eventually prints CORRUPT dfs fsck
refused 1 'was refused' timeout 30 dfs datanode --config dfs-data/dn1/datanode.toml
dfs volume add dn1 "$PWD/dfs-data/dn1/data/volume1"
eventually dfs fsck
for number in {1..9}; do prints "^$number$" dfs cat "/$number"; done
