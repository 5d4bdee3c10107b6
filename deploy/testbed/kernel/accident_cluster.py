"""A local cluster with the trash on, whose mounts the test can cut off, stop and kill. It needs its own namespaces."""

import contextlib
import json
import signal
from pathlib import Path

import isolation
from cluster import Cluster, has_threads, signal_all, with_children
from verdict import require, wait_until

FILTER = """
table bridge accidents {
    set cut { type ifname; }
    chain arriving { type filter hook prerouting priority 0; iifname @cut ether type ip drop; }
    chain leaving { type filter hook postrouting priority 0; oifname @cut ether type ip drop; }
}
"""


class AccidentCluster(Cluster):
    """Mounts are numbered from 0."""

    def start(self):
        isolation.prepare_namespaces(self.program, self.directory)
        # In one network namespace, a mount would reach the datanodes through Unix sockets, which no cut affects.
        self.run("up", f"--dir={self.data}", "--datanodes=3", "--netns")
        isolation.run_tool("nft", FILTER)
        self.run("trash", "keep", "1d", "--min-age=0s")
        for mount in range(len(self.mounts)):
            flags = [f"--mount={self.mounts[mount]}", "-o", f"recovery={self.recovery_directory(mount)}"]
            self.run("up", f"--dir={self.data}", *flags)
        self._start_gateway()

    def recovery_directory(self, mount):
        return self.directory / f"recovery{mount + 1}"

    def cut_off(self, mount):
        """Drops the mount's packets in both directions."""
        (device,) = Path("/sys/class/net").glob(f"d*-m{mount + 1}")
        isolation.run_tool("nft", f'add element bridge accidents cut {{ "{device.name}" }}')

    def reconnect(self):
        isolation.run_tool("nft", "flush set bridge accidents cut")

    def signal_mount(self, mount, number):
        signal_all(self._supervisor_and_worker(mount), number)

    def signal_nodes(self, number):
        signal_all([self._pid(file.stem) for file in self.data.glob("[nd]n[0-9].pid")], number)

    def kill_worker(self, mount):
        workers = self._supervisor_and_worker(mount)[1:]
        require(workers, f"m{mount + 1} has no worker")
        _kill(workers)

    def kill_mount(self, mount):
        """Spares the watchdog, which ends the calls in progress. The mount may have ended already."""
        _kill(self._supervisor_and_worker(mount))

    def mount_again(self):
        self.run("up", f"--dir={self.data}")

    def sessions(self, mount):
        clients = json.loads(self.run("--json", "clients"))["clients"]
        return {client["session"] for client in clients if client["name"] == f"m{mount + 1}"}

    def warns_of_losses(self, mount):
        """Whether `dfs status` has a warning about the mount's changes."""
        lines = self.run("status", may_fail=True).decode().splitlines()
        return any(str(self.mounts[mount]) in line and "lost" in line for line in lines)

    def _supervisor_and_worker(self, mount):
        pids = []
        with contextlib.suppress(FileNotFoundError):
            pids = with_children(self._pid(f"m{mount + 1}"))
        return [pid for pid in pids if {b"mount", bytes(self.mounts[mount])} <= set(_arguments(pid))]

    def _shut_down(self):
        """Kills everything, because a case can end with reported losses or in the middle of an outage."""
        for mount in range(len(self.mounts)):
            self.kill_mount(mount)
        nodes = [self._pid(file.stem) for file in self.data.glob("[nd]n[0-9].pid")]
        _kill([pid for pid in nodes if any(bytes(self.data) in argument for argument in _arguments(pid))])


def _arguments(pid):
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    except OSError:
        return []


def _kill(pids):
    """Stops all of the processes first, so that none of them reacts to the death of another."""
    signal_all(pids, signal.SIGSTOP)
    signal_all(pids, signal.SIGKILL)
    wait_until("the killed processes have ended", lambda: not any(map(has_threads, pids)))
