# A mount's readers delay no move, although the leader first takes each of them for a writer. No listing ends early, and
# no reader waits forever.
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
exec 5<mnt/announced/dir 6<&3
tail -f mnt/announced/dir/file >tail.log 2>&1 &
eventually grep old tail.log
exec 7<mnt/announced/dir/file
read -r _ <&7
dfs junction move /announced --group 1
prints 'cat: .*Stale' cat <&3

echo "== A reader at the end of a log gets an error instead of missing its new lines"
echo new | dfs append - /announced/dir/file
read_on() { python3 -c 'import os; print(os.read(7, 99))'; }
prints Stale read_on
exec 7<&-

echo "== A directory that was open during the move does not list as empty"
# `os.listdir` would call `fstat` first.
list_open_directory() {
    python3 -c '
import ctypes, os
count = ctypes.CDLL(None, use_errno=True).getdents64(5, ctypes.create_string_buffer(4096), 4096)
print(os.strerror(ctypes.get_errno()) if count < 0 else count)'
}
prints '^Stale' list_open_directory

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
prints 'cat: .*Stale' cat <&3
refused 1 'Stale' tee -a /proc/self/fd/3 </dev/null

echo "== Nor does it after the leader has deleted the old tree"
eventually prints Stale stat -L /proc/self/fd/6
for _ in {1..10}; do prints '^Stale' list_open_directory; done

echo "== A program that follows a file gets an error"
eventually grep Stale tail.log
wait $! || test $? = 1
exec 3<&- 5<&- 6<&-
dfs umount mnt
