# shellcheck shell=bash source=sites.sh
# What record_features.sh and old_features.sh share.
. "$(dirname "${BASH_SOURCE[0]}")/sites.sh"

# A session journal needs two replicas.
start_cluster() { dfs -q up --namenodes 1 --datanodes 2 --replication 2 --groups 2 --gateway; }

# The content of the compressed files, which spans several blocks.
text() { seq -f "line %g of $1" 1 10000; }

# Counts the chunk files whose header has version 2.
compressed_replicas() {
    find dfs-data/dn*/ -path '*/chunks/*.chunk' -exec od -An -tu2 -j8 -N2 {} \; | grep -cw 2
}
