# `flock FILE COMMAND` and a plain `umount` wait for pending names, although the kernel announces neither unlock nor unmount.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

dfs -q up --namenodes 1 --datanodes 1 --replication 1
mkdir mnt
dfs -q mount -o "recovery=$SITE/recovery" --pid-file mount.pid mnt
worker=$(pgrep --parent "$(cat mount.pid)")
mkdir mnt/new
for number in $(seq 20); do echo text >"mnt/new/$number"; done
exec 3<mnt/new

# rename_in_outage FROM TO: the outage lasts two seconds, and the file `resumed` marks its end.
rename_in_outage() {
    rm -f resumed
    kill -STOP "$(cat dfs-data/nn1.pid)"
    (exec 3<&- && sleep 2 && touch resumed && kill -CONT "$(cat dfs-data/nn1.pid)") &
    mv "/dev/fd/3/$1" "/dev/fd/3/$2"
    test ! -e resumed
}
export -f rename_in_outage

flock --close mnt/lock bash -ec 'rename_in_outage 1 locked'
test -e resumed

rename_in_outage locked unmounted
exec 3<&-
umount "$SITE/mnt"
kill -KILL "$worker" "$(cat mount.pid)" || true
test -e resumed
test "$(dfs cat /new/unmounted)" = text
