# A mirror of a tree with junctions, to a cluster with one group and back.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

dfs -q up --dir east --namenodes 1 --datanodes 1 --replication 1 --groups 2
dfs -q up --dir west --namenodes 1 --datanodes 1 --replication 1
east() { dfs --cluster east "$@"; }
west() { dfs --cluster west "$@"; }
for site in east west; do
    $site mkdir /t /plain
    mkdir $site.mnt
    $site mount $site.mnt
done
e=east.mnt/t w=west.mnt/t
# pass TARGET COMMAND BYTES: the command sends so many bytes, and leaves equal trees.
pass() {
    "$1" mirror "$2" --from "$([ "$1" = east ] && echo west || echo east)" /t /t | grep " $3 B sent"
    rsync -naHAXci --delete $e/ $w/ | diff /dev/null -
}
has_junctions() { [ "$(east junction list | awk '$3 == "ok" {print $4}' | sort | xargs)" = "$*" ]; }

pass west run 0
for name in a b gone; do east junction add /t/$name --group 1; done
mkdir -p $e/a/{d/deep,e} $e/p
for file in a/{d/{one,deep/two},e/three,four,five} gone/six p/seven; do printf x >$e/$file; done
ln $e/a/four $e/b/link
pass west run 7

# Moves between the junctions of one group send no data, also into a new junction and out of a removed one.
east junction add /t/p/new --group 1
mv $e/a/d $e/p/new/
mv $e/a/{e,five} $e/gone/six $e/b/
rmdir $e/gone
printf y | tee -a $e/p/new/d/{one,added} $e/a/four
pass west run 3

# The failback undoes the unsent changes, and sends again what has moved between the old source's groups.
east junction add /t/unsent --group 1
echo late | tee $e/unsent/file $e/b/six
west mirror promote /t
mv $w/b/{e,five} $w/
mv $w/p/seven $w/a/
mv $w/b/six $w/a/
mv $w/p $w/q
pass east failback 3
has_junctions /t/a /t/b /t/q/new
grep late $e/.snapshots/mirror-saved-*/unsent/file

# Conflicts are refused before the first change.
refused 1 'target of a mirror' east junction add /t/q/other --group 1
mv $w/q $w/a/
refused 1 'cannot move into another' east mirror run --from west /t /t
mv $w/a/q $w/
east retain hold case /t/a/six
rm $w/a/six
refused 4 'locked data' east mirror run --from west /t /t
east retain release case /t/a/six
ln $w/q/new/d/one $w/across
refused 1 'are hard links' east mirror run --from west /t /t
test -e $e/a/six
east rm -r /t/q/new
rm -r $w/b
pass east reset 0
has_junctions /t/a
east mirror promote /t
pass west failback 0

# A reset keeps the junctions of a new target.
west mkdir /plain/team
echo data | west put - /plain/team/file
east junction add /plain/team --group 1
east mirror reset --from west /plain /plain
has_junctions /plain/team /t/a
east cat /plain/team/file
east fsck
