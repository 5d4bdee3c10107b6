# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"
install_cluster
dfs namenode transfer-leader nn2
start_load
dfs cluster key laptop
cp -r dfs-data/laptop "$SITE/laptop"
prints 'no majority' dfs what-if --kill 10.0.0.1,10.0.0.2

crash nn2 dn2
ssh 10.0.0.2 rm -r /var/lib/dfs
eventually prints 'dfs datanode remove dn2' dfs status
prints 'dfs cluster add --namenode' dfs status
follow "Replace a lost machine"
for node in nn2 dn2; do prints "^$node .* revoked" dfs cluster keys --all; done
check_nothing_lost
eventually dfs status --check

# The laptop's cluster file lists only nn1 to nn3. It connects once, and then only nn4 survives.
dfs --cluster "$SITE/laptop" ls /
dfs namenode transfer-leader nn4
crash nn1 nn3
ssh 10.0.0.5 'systemctl stop dfs-nn4 && dfs namenode recover /var/lib/dfs/nn4/namenode.toml --others-are-lost &&
    systemctl start dfs-nn4'
for key in "$SITE/laptop" dfs-data/laptop; do prints '^load$' dfs --cluster "$key" ls /; done
