# shellcheck shell=bash source=sandbox.sh
# A mount with a restricted key keeps its open files during an upgrade, and while a revocation replaces the secrets.
. "$(dirname "$0")/sandbox.sh"
# shellcheck source=upgrade_restart.sh
. "$HERE/upgrade_restart.sh"
ln -s /run/releases/{old,new} .

old/dfs -q up --namenodes 1 --datanodes 3 --replication 2
old/dfs mkdir /team
old/dfs -q cluster key team --subtree /team
for name in appended written; do old/dfs touch "/team/$name"; done
# The new datanodes ask a leader of the previous release to verify the capabilities.
restart new dn{1..3}
echo old | old/dfs --cluster dfs-data/team -q put - /old
test "$(old/dfs --cluster dfs-data/team cat /old)" = old

mkdir mnt
new/dfs --cluster dfs-data/team mount mnt -o sync
exec 3>>mnt/appended 4<>mnt/written
steps=()
write_and_read() {
    steps+=("$1")
    echo "$1" >&3
    echo "$1" >&4
    for name in appended written; do
        test "$(new/dfs --cluster dfs-data/team cat "/$name" | xargs)" = "${steps[*]}"
    done
}

write_and_read mixed
# The namenode must not inherit the open files.
restart new nn1 3>&- 4>&-
write_and_read upgraded
eventually new/dfs upgrade finalize
write_and_read finalized
new/dfs cluster revoke dn3 --force
write_and_read revoked
exec 3>&- 4>&-
new/dfs umount mnt
new/dfs -q down
