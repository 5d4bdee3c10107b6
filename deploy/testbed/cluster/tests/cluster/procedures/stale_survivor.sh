# A namenode that is far behind goes on alone, and a backup is restored instead. Neither revives a revoked key.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

replicas() { find dfs-data/dn1/data/volume1/chunks -ignore_readdir_race -type f -printf '%p %s\n' | sort; }

dfs -q up --namenodes 1 --datanodes 1 --replication 1
dfs -q cluster key laptop
for name in early late; do head -c 200000 /dev/urandom >$name; done
dfs put early /
dfs -q down
cp -a dfs-data/nn1/data stale
dfs -q up
dfs put late /
dfs backup create backups
dfs --cluster dfs-data/laptop ls /
dfs cluster revoke laptop
eventually test -s dfs-data/dn1/data/REVOKED
dfs -q down
replicas >before

rm -r dfs-data/nn1/data
mv stale dfs-data/nn1/data
dfs namenode recover dfs-data/nn1/namenode.toml --others-are-lost
dfs -q up
dfs safe-mode wait
prints 'recovered from one namenode' dfs safe-mode
refused 4 'safe mode' dfs mkdir /new
prints revoked dfs --cluster dfs-data/laptop ls /
dfs -q down
replicas | diff before -

rm -r dfs-data/nn1/data
dfs backup restore backups --config dfs-data/nn1/namenode.toml
dfs -q up
dfs safe-mode wait
prints revoked dfs --cluster dfs-data/laptop ls /
for name in early late; do dfs cat /$name | cmp - $name; done
dfs -q down
