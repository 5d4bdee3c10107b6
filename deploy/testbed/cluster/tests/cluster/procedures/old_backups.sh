# Reads and restores the repositories that record_backup.sh has recorded.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
# shellcheck source=backed_up.sh
. "$HERE/backed_up.sh"
PATH=/run/program:$PATH

restore() { dfs backup full restore offsite.toml "$name" -i key "$@"; }
as_client() { dfs --cluster dfs-data/m1/cluster.toml "$@"; }
first=(--namenode dfs-data/nn1/namenode.toml)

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

    name=$(dfs backup full list offsite.toml | awk 'END { print $1 }')
    for config in dfs-data/dn*/datanode.toml; do restore --datanode "$config"; done
    case $fixture in
    *-[12].tar.gz)
        refused 0 'valid again' restore "${first[@]}" --no-finalize
        rm -r dfs-data/nn1/data
        refused 0 'has finalized the upgrade' restore "${first[@]}"
        ;;
    *)
        dfs backup full extract offsite.toml -i key /junction/file extracted
        grep -qx 'in group 1' extracted
        prints 'several metadata groups' restore "${first[@]}" --no-finalize
        for config in dfs-data/nn*/namenode.toml; do restore --namenode "$config"; done
        ;;
    esac
    prints 'only the nodes' dfs up
    dfs safe-mode wait
    refused 4 'dfs cluster confirm' as_client ls /
    dfs cluster confirm m1
    as_client -q get -a /team restored
    same_tree expected/team restored
    if [ -e extracted ]; then as_client cat /junction/file | cmp extracted; fi
    dfs safe-mode leave
    echo new | as_client -q put - /team/new
    dfs -q down
done
