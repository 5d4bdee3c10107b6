# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"
install_cluster
# Only the leader is certain to have every acknowledged change.
dfs namenode transfer-leader nn1
start_load

crash nn2 nn3
for n in 2 3; do ssh "10.0.0.$n" rm -r "/var/lib/dfs/nn$n/data"; done
follow "Recover from a lost quorum"
check_nothing_lost --errors-allowed
eventually dfs status --check
