# Sourced by history.rs, with `set -e`, an administrator's DFS_CLUSTER and a mount at $mnt.

source "${BASH_SOURCE%/*}/assertions.sh"
job() { dfs --cluster "$(dirname "$DFS_CLUSTER")/job/cluster.toml" "$@"; }
conflicts() { dfs --json undo "$1" --snapshot good --by job | jq -r 'select(.conflict) | .conflict + " " + .path' | xargs; }
reasons() { dfs --json undo "$1" --snapshot good --by job -n | jq -r 'select(.conflict) | .reason' | xargs; }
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

echo "== An undo that reverts nothing gives the reasons and fails, unless -E sets the code"
equal "$(reasons /links)" "shared shared"
fails "/links/g  (left as it is: another or an unknown client changed it too)" dfs undo /links --snapshot good --by job
equal "$(dfs undo /links --snapshot good --by job 2>&1 | tail -1)" "error: /links: reverted nothing, and left 2 conflicts"
warns "reverted 0 changes" dfs undo /links --snapshot good --by job -E 0

echo "== The removal or the move of a directory above the tree"
dfs mkdir -p /teams/a/sub /site/teams/a
dfs touch /teams/a/sub/f /site/teams/a/f
for top in /teams/a /site; do dfs snapshot create good --dir $top; done
dfs mkdir /elsewhere
dfs mv /teams /elsewhere
job rm -r /elsewhere
job mv /site/teams /site/old
dfs mkdir -p /elsewhere/teams /site/teams
equal "$(conflicts /elsewhere/teams/a)$(conflicts /site/teams/a)" ""
dfs stat /elsewhere/teams/a/sub/f /site/teams/a/f

echo "== A snapshot is found at the path that its directory had"
dfs mkdir -p /first/{a,b/sub}
dfs touch /first/{a,b/sub}/f
for top in /first/{a,b}; do dfs snapshot create good --dir $top; done
job mv /first /second
equal "$(dfs undo /first/a --snapshot good --by job 2>&1 | grep -o 'moved from.*')" "moved from /first/a to /second/a"
job rm -r /second
dfs mkdir -p /first/b
dfs undo /first/a --snapshot good --by job -E 9
dfs undo /first/b/sub --to 0s --by job -E 9
dfs stat /first/{a,b/sub}/f

echo "== A file that was moved in by a link stays, and a script can test for that"
dfs mkdir -p /inbox/dir /done
dfs touch /inbox/{b,dir/c,shared}
dfs snapshot create good --dir /done
job ln /inbox/shared /done/shared
dfs undo /done --snapshot good --by job -E 9
job ln /inbox/b /done/b
job ln /inbox/dir/c /done/c
job rm -r /inbox/{b,dir}
job touch /done/junk
equal "$(dfs undo /done --snapshot good --by job -n -E 9 > /dev/null || echo $?)" 9
equal "$(conflicts /done)" "kept /done/b kept /done/c"
equal "$(dfs ls /done | xargs) $(reasons /done)" "b c moved_in moved_in"
equal "$(dfs undo /done --snapshot good --by job --conflict-exit-code 9 > /dev/null || echo $?)" 9

echo "== A step that a mount repeats as root belongs to its user"
dfs snapshot create good --dir /inbox
(cd "$mnt" && setpriv --reuid 1501 --regid 1501 --clear-groups --{inh,ambient}-caps=+dac_override \
    sh -c 'rm inbox/shared; echo new > inbox/new')
dfs undo /inbox --snapshot good --by user:1501 -E 9
equal "$(dfs ls /inbox)" shared
