"""Runs each case of the part `accidents` in its own process, with its own network and mount namespaces."""

import concurrent.futures
import os
import subprocess
import sys
from pathlib import Path

from verdict import require


def run_side_by_side(runs, options):
    """Runs each pair of a seed and a case's name, and returns the descriptions of those that failed."""

    def run(seed, name):
        command = ["unshare", "--net", "--mount", sys.executable, "-B", sys.argv[0], "--isolated"]
        command += [f"--program={options.program}", "--part=accidents", f"--seed={seed}", f"--only={name}"]
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        sys.stdout.write(done.stdout)
        return done.returncode == 0

    pool = concurrent.futures.ThreadPoolExecutor(options.jobs)
    try:
        outcomes = [(seed, name, pool.submit(run, seed, name)) for seed, name in runs]
        return [f"accidents {name}, seed {seed}" for seed, name, outcome in outcomes if not outcome.result()]
    finally:
        pool.shutdown(cancel_futures=True)


def prepare_namespaces(program, directory):
    """Turns loopback on, and gives this process its own `/run`, `/sys` and link `/sbin/umount.fuse.dfs`."""
    for kind in ("net", "mnt"):
        own, parents = (os.readlink(f"/proc/{pid}/ns/{kind}") for pid in (os.getpid(), os.getppid()))
        require(own != parents, "--isolated needs new network and mount namespaces")
    # This namespace's copies of other tests' mounts would keep those running after their unmount.
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _, place, kind, *_ = line.split()
        if kind == "fuse.dfs":
            subprocess.run(["umount", "--lazy", "--no-canonicalize", "--no-mtab", "-i", place], check=False)
    helpers, sbin = directory / "sbin", Path("/sbin").resolve()
    helpers.mkdir()
    (helpers / "umount.fuse.dfs").symlink_to(program)
    run_tool("ip", "link", "set", "lo", "up")
    run_tool("mount", "--no-mtab", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")
    run_tool("mount", "--no-mtab", "-t", "sysfs", "sysfs", "/sys")
    run_tool("mount", "--no-mtab", "-t", "fusectl", "fusectl", "/sys/fs/fuse/connections")
    Path("/run/mount").mkdir(exist_ok=True)
    run_tool("mount", "--no-mtab", "-t", "overlay", "-o", f"lowerdir={helpers}:{sbin}", "overlay", str(sbin))


def run_tool(*command):
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    require(done.returncode == 0, f"`{' '.join(command)}` ended with {done.returncode}: {done.stderr.strip()}")
