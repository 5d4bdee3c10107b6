# Sourced by history.rs, with `set -e`, an administrator's DFS_CLUSTER and a mount at $mnt.

source "${BASH_SOURCE%/*}/assertions.sh"
job() { dfs --cluster "$(dirname "$DFS_CLUSTER")/job/cluster.toml" "$@"; }
conflicts() { dfs --json undo "$1" --snapshot good --by job | jq -r 'select(.conflict) | .conflict + " " + .path' | xargs; }
dfs cluster key job
dfs config set change-feed-hours 1
umask 022

echo "== A removed entry that another client had closed or moved returns private"
mkdir -p "$mnt"/u/{again,dir,vault}
touch "$mnt"/u/{acl,again/f,dir/f,file,moved,written}
chmod 700 "$mnt/u/vault"
dfs setfacl -m u:1501:r /u/acl
dfs snapshot create good --dir /u
dfs chmod 700 /u/{acl,again,dir,file}
dfs mv /u/moved /u/vault/moved
echo more >> "$mnt/u/written"
job rm -r /u/{acl,again,dir,file,vault/moved,written}
job mkdir /u/again
equal "$(conflicts /u)" "lost /u/acl lost /u/again kept /u/again/f $(echo lost\ /u/{dir,file,moved,vault/moved,written})"
equal "$(stat -c %a "$mnt"/u/{acl,dir,dir/f,file,moved,written} | xargs)" "600 700 644 600 600 644"
equal "$(ls "$mnt/u/again")" ""

echo "== A removed hard link of a file that another client wrote is a conflict"
mkdir "$mnt/links"
echo a > "$mnt/links/f"
ln "$mnt"/links/{f,g}
dfs snapshot create good --dir /links
job rm /links/f
echo more >> "$mnt/links/g"
equal "$(conflicts /links)" "kept /links/f kept /links/g"
