# Empty namenodes form a cluster while the datanode is down, as the Helm chart's Job does after a reinstallation.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

replicas() { find dfs-data/dn1/data/volume1/chunks -ignore_readdir_race -type f -printf '%p %s\n' | sort; }
lose_namenode() {
    dfs -q down
    rm -r dfs-data/nn1/data
}

refused 0 'min-copies' dfs cluster new --dir single 127.0.0.9
dfs -q up --namenodes 1 --datanodes 1 --replication 1
head -c 200000 /dev/urandom >kept
dfs put kept /
backup=$(dfs backup create backups)
printf 'location = "offsite"\nrecipients = ["%s"]\n' "$(dfs -q backup full keygen key)" >offsite.toml
dfs backup full init offsite.toml
full=$(dfs backup full create offsite.toml)

# The second time, the volume has no record of its cluster, like one that only versions before 0.4.0 have used.
for record in present missing; do
    lose_namenode
    refused 1 'all namenodes are missing or empty' dfs up
    if [ $record = missing ]; then mv dfs-data/dn1/data/volume1/FORMING .; fi
    replicas >before
    : >dfs-data/dn1.log
    dfs-data/nn1.start
    dfs cluster form >form.log 2>&1 &
    eventually dfs ls /
    kill $! 2>/dev/null || true
    dfs-data/dn1.start
    eventually grep 'refuses to join the cluster' dfs-data/dn1.log
    if dfs --json datanode list | grep live; then exit 1; fi
    replicas | diff before -
    if [ $record = missing ]; then mv FORMING dfs-data/dn1/data/volume1; fi

    # Scheduled backups of the empty cluster displace none of the lost one.
    dfs backup create backups --keep 1
    dfs backup full create offsite.toml --keep 1
    prints "$full" dfs backup full list offsite.toml

    # The datanode keeps running, and joins the restored cluster.
    kill "$(cat dfs-data/nn1.pid)"
    eventually test ! -e "/proc/$(cat dfs-data/nn1.pid)/fd/0"
    rm -r dfs-data/nn1/data
    dfs backup restore "$backup" --config dfs-data/nn1/namenode.toml
    dfs -q up
    dfs safe-mode wait
    dfs cat /kept | cmp - kept
    dfs fsck
done
dfs -q down
