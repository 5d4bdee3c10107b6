# Restores and selective undos from the snapshots before and during a move.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

as() { dfs --cluster "dfs-data/$1/cluster.toml" "${@:2}"; }
is_refused() { ! "$@"; }
exchange() { dfs mv /p/t/x /p/t/z && dfs mv /p/t/y /p/t/x && dfs mv /p/t/z /p/t/y; }

mkdir dfs-data
mount -t tmpfs -o size=2G,mode=700 tmpfs dfs-data
dfs -q up --namenodes 1 --datanodes 1 --replication 1 --groups 2
dfs config set change-feed-hours 1
dfs mkdir /p
dfs snapshot create empty --dir /p
dfs mkdir -p /p/t/{x,y}
for name in x y; do echo $name | dfs -q put - /p/t/$name/file; done
dfs -q cluster key x --subtree /p/t/x >/dev/null
dfs -q cluster key mover --admin >/dev/null
dfs quota set /p/t/x --bytes 1G
dfs snapshot create before --dir /p
as mover junction move /p/t --group 1 --copy-only
dfs snapshot create during
refused 1 'subtree keys would lose access' as mover junction move /p/t --group 1
as mover junction move /p/t --group 1 --leave-history
[[ $(dfs quota list) != *'<inode'* ]]

for snapshot in empty before during; do refused 1 'has moved' dfs undo /p --snapshot $snapshot --by mover; done
refused 1 'has moved' dfs undo /p/t/y --snapshot before --by mover
refused 1 'during its move' dfs snapshot restore during /
exchange
refused 1 'has moved' dfs snapshot restore before /p
exchange
as x rm /file
dfs snapshot restore during /p
prints '^x$' as x cat /file

dfs snapshot create after --dir /p
dfs rm /p/t/x/file
dfs undo /p --snapshot after --by admin
prints '^x$' as x cat /file

# An editor replaces a file that was moved into the tree.
dfs mkdir /inbox /done
dfs touch /inbox/letter
dfs snapshot create start --dir /done
as mover mv /inbox/letter /done/letter
as mover touch /done/edited
as mover mv /done/edited /done/letter
refused 9 'conflict.*letter' dfs undo /done --snapshot start --by mover --conflict-exit-code 9
dfs stat /done/letter

# A former owner cannot read the snapshots that a move leaves behind.
dfs -q cluster key former --user 1002:1002 >/dev/null
dfs mkdir /owned /home
dfs chown 1002 /owned /home
echo text | as former -q put - /owned/file
dfs snapshot create old --dir /owned
as former clone /owned/file /home/first --snapshot old
dfs junction move /owned --group 1
dfs chown 1001 /owned
dfs chmod 700 /owned
is_refused as former clone /owned/file /home/second --snapshot old
dfs clone /owned/file /home/third --snapshot old

# A key follows its junction through a removal and an undo.
dfs mkdir -p /q/j
echo text | dfs -q put - /q/j/file
dfs -q cluster key j --subtree /q/j >/dev/null
dfs junction move /q/j --group 1 --leave-history
dfs snapshot create moved --dir /q
as mover rm -r /q/j
eventually is_refused as j ls /
dfs undo /q --snapshot moved --by mover
as j cat /file

# A key inside a junction works as soon as the restore of its directory returns.
dfs mkdir /q/j/inner
echo text | dfs -q put - /q/j/inner/file
dfs -q cluster key inner --subtree /q/j/inner >/dev/null
dfs snapshot create inner --dir /q/j
for _ in 1 2 3; do
    dfs rm -r /q/j/inner
    dfs snapshot restore inner /q/j/inner
    as inner cat /file
done

dfs rm -r /p/t
refused 0 'subtree keys' dfs snapshot restore before /p

# These clones share 32 MiB, but their copies would need 2 GiB.
dfs mkdir /big
head -c 32M /dev/urandom | dfs -q put - /big/file
for round in {1..6}; do
    dfs clone /big /twin
    dfs mv /twin "/big/$round"
done
refused 1 'second copy' dfs junction move /big --group 1 --dry-run
refused 1 'second copy' dfs junction move /big --group 1
dfs junction move /big --group 1 --dry-run --no-space-check

# One group returns to a time before or during a move.
restore() {
    dfs -q down
    rm -r "dfs-data/$1/data"
    dfs backup restore "$2" --config "dfs-data/$1/namenode.toml"
    dfs -q up
    dfs safe-mode wait
}
dfs mkdir /late
dfs backup create early
dfs junction move /late --group 1 --copy-only
dfs backup create middle
dfs junction move /late --group 1
restore nn1-g1 middle/group1
dfs --cluster dfs-data/group1.toml safe-mode leave
refused 1 'unfinished copy' dfs fsck
refused 0 'unfinished copy' dfs junction move /late --group 1
[[ $(dfs snapshot list) != *mirror-* ]]
restore nn1 early
refused 1 'junction attach [0-9]+ /late.moved-' dfs fsck
