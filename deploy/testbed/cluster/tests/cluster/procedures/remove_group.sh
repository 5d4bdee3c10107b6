# The removal of an empty and of a lost metadata group, and the work that continues while a group is down.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

has_no_chunks() { ! find dfs-data/dn1 -name trash -prune -o -name "0$1*.chunk" -print | grep .; }

dfs -q up --namenodes 1 --datanodes 1 --replication 1 --groups 3 --mount mnt
dfs trash keep 1d --min-age 0
dfs mkdir /teams /other
dfs junction add /teams/lost --group 1
dfs junction add /teams/empty --group 2
for dir in teams/lost teams/empty other; do
    for number in {1..20}; do echo data >"mnt/$dir/$number"; done
done
sync mnt
# cpio and other programs keep only the low 32 bits.
test -z "$(find mnt -type f -printf '%i\n' | while read -r inode; do echo $((inode % 2 ** 32)); done | sort | uniq -d)"

refused 1 'has junctions' dfs group remove 2 --accept-loss
dfs snapshot create old
dfs rm -r /teams/empty
refused 1 'snapshots' dfs group remove 2 --purge
dfs snapshot remove old
refused 1 'trash.*pass --purge$' dfs group remove 2
refused 1 chunk has_no_chunks 2
dfs group remove 2 --purge
dfs group remove 2
refused 3 'no metadata group 5' dfs group remove 5
eventually has_no_chunks 2
prints data dfs cat /teams/lost/1

dfs snapshot create whole
dfs snapshot create own --dir /other
dfs snapshot hold audit whole
dfs backup create backups
echo pending >mnt/teams/lost/new
kill -9 "$(cat dfs-data/nn1-g1.pid)"
rm mnt/other/1
refused 0 own dfs snapshot list /other &
list=$!
dfs snapshot schedule /other --daily 1
dfs snapshot lock own --dir /other --for 1h
refused 1 '^  /teams/lost' script -qec 'dfs group remove 1 --accept-loss' /dev/null <<<n &
declined=$!
refused 5 'permanently lost, --accept-loss --yes' dfs group remove 1 --accept-loss &
unconfirmed=$!
refused 1 'a lock or a hold' dfs group remove 1 --accept-loss --yes &
held=$!
refused 5 'permanently lost, --accept-loss' dfs group remove 1 --purge
for process in $list $declined $unconfirmed $held; do wait "$process"; done
dfs snapshot release audit whole
refused 1 'metadata backup .* is newer' dfs group remove 1 --accept-loss --yes
dfs backup remove backups/*.dfsbackup
refused 0 /teams/lost dfs group remove 1 --accept-loss --yes
test -z "$(ls mnt/teams)"
sync mnt
eventually has_no_chunks 1
refused 6 'lacks its part' dfs ls /.snapshots/whole/teams/lost
refused 1 'lacks its part of snapshot whole' dfs fsck
dfs snapshot remove whole
dfs snapshot create after
dfs backup create backups
dfs fsck

refused 0 'group 3' dfs group add
dfs junction add /teams/new --group 3
echo new >mnt/teams/new/file
dfs -q down
dfs -q up --groups 2
prints new dfs cat /teams/new/file
dfs fsck
