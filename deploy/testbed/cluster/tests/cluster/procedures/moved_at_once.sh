# A datanode dies together with a mount that was writing to it, and its disk moves before the leader has missed it.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

dfs -q up --namenodes 1 --datanodes 1 --replication 1 --groups 2 --test-lease-ms=6000
dfs junction add /other --group 1
for file in /sealed /other/sealed; do echo sealed | dfs -q put - $file; done
dfs datanode add
dfs datanode maintenance dn2
refused 1 'in use by another process' dfs volume add dn2 "$SITE/dfs-data/dn1/data/volume1"
mkdir mnt
dfs mount mnt

# The chunk of `open` stays open, and only a journal has the last lines of `log`.
# shellcheck disable=SC2046
python3 - "$(cat dfs-data/dn1.pid)" $(pgrep -f 'dfs.* mount ') <<'END'
import contextlib, os, signal, sys
for name, lines in ("other/open", 1), ("log", 100):
    file = os.open(f"mnt/{name}", os.O_WRONLY | os.O_CREAT)
    for line in range(lines):
        os.write(file, b"%d\n" % line)
        os.fsync(file)
# No process may react to the end of another. The worker can still end together with its supervisor.
for process in sys.argv[1:]:
    os.kill(int(process), signal.SIGSTOP)
for process in reversed(sys.argv[1:]):
    with contextlib.suppress(ProcessLookupError):
        os.kill(int(process), signal.SIGKILL)
END
umount --lazy mnt
mv dfs-data/dn1/data/volume1 moved
eventually dfs volume add dn2 "$SITE/moved"
dfs datanode recommission dn2

has() { [ "$(timeout 2 dfs cat "$1")" = "$2" ]; }
for file in /sealed /other/sealed; do eventually has $file sealed; done
eventually has /other/open 0
eventually has /log "$(seq 0 99)"
eventually dfs datanode remove dn1
dfs fsck
