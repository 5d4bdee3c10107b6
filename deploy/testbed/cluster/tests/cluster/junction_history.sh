# The change feed and `undo --by` with two metadata groups. history.rs sets $mnt.

source "${BASH_SOURCE%/*}/assertions.sh"
with() { dfs --cluster "${DFS_CLUSTER%/*}/$1/cluster.toml" "${@:2}"; }
job() { with job "$@"; }
conflicts() { dfs --json undo "$1" --snapshot good --by "${2:-job}" | jq -r 'select(.conflict) | .conflict + " " + .path' | xargs; }
events() { jq -r 'select(.path) | .change + " " + .path' | xargs; }
files() { (cd "$mnt$1" && find . -type f -printf '%P\n' | sort | xargs); }
dfs cluster key job
dfs config set change-feed-hours 1
umask 022

echo "== The first junction of a group adds it to the cursor"
dfs mkdir -p /f/d
cursor=$(dfs changes /f)
for junction in /f/d/j /far; do dfs junction add $junction --group 1; done
equal "$(dfs changes /f --cursor "$cursor" --json | events)" "created /f/d/j rescan /f/d/j"

echo "== Events have the paths of their time, and every cursor resumes"
cursor=$(dfs changes /f)
dfs mkdir /f/d/j/a /far/unseen
dfs mv /f/d /f/e
dfs snapshot create s --dir /f
dfs junction add /f/k --group 1
dfs mv /f/e/j/a /f/k/a
dfs mv /f/k/a /far/a
dfs junction remove /f/k
dfs mv /far/a /f/e/j/b
dfs changes /f --cursor "$cursor" --json > all
equal "$(events < all)" \
    "created /f/d/j/a renamed /f/e snapshot /f created /f/k renamed /f/k/a removed /f/k/a removed /f/k rescan /f/e/j/b"
line=1
for next in $(jq -r .cursor all); do
    line=$((line + 1))
    equal "$(dfs changes /f --cursor "$next" --json | events)" "$(tail -n +$line all | events)"
done
fails "not a cursor" dfs changes /f --cursor "${cursor}_9.1-1"
fails "expired" dfs changes /f --cursor "${cursor}000"

echo "== A confined key sees the junctions that it can list"
dfs cluster key team --subtree /f --user 1501:1501
dfs mkdir /f/closed
dfs chmod 711 /f/closed
dfs junction add /f/closed/j --group 1
cursor=$(with team changes /)
dfs mkdir /f/e/j/seen /f/closed/j/unseen /far/other
equal "$(with team changes / --cursor "$cursor" --json | events)" "created /e/j/seen"

echo "== An undo covers both groups, and keeps the only copy of a moved file"
dfs mkdir -p /t /inbox/tree
dfs junction add /t/j --group 1
for file in t/{a,inner,edited} t/j/{b,c} inbox/{one,twice,tree/leaf} far/back; do echo $file > "$mnt/$file"; done
dfs snapshot create good --dir /t
echo more | dfs append - /t/edited
job rm /t/a /t/j/b
job touch /t/{,j/}junk
job mv /t/{inner,edited} /t/j
job mv /inbox/one /t/j/renamed
job mv /far/back /t
job mv /inbox/twice /far/between
job mv /far/between /t/last
job cp -a /inbox/tree /t/j
job rm -r /inbox/tree
dfs mv /t/j/c /t/j/theirs
equal "$(conflicts /t)" "kept /t/back lost /t/edited $(echo kept\ /t/{j/{edited,inner,renamed,tree,tree/leaf},last})"
equal "$(files /t)" "a back edited inner j/b j/edited j/inner j/renamed j/theirs j/tree/leaf last"

echo "== A move within the tree is reverted, also in a junction below the snapshot's directory"
dfs snapshot remove good --dir /t
dfs snapshot create good --dir /t
before=$(files /t)
job mv /t/a /t/j/a
job rm /t/j/b
equal "$(conflicts /t/j)" "kept /t/j/a"
equal "$(conflicts /t) $(files /t)" " $before"

