"""Shares that are installed as in docs/shares.md, and the simulated machines that serve them."""

import copy
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

PROGRAM = os.environ["DFS_PROGRAM"]
MOUNT = Path(os.environ["DFS_MOUNT"])
ADDRESS = "127.0.0.1"
PORTS = {"smb": 445, "nfs": 2049}
SERVERS = {"smb": "/usr/sbin/smbd", "nfs": "/usr/bin/ganesha.nfsd"}
# As in sandbox.sh.
TEAM = 52000
USERS = {"root": 0, "member": 52001, "outsider": 52002, "colleague": 52003}
# Covers the lease of a dead machine and the grace period of NFS, on a busy test machine.
DEADLINE_S = 180


def dfs(*arguments: str, code: int = 0) -> str:
    """Returns the output, or the error if one is expected."""
    done = subprocess.run([PROGRAM, *arguments], capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == code, done.stderr
    return done.stderr if code else done.stdout


def wait_until(condition: Callable[[], object]) -> None:
    end = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < end, "timed out"
        time.sleep(0.1)


def ask_for(fault: str) -> None:
    """Has `cargo xtask compat` carry out `kill-nodes` or `start-nodes`."""
    Path(fault).touch()
    wait_until(lambda: not Path(fault).exists())


def descendants(pid: int) -> Iterator[int]:
    for status in Path("/proc").glob("[0-9]*/status"):
        with suppress(OSError):
            if f"\nPPid:\t{pid}\n" in status.read_text():
                yield int(status.parent.name)
                yield from descendants(int(status.parent.name))


class Machine:
    """Runs the units' command with its own /run and processes. All machines have the same address."""

    def __init__(self, share: "Share") -> None:
        number = len(share.machines)
        self.share, self.log = share, Path(f"{share.name}-{number}.log")
        script = 'mount -t tmpfs -o mode=755 run /run && "$@"'
        command = ["unshare", "--mount", "--pid", "--mount-proc", "--kill-child", "sh", "-c", script, "sh"]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [*command, PROGRAM, "share", "serve", share.protocol, share.name], stdout=log, stderr=log
            )
        share.machines.append(self)

    def find(self, *words: str) -> int | None:
        """The topmost process with these arguments."""
        for pid in descendants(self.process.pid):
            with suppress(OSError):
                if set(words) <= set(Path(f"/proc/{pid}/cmdline").read_text().split("\0")):
                    return pid
        return None

    def server(self) -> int | None:
        return self.find(SERVERS[self.share.protocol])

    def kill(self, *words: str) -> None:
        pid = self.find(*words)
        assert pid is not None, self.log.read_text()
        os.kill(pid, signal.SIGKILL)

    def is_serving(self) -> bool:
        assert self.process.poll() is None, self.log.read_text()
        return self.server() is not None and self.share.is_listening()

    def power_off(self) -> None:
        if self.process.poll() is None:
            # The end of a PID namespace's first process kills all others.
            with suppress(ProcessLookupError, StopIteration):
                os.kill(next(descendants(self.process.pid)), signal.SIGKILL)
            self.process.wait(DEADLINE_S)


class Share:
    def __init__(self, protocol: str, name: str) -> None:
        self.protocol, self.name = protocol, name
        self.machines: list[Machine] = []
        # The shared directory on another mount than the server's.
        self.directory = MOUNT / name
        self.files = Path("/etc/dfs-share", name)
        dfs("mkdir", "-p", f"/{name}", f"/share-state/{name}")
        os.chown(self.directory, 0, TEAM)
        self.directory.chmod(0o2775)
        self.install_key("data", "--subtree", f"/{name}", "--with-history")
        self.install_key("state", "--subtree", f"/share-state/{name}")
        self.configure("--allow", ADDRESS)

    @property
    def mount_point(self) -> str:
        return f"/run/dfs-share/{self.protocol}/{self.name}/data"

    def over(self, protocol: str) -> "Share":
        """The same directory over another protocol. Its machines end with this share's."""
        other = copy.copy(self)
        other.protocol = protocol
        other.configure("--allow", ADDRESS)
        return other

    def install_key(self, key: str, *flags: str) -> None:
        name = f"key-{os.urandom(6).hex()}"
        dfs("cluster", "key", name, *flags)
        shutil.copytree(Path(os.environ["DFS_CLUSTER"]).parent / name, self.files / key, dirs_exist_ok=True)

    def configure(self, *flags: str) -> None:
        (self.files / f"{self.protocol}.conf").write_text(dfs("share", self.protocol, f"/{self.name}", *flags))

    def is_listening(self, address: str = ADDRESS) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((address, PORTS[self.protocol])) == 0

    def start(self) -> Machine:
        machine = Machine(self)
        wait_until(machine.is_serving)
        return machine

    def start_standby(self) -> Machine:
        machine = Machine(self)
        wait_until(lambda: machine.find("lock"))
        return machine
