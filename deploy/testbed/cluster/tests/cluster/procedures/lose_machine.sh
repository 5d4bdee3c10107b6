# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"
install_cluster
dfs namenode transfer-leader nn2
start_load

crash nn2 dn2
ssh 10.0.0.2 rm -r /var/lib/dfs
eventually prints 'dfs datanode remove dn2' dfs status
prints 'dfs cluster add --namenode' dfs status
follow "Replace a lost machine"
for node in nn2 dn2; do prints "^$node .* revoked" dfs cluster keys --all; done
check_nothing_lost
eventually dfs status --check
