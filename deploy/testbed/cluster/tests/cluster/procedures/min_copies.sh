# A file has a journal when writes begin to need all three datanodes, and then one of them stops. The leader takes no part
# in such an fsync, so only the mount can enforce the setting.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

dfs -q up --namenodes 1 --datanodes 3
mkdir mnt
dfs -q mount -o "recovery=$SITE/recovery,deadline=3s" mnt
python3 - "$(cat dfs-data/dn3.pid)" <<'END'
import os, signal, subprocess, sys, time

file = os.open("mnt/file", os.O_CREAT | os.O_WRONLY | os.O_DSYNC)

def write_for(seconds):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        os.pwrite(file, b"x", 0)
        time.sleep(0.01)

write_for(1)
subprocess.run("dfs config set min-copies 3".split(), check=True)
# The mount follows within 5 s.
write_for(7)
os.kill(int(sys.argv[1]), signal.SIGSTOP)
time.sleep(0.1)
try:
    os.pwrite(file, b"y", 0)
except OSError:
    sys.exit()
sys.exit("a write succeeded with two replicas")
END

kill -KILL "$(cat dfs-data/dn3.pid)"
dfs config set min-copies 2
eventually dd if=/dev/zero of=mnt/other bs=1 count=1 conv=fsync
dfs config set min-copies 1
refused 0 'only one disk' dfs config set replication 2
