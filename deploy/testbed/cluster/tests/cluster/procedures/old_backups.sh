# Reads the repositories that record_backup.sh has recorded.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
# shellcheck source=backed_up.sh
. "$HERE/backed_up.sh"
PATH=/run/program:$PATH

for fixture in "$CHECKOUT"/deploy/testbed/fixtures/full-backup-*.tar.gz; do
    cd "$(mktemp -d -p "$SITE")"
    tar --acls --xattrs --numeric-owner --warning=no-timestamp -xzf "$fixture"
    dfs backup full verify offsite.toml -i key
    for tree in "${trees[@]}"; do
        dfs backup full extract offsite.toml -i key "/$tree/." "${tree//\//_}"
        same_tree "expected/${tree//\//_}" "${tree//\//_}"
    done
    dfs backup full restore-keys offsite.toml -i key dfs-data
    cmp expected/ca.pem dfs-data/pki/ca.pem
done
