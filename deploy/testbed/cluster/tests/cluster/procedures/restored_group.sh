# Backups of two metadata groups, and the commands' answers after the restore of only one.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

restore() {
    dfs -q down
    rm -r "dfs-data/$1/data"
    dfs backup restore "$2" --config "dfs-data/$1/namenode.toml"
    dfs -q up
    dfs safe-mode wait
}

dfs -q up --namenodes 1 --datanodes 1 --replication 1 --groups 2
dfs trash keep 1d --min-age 0
dfs junction add /gone --group 1
dfs mkdir /t
dfs touch /gone/file /t/plain
dfs backup create backups
refused 0 'group1/.*intact' dfs backup verify backups
refused 0 'only metadata group 0' dfs backup verify backups/*.dfsbackup
cp -r backups damaged
truncate -s 100 damaged/group1/*
refused 6 'truncated' dfs backup verify damaged
rm -r damaged/group1
refused 3 'lacks metadata group 1' dfs backup verify damaged
refused 1 'belongs to metadata group 1' dfs backup restore backups/group1 --config dfs-data/nn1/namenode.toml

# Group 1 loses a junction's directory.
dfs snapshot create partial
dfs junction add /t/late --group 1
restore nn1-g1 backups/group1
refused 0 'group 1 is still read-only' dfs safe-mode leave
refused 1 'group 1.*safe mode' dfs datanode empty-trash
dfs --cluster dfs-data/group1.toml safe-mode leave
prints '1 junction missing' dfs status
refused 3 '/t/late: group 1 lacks' dfs snapshot create whole
mkdir -p copy/late
touch copy/late/kept
refused 6 '/t/late' dfs sync -a --delete dfs:/t/ copy
ls copy/plain copy/late/kept
# A copy into its parent fails only if it needs the junction.
touch copy/new
refused 6 '/t/late' dfs sync -a copy/ dfs:/t
dfs stat /t/new
rm -r copy/{late,new}
dfs sync -a copy/ dfs:/t
refused 6 '/t/late' dfs sync -a --delete copy/ dfs:/t
dfs stat /t/new
dfs sync -a --delete --exclude late copy/ dfs:/t
refused 3 '/t/new' dfs stat /t/new
dfs junction remove /t/late
refused 1 'lacks its part of snapshot partial' dfs fsck
dfs snapshot remove partial

# Group 0 gets the name of a removed junction back.
dfs rm -r /gone
dfs trash keep 30d
restore nn1 backups
# In safe mode, group 1 follows a new change, but not the backup's shorter retention.
second() { dfs --cluster dfs-data/group1.toml "$@"; }
dfs config set directory-delegations off
prints 'directory-delegations +off' second config
prints '30 days' second trash
refused 2 'cannot check the other' second datanode empty-trash
dfs safe-mode leave
eventually prints '1 day' second trash
refused 0 'would turn on 1 setting' dfs config enable-defaults --dry-run
refused 0 'turned on 1 setting' dfs config enable-defaults
prints 'directory-delegations +on' second config
refused 1 'removed after the backup' dfs fsck
refused 1 'removed after the backup' dfs trash restore /gone
dfs junction remove /gone
dfs trash restore /gone
dfs stat /gone/file

kill -9 "$(cat dfs-data/nn1-g1.pid)"
refused 5 '/gone: metadata group 1' dfs find / &
search=$!
refused 5 ' t$' dfs ls -l / &
refused 5 'plain' dfs tree /
wait $!
wait $search
