"""Starts and kills the mount and the servers' processes."""

import ctypes
import fcntl
import os
import select
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

DEADLINE_S = 300


def wait_until(what: str, holds: Callable[[], object]) -> None:
    end = time.monotonic() + DEADLINE_S
    while not holds():
        assert time.monotonic() < end, f"timed out waiting until {what}"
        time.sleep(0.05)


def free_ports(count: int) -> list[int]:
    servers = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [server.getsockname()[1] for server in servers]
    for server in servers:
        server.close()
    return ports


def with_descendants(pid: int) -> list[int]:
    """A process group would not do, because the children of PostgreSQL and of Erlang start their own sessions."""
    children: dict[int, list[int]] = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            children.setdefault(int(stat.read_text().rpartition(")")[2].split()[1]), []).append(int(stat.parent.name))
    tree = [pid]
    for parent in tree:
        tree.extend(children.get(parent, []))
    return tree


def kill(pids: Iterable[int]) -> None:
    """Sends SIGKILL to the processes in this order, and waits until all have ended."""
    libc, handles = ctypes.CDLL(None), []
    for pid in pids:
        # Some builds of Python lack `os.pidfd_open`. The call fails if the process has ended.
        if (handle := libc.pidfd_open(pid, 0)) >= 0:
            handles.append(handle)
            libc.pidfd_send_signal(handle, signal.SIGKILL, None, 0)
    for handle in handles:
        assert select.select([handle], [], [], DEADLINE_S)[0], "a killed process did not end"
        os.close(handle)


class Mount:
    """The mount of the cluster that `cargo xtask compat` started. It has the default options."""

    def __init__(self) -> None:
        self.dir = Path(os.environ["DFS_MOUNT"])
        self.pid_file = Path(os.environ["DFS_CLUSTER"]).with_name("m1.pid")

    def crash(self, others: Iterable[int]) -> None:
        """Kills the mount first, so that closing the files of the other processes flushes nothing."""
        kill([*with_descendants(int(self.pid_file.read_text())), *others])

    def start(self) -> None:
        subprocess.run([os.environ["DFS_PROGRAM"], "up", "--quiet"], check=True, timeout=DEADLINE_S)

    def wait_for_lock(self, file: Path) -> None:
        """The locks of a dead mount are released when its lease expires."""
        with file.open("r+") as opened:
            fcntl.lockf(opened, fcntl.LOCK_EX)
