"""The three processes of the CSI driver, on the cluster in DFS_CLUSTER."""

import json
import os
import signal
import subprocess
import time
from pathlib import Path

PROGRAM = os.environ["DFS_PROGRAM"]
DEADLINE_S = 120


def dfs(*arguments):
    return subprocess.check_output([PROGRAM, *arguments], text=True, timeout=DEADLINE_S)


def wait_until(condition):
    end = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < end, "timed out"
        time.sleep(0.05)


def suspend(pid):
    """Waits for the stop, because the other threads keep running until the main thread has received the signal."""
    os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: "State:\tT" in Path(f"/proc/{pid}/status").read_text())


class Driver:
    def __init__(self, directory, mount_key=None, mounter_flags=()):
        self.dir = directory
        self.mount_key = mount_key
        self.mounter_flags = mounter_flags
        # A node plugin hands over every mount of its name on this machine.
        self.name = f"test-{os.getpid()}.csi"
        self.processes = {}

    def __enter__(self):
        try:
            for part in ["controller", "mounter", "node"]:
                self.start(part)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.unmount_all()
        for process in self.processes.values():
            process.terminate()
        for process in self.processes.values():
            process.wait(DEADLINE_S)

    def endpoint(self, part):
        return f"unix://{self.dir}/{part}.sock"

    def log(self, part):
        return (self.dir / f"{part}.log").read_text()

    def start(self, part):
        command = [PROGRAM, "csi", part]
        if part != "mounter":
            command += ["--endpoint", self.endpoint(part), "--driver-name", self.name]
        else:
            command += self.mounter_flags
        if part != "controller":
            command += ["--state-dir", self.dir / "state"]
            command += ["--cluster", self.mount_key] if self.mount_key else []
        with open(self.dir / f"{part}.log", "w") as log:
            process = self.processes[part] = subprocess.Popen(command, stdout=log, stderr=log)
        wait_until(lambda: "listening" in self.log(part) or process.poll() is not None)
        assert process.poll() is None, self.log(part)

    def stop(self, part, signal):
        self.processes[part].send_signal(signal)
        return self.processes[part].wait(DEADLINE_S)

    def mounts(self):
        table = json.loads(subprocess.check_output(["findmnt", "--list", "--json", "-o", "TARGET"]))["filesystems"]
        return [path for mount in table if (path := Path(mount["target"])).is_relative_to(self.dir)]

    def unmount_all(self):
        for path in reversed(self.mounts()):
            subprocess.run(["umount", "--lazy", "--internal-only", "--no-canonicalize", path], check=False)
