# Full backups of a local cluster in a folder.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
# shellcheck source=backed_up.sh
. "$HERE/backed_up.sh"
PATH=/run/program:$PATH

full() { dfs backup full "$1" offsite.toml "${@:2}"; }
pieces() { find offsite/data -name '*-full-*' ! -name '*#*' | sort; }
has_pieces() { [ -n "$(pieces)" ]; }
restore_namenode() { full restore "$name" -i key --namenode dfs-data/nn1/namenode.toml "$@"; }
restore_datanode() { full restore "$name" -i key --datanode "dfs-data/$1/datanode.toml" "${@:2}"; }

dfs -q up --namenodes 1 --datanodes 3 --replication 2 --mount mnt
dfs -q down
# Compaction would change the chunks that the checks count.
printf '\n[timers]\nstripe_wait_ms = 1000\ncompaction_after_ms = 3600000\nmerge_after_ms = 3600000\n' >>dfs-data/nn1/namenode.toml
dfs -q up
fill 2+1
printf 'location = "offsite"\nrecipients = ["%s"]\n' "$(dfs -q backup full keygen key)" >offsite.toml
refused 3 'no repository' full create
full init
full save-keys dfs-data

echo "== A killed run leaves no backup, and the next one continues it"
dfs backup full create offsite.toml --bwlimit 200K &
eventually has_pieces
kill -KILL $!
wait $! || true
pieces >uploaded
refused 3 'no complete backup' full verify
prints incomplete dfs backup list
full create
test -z "$(pieces | comm -13 - uploaded)"
prints 'there are no backups' dfs backup list
prints '"uploaded_bytes":0' full create --json
refused 1 '^$' grep -rl -e MARKED -e 'PRIVATE KEY' offsite

echo "== Damage is found, and is replaced although a stripe is degraded"
piece=$(pieces | grep -m1 _0_300000_)
printf damage | dd status=none conv=notrunc bs=1 seek=900 of="$piece"
refused 6 'wrong checksum' full verify
refused 6 'wrong checksum' full extract -i key /cold damaged
dfs wait-healthy
holder=$(find dfs-data/dn* -ignore_readdir_race -name "$(printf %016x "$(basename "$piece" | cut -d_ -f1)").chunk" | cut -d/ -f2)
kill -KILL "$(cat "dfs-data/$holder.pid")"
prints '"uploaded_bytes":300000' full create --json --verify --keep 1
test ! -e "$piece"
dfs -q down

echo "== A cluster that was rolled back uses its chunk IDs again"
cp -a dfs-data rolled-back
dfs -q up
random 70000 | dfs -q put - /team/forked
full create
dfs -q down
rm -r dfs-data
mv rolled-back dfs-data
dfs -q up
random 70000 | dfs -q put - /team/forked
exec 3>mnt/team/open
random 1000 >&3
name=$(full create --keep 2)
test "$(pieces | grep _0_70000_ | cut -d_ -f1 | uniq -d | wc -l)" = 1
remember
echo later >&3
exec 3>&-
dfs -q down
refused 1 'not from this backup' restore_datanode dn1
rm -r dfs-data

echo "== Without a cluster"
full verify -i key
for tree in team team/.snapshots/monday .snapshots/all/team; do
    full extract -i key "/$tree" "extracted-${tree//\//_}"
    same_tree "expected/${tree//\//_}" "extracted-${tree//\//_}"
done
rm extracted-team/docs/large
full extract -i key /team/. extracted-team -n
same_tree expected/team extracted-team
dfs -q backup full keygen other-key
refused 4 'not among' full extract -i other-key /team none
dfs -q cluster new --dir foreign 127.0.0.9 >/dev/null
refused 1 'belongs to cluster' full restore "$name" -i key --datanode foreign/127.0.0.9/dn1/datanode.toml

echo "== The restore"
full restore-keys -i key dfs-data
piece=$(pieces | grep -m1 _0_300000_)
mv "$piece" absent
refused 6 'is missing' restore_namenode
mv absent "$piece"
restore_namenode
for node in dn1 dn2 dn3; do restore_datanode $node; done
prints '"downloaded_bytes":0' restore_datanode "$holder" --json
prints 'only the nodes' dfs up
dfs cluster confirm --all
dfs -q up
dfs safe-mode wait
is_coded
check_restored
refused 5 'end of safe mode' dfs wait-healthy --timeout 1
dfs safe-mode leave
dfs wait-healthy
dfs fsck
random 1234 | dfs -q put - /new
prints '"uploaded_bytes":1234' full create --json --keep 1
full verify -i key
dfs -q down
