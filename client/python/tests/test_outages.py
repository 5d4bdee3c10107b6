import errno
import itertools
import os
import signal
import threading

import pytest

from bed import MIB, command, fails, paused, wait_until
from dfs import DfsFileSystem, _threads


def interrupt(call):
    """Sends SIGINT when the main thread has handled four ticks, so that it is inside the call on any machine."""
    ticks = itertools.count(1)
    signal.signal(signal.SIGALRM, lambda *_: next(ticks) == 4 and signal.raise_signal(signal.SIGINT))
    # A background job inherits an ignored SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.setitimer(signal.ITIMER_REAL, 0.1, 0.1)
    try:
        with pytest.raises(KeyboardInterrupt):
            call()
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def test_ctrl_c_ends_a_wait_and_leaves_the_client_usable(cluster, top, path):
    # Without the interrupt, each call would outlast the suite's deadline.
    fs = DfsFileSystem(timeout=86_400)
    fs.pipe(path, b"old")
    small, large = fs.open(path, "wb"), fs.open(path, "wb")
    small.write(b"new")
    with paused(cluster, "[nd]n*"):
        for call in (lambda: fs.ls(top), lambda: fs.cat([path]), small.close, lambda: large.write(bytes(100 * MIB))):
            interrupt(call)
    with fails(errno.EIO):
        large.commit()
    fs.pipe(f"{top}/later", b"x")
    assert fs.cat(top, recursive=True) == {path: b"old", f"{top}/later": b"x"}


def test_ctrl_c_ends_the_waits_of_a_calls_threads(cluster, top):
    fs, threads = DfsFileSystem(timeout=86_400), []
    fs.pipe({f"{top}/{name}": b"x" for name in "ab"})

    def wait_for_the_cluster(path):
        threads.append(threading.current_thread())
        fs.ls(path)

    with paused(cluster, "nn1"):
        interrupt(lambda: _threads.each(wait_for_the_cluster, [top, top]))
        wait_until(lambda: not any(thread.is_alive() for thread in threads))


def test_an_outage_is_not_taken_for_a_missing_file(cluster, path):
    fs = DfsFileSystem(timeout=0.2)
    with paused(cluster, "nn1"):
        for call in (fs.exists, fs.isdir, fs.isfile, fs.find, fs.glob, lambda path: fs.cat([path], on_error="omit")):
            with fails(errno.ETIMEDOUT):
                call(path)


def test_open_files_survive_a_restart_of_the_cluster(fs, top, path):
    fs.pipe(path, content := os.urandom(4 * MIB))
    with fs.open(path) as reader, fs.open(f"{top}/copy", "wb") as writer:
        writer.write(reader.read(2 * MIB))
        command("down")
        command("up")
        writer.write(reader.read())
    assert fs.cat(f"{top}/copy") == content
