"""A local cluster for the tests."""

import json
import os
import re
import signal
import subprocess
import sys
import time
import urllib.request
import uuid
from contextlib import contextmanager
from pathlib import Path

import pytest

from dfs import DfsFileSystem

MIB = 1 << 20
DEADLINE_S = 120
REPOSITORY = Path(__file__).parents[3]


def output(*words, timeout=DEADLINE_S, **options):
    done = subprocess.run(words, capture_output=True, text=True, timeout=timeout, check=False, **options)
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


def python(script, *arguments, **options):
    return output(sys.executable, "-c", script, *arguments, **options)


def command(*words):
    return output(os.environ["DFS_TEST_PROGRAM"], *words)


def report(*words):
    return json.loads(command(*words, "--json"))


def with_key(*restrictions):
    return DfsFileSystem(report("cluster", "key", f"k{uuid.uuid4().hex[:8]}", *restrictions)["dir"])


def wait_until(holds):
    end = time.monotonic() + DEADLINE_S
    while not holds():
        assert time.monotonic() < end, "timed out"
        time.sleep(0.05)


@contextmanager
def fails(number, message=None):
    with pytest.raises(OSError, match=message) as raised:
        yield
    assert (raised.value.errno, type(raised.value)) == (number, type(OSError(number, ""))), raised.value


@contextmanager
def paused(cluster, nodes):
    processes = [int(file.read_text().split()[0]) for file in cluster.glob(f"{nodes}.pid")]
    try:
        for process in processes:
            os.kill(process, signal.SIGSTOP)
        # The other threads keep running until the main thread has received the signal.
        wait_until(lambda: all("State:\tT" in Path(f"/proc/{process}/status").read_text() for process in processes))
        yield
    finally:
        for process in processes:
            os.kill(process, signal.SIGCONT)


def open_requests(cluster):
    """How many requests to open files the namenode has answered."""
    port = int(re.search(r'addr = ".*:(\d+)"', (cluster / "cluster.toml").read_text())[1]) + 1870
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    metrics = opener.open(f"http://127.0.0.1:{port}/metrics", timeout=DEADLINE_S).read().decode()
    return sum(map(int, re.findall(r'request_duration_seconds_count\{op="open(?:_ahead)?"\} (\d+)', metrics)))


def examples():
    """The Python code blocks of the manual."""
    return re.findall(r"```python\n(.*?)```", (REPOSITORY / "docs/python.md").read_text(), re.DOTALL)