echo "== A removed junction returns"
dfs snapshot remove good --dir /t
dfs snapshot create good --dir /t
job rm -r /t
equal "$(conflicts /t) $(files /t)" " $before"
dfs junction list | grep 'ok.*/t/j$'
authored() { dfs --json blame /t/j --by "$1" | jq -r 'select(.path == "/t/j" and .session == null) | .change' | xargs; }
warns removed authored job
warns created authored admin

echo "== A move on a mount into a tree without a junction"
dfs mkdir /plain /far/open
dfs chmod 777 /plain /far/open
echo only | dfs append - /far/open/f
dfs snapshot create good --dir /plain
(cd "$mnt" && setpriv --reuid 1501 --regid 1501 --clear-groups mv far/open/f plain/g)
equal "$(conflicts /plain user:1501) $(dfs cat /plain/g)" "kept /plain/g only"

echo "== A restore copies the settings from another group's snapshot"
dfs mkdir /s
dfs junction add /s/j --group 1
dfs mkdir /s/j/limited /s/j/plain
dfs quota set /s/j/limited --bytes 1G
dfs snapshot create good --dir /s
dfs rm -r /s/j
dfs mkdir /s/j
said=$(dfs snapshot restore good /s 2>&1)
equal "$(sed -n '/must complete/p' <<<"$said")" ""
warns /s/j/limited dfs quota list

echo "== An unrelated removal in another group keeps no rewritten file, but a move onto an old name does"
as() { (cd "$mnt" && setpriv --reuid "$1" --regid "$1" --clear-groups sh -c "$2"); }
dfs mkdir /team
dfs chmod 777 /team
as 2001 'for file in team/a team/b far/open/own far/open/moved; do echo text > $file; done'
as 2002 'echo text > far/open/theirs'
dfs snapshot create good --dir /team
as 2001 'sed -i s/text/LOCKED/ team/*; echo pay > team/note'
as 2002 'rm far/open/theirs'
equal "$(conflicts /team user:2001) $(cat "$mnt"/team/* | xargs)" " text text"
dfs snapshot remove good --dir /team
dfs snapshot create good --dir /team
as 2001 'sed -i s/text/LOCKED/ team/a; rm far/open/own; echo only > far/open/moved; touch -d "1 hour ago" far/open/moved'
as 2001 'mv far/open/moved team/b'
warns "/team/b  (left as it is: " dfs undo /team --snapshot good --by user:2001
equal "$(cat "$mnt"/team/* | xargs)" "text only"

echo "== A new file in a junction keeps no encrypted copy"
dfs snapshot remove good --dir /team
dfs snapshot create good --dir /team
as 2003 'for file in team/*; do base64 $file > $file.enc && rm -f $file; done; echo pay > far/open/note'
equal "$(conflicts /team user:2003) $(files /team)" " a b"

echo "== An interrupted undo says so, and continues when it is repeated"
dfs mkdir /deep
dfs junction add /deep/j --group 1
chain=$(seq -s / 30)
dfs mkdir -p /deep/{.,j}/"$chain"
dfs touch /deep/{.,j}/"$chain"/file
dfs snapshot create good --dir /deep
job rm -r /deep/{1,j}
dfs undo /deep --snapshot good --by job > said 2>&1 &
until dfs test -e /deep/j/1 || ! kill -0 $!; do sleep 0.02; done
kill $! || true
# On a fast machine, the undo can finish first.
wait $! || grep -q reverted said || equal "$(tail -1 said)" "hint: the undo is incomplete; repeat the command to continue it"
equal "$(conflicts /deep)$(dfs -q snapshot restore good /deep --dry-run)" ""

echo "== A restore names the removed junctions, and adds them for an administrator"
dfs mkdir /teams
for team in a b; do dfs junction add /teams/$team --group 1; done
dfs touch /teams/{a,b}/file
dfs snapshot create good --dir /teams
dfs rm -r /teams/{a,b}
fails "a (group 1), b (group 1)" job snapshot restore good /teams
dfs snapshot restore good /teams
equal "$(files /teams) $(dfs junction list | grep -c 'ok.*/teams/')" "a/file b/file 2"
