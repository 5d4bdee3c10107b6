# Two mounts have pending changes when the quorum is lost. One keeps running, and the other stops in safe mode.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

dfs -q up --namenodes 1 --datanodes 1 --replication 1
for name in kept stopped; do
    mkdir $name
    dfs -q mount -o "recovery=$SITE/recovery-$name,deadline=3s,deferred_close" --pid-file $name.pid $name
done
for name in kept stopped; do
    mkdir $name/$name
    echo first >$name/$name/first
done
# These delegated directories need no leader, but their paths do.
exec 3<kept/kept 4<stopped/stopped
kill -STOP "$(cat dfs-data/nn1.pid)"
eventually grep -q '^State:.T' "/proc/$(cat dfs-data/nn1.pid)/status"
for dir in 3 4; do echo pending >/dev/fd/$dir/file; done
exec 3<&- 4<&-
kill -KILL "$(cat dfs-data/nn1.pid)"
eventually dfs namenode recover dfs-data/nn1/namenode.toml --others-are-lost
dfs -q up
dfs safe-mode wait
for name in kept stopped; do eventually grep 'safe mode' /var/log/dfs-mount-*-$name.log; done
test ! -e recovery-kept

kill "$(cat stopped.pid)"
eventually test ! -e stopped.pid
grep -qx pending recovery-stopped/*/*-file

dfs safe-mode leave
eventually prints '^pending$' dfs cat /kept/file
dfs umount kept
test ! -e recovery-kept
dfs -q down
