# An administrator finds the holders of locks, and evicts them.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

# session_of PATH: the session of the first holder.
session_of() { dfs --json locks "$1" | grep -oE '"session":[0-9]+' | sed -n '1s/.*://p'; }
as_nobody() { setpriv --reuid=nobody --regid=nogroup --clear-groups "$@"; }
export COLUMNS=300

dfs -q up --namenodes 1 --datanodes 1 --replication 1 --groups 2 --test-lease-ms=6000
dfs junction add /other --group 1
mkdir /run/mnt
dfs mount /run/mnt -o allow_other
mkdir -m 777 /run/mnt/jobs /run/mnt/made
prints 'no locks' dfs locks
refused 3 'no session 999' dfs clients evict 999
refused 3 /missing dfs locks /missing

# A busy mount loses no change. Its programs get no error, because none of them holds a lock.
(for ((n = 1; ; n++)); do
    echo $n >/run/mnt/made/$n
    if [ -e stop ]; then echo $n >count && break; fi
done) &
writer=$!
eventually test -e /run/mnt/made/20
session=$(dfs --json clients | sed -n 1p | python3 -c '
import json
print(min(client["session"] for client in json.loads(input())["clients"] if "/run/mnt" in client["description"]))')
refused 0 'stored all its changes' dfs clients evict "$session"
touch stop
wait $writer
dfs -q get /made .
test "$(cat made/* | sort -n)" = "$(seq "$(cat count)")"
dfs status --check

# The process that took the first lock has ended. The second file is locked so often that its locks are delegated.
as_nobody bash -c 'exec 9>/run/mnt/jobs/lock && flock 9 && exec sleep infinity' &
python3 -c '
import fcntl, signal
file = open("/run/mnt/other/db", "w")
for _ in range(50):
    fcntl.lockf(file, fcntl.LOCK_EX, 1)
    fcntl.lockf(file, fcntl.LOCK_UN, 1)
fcntl.lockf(file, fcntl.LOCK_EX, 10, 5)
signal.pause()' &
eventually prints "^holds +fcntl write 5-14 .* root +$! python" dfs locks /other/db
eventually prints "^holds +flock write +[0-9]+ +$(uname -n) +nobody +[0-9]+$" dfs locks /jobs/lock
dfs lock /jobs/lock -- sleep infinity &
waiter=$!
eventually prints '^waits .* root +[0-9]+ ' dfs locks /run/mnt/jobs
COLUMNS=80 dfs locks
test "$(dfs locks | grep ^/ | xargs)" = '/jobs/lock: /other/db:'
test "$(dfs locks /other | grep ^/)" = /other/db:
dfs cluster key laptop >/dev/null
prints '^inode [0-9]+:' dfs --cluster dfs-data/laptop locks
refused 4 'does not allow' dfs --cluster dfs-data/laptop clients evict "$(session_of /jobs)"

refused 0 'stored all its changes' dfs clients evict "$(session_of /jobs)"
# The mount accepts no change until the holder has ended.
refused 1 'Input/output error' touch /run/mnt/other/fenced
kill "$(pgrep --uid nobody)"
eventually touch /run/mnt/other/fenced

# A mount that does not answer, and a command, which cannot be asked.
eventually prints '^holds .* root ' dfs locks /jobs/lock
refused 0 'cannot be asked' dfs clients evict "$(session_of /jobs)" &
evicting=$!
session=$(session_of /other)
# shellcheck disable=SC2046
python3 -c '
import os, signal, sys
os.write(os.open("/run/mnt/other/unsaved", os.O_WRONLY | os.O_CREAT), b"text")
for process in sys.argv[1:]:
    os.kill(int(process), signal.SIGSTOP)
open("stopped", "w")
signal.pause()' $(pgrep -f 'dfs.* mount ') &
eventually test -e stopped
dfs clients evict "$session" | tee evicted
grep -q 'may be lost' evicted
grep -q '^  /other' evicted
wait $evicting
wait $waiter || code=$?
test "${code:-0}" = 5
eventually prints 'no locks' dfs locks
