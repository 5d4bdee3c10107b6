# A mount's readers delay no move, although the leader first takes each of them for a writer.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

dfs -q up --namenodes 1 --datanodes 1 --replication 1 --groups 2
mkdir mnt
dfs mount mnt

echo "== The return of a delegation announces a reader"
mkdir -p mnt/announced/dir
echo old >mnt/announced/dir/file
exec 3<mnt/announced/dir/file
dfs junction move /announced --group 1
prints '^old$' cat <&3

echo "== A writer beside a reader delays the move only until it closes the file"
dfs mkdir /shared
dfs touch /shared/file
exec 3<mnt/shared/file
exec 4>mnt/shared/file
refused 5 'is (open in|delegated to) session' dfs junction move /shared --group 1 --attempts 1
echo new >&4
exec 4>&-
dfs junction move /shared --group 1
prints '^new$' dfs cat /shared/file
prints '^new$' cat <&3
refused 1 'Stale' tee -a /proc/self/fd/3 </dev/null
exec 3<&-
dfs umount mnt
