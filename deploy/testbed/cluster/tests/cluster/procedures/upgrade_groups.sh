# shellcheck shell=bash source=sandbox.sh
# Upgrades a cluster of two metadata groups. `cargo xtask upgrade` runs this.
. "$(dirname "$0")/sandbox.sh"
# shellcheck source=upgrade_restart.sh
. "$HERE/upgrade_restart.sh"
ln -s /run/releases/{old,new} .

# exercise NAME: runs the operations that involve both groups, with both programs.
exercise() {
    for release in old new; do
        dfs=$release/dfs name=$1-$release
        $dfs -q junction add "/teams/$name" --group 1
        echo "$name" | $dfs -q put - "/teams/$name/file"
        test "$($dfs --cluster dfs-data/teams cat "/$name/file")" = "$name"
        $dfs --cluster dfs-data/earlier ls "/teams/$name"
        $dfs -q cluster key "$name" --user 62000:62000 --groups 62001
        $dfs setfacl -m g:62001:- "/teams/$name/file"
        refused 4 denied "$dfs" --cluster "dfs-data/$name" cat "/teams/$name/file"
        test "$($dfs --cluster dfs-data/earlier cat "/teams/$name/file")" = "$name"
        $dfs -q snapshot create "$name" --dir /teams
        $dfs -q mv "/teams/$name/file" "/teams/$name.moved"
        $dfs -q junction remove "/teams/$name"
        test "$($dfs cat "/teams/.snapshots/$name/$name/file" "/teams/$name.moved" | xargs)" = "$name $name"
        $dfs config set retention-max-days $((++days))
        test "$($dfs --cluster dfs-data/group1.toml config get retention-max-days)" = "$days"
        $dfs backup create backups --keep 1
        new/dfs backup verify backups
        for dir in backups backups/group1; do new/dfs backup decrypt $dir | old/dfs backup verify /dev/stdin; done
        $dfs fsck
    done
}

days=400
old/dfs -q up --namenodes 1 --datanodes 1 --replication 1 --groups 2
old/dfs mkdir /teams
old/dfs -q cluster key teams --subtree /teams
old/dfs -q cluster key earlier --user 62000:62000

echo "== Only group 1 runs the previous release, and keeps group 0 from being finalized"
restart new nn1 dn1
exercise first-upgraded
refused 1 'group 1: .*previous release' new/dfs upgrade finalize
prints 'not finalized' new/dfs upgrade status

echo "== Group 0 is rolled back, and group 1 is upgraded"
restart old nn1
restart new nn1-g1
exercise second-upgraded

echo "== Both groups are upgraded, and a third one waits for finalizing"
restart new nn1
exercise upgraded
refused 1 'dfs upgrade finalize' new/dfs group add
new/dfs mkdir /teams/kept
echo moved | new/dfs -q put - /teams/kept/moved
new/dfs -q junction move /teams/kept --group 1
new/dfs -q cluster key kept --subtree /teams/kept
test "$(new/dfs --cluster dfs-data/kept cat /moved)" = moved
new/dfs --cluster dfs-data/teams snapshot list
# A command of the previous release may have left a session, which must expire first.
eventually new/dfs upgrade finalize
for config in cluster group1; do
    refused 1 'too old for the cluster' old/dfs --cluster "dfs-data/$config.toml" config get
done
new/dfs --cluster dfs-data/teams touch /kept/file
new/dfs -q cluster key member --user 62000:62000 --groups 62001
new/dfs setfacl -m g:62001:- /teams/kept/moved
refused 4 denied new/dfs --cluster dfs-data/member cat /teams/kept/moved
test "$(new/dfs --cluster dfs-data/earlier cat /teams/kept/moved)" = moved
new/dfs group add
test "$(new/dfs cat /teams/.snapshots/first-upgraded-old/first-upgraded-old/file)" = first-upgraded-old
new/dfs fsck
new/dfs -q down
