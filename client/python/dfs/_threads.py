"""Threads that overlap the blocking calls of one operation. Each operation starts its own, so a fork loses none."""

import errno
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress

from . import _process

THREADS_MAX = 16
# After Ctrl-C, the threads get this long to remove their temporary files.
_CLEANUP_S = 1

_thread = threading.local()


def check_interrupted() -> None:
    """Raises an error in a thread whose operation was interrupted. Signals reach only the main thread."""
    if (interrupted := getattr(_thread, "interrupted", None)) and interrupted.is_set():
        raise OSError(errno.ECANCELED, "the operation was interrupted")


def each[T](work: Callable[[T], object], items: Sequence[T]) -> None:
    """After a failure, starts no further item, waits for the running ones, and raises the earliest item's error."""
    waiting, interrupted = deque(enumerate(items)), threading.Event()
    failures: dict[int, BaseException] = {}

    def serve() -> None:
        _thread.interrupted = interrupted
        _process.set_interrupt_check(check_interrupted)
        with suppress(IndexError):
            while not (failures or interrupted.is_set()):
                index, item = waiting.popleft()
                try:
                    work(item)
                except BaseException as failure:  # noqa: BLE001
                    failures[index] = failure

    threads = []
    try:
        # The system can refuse a thread, and so does an interpreter that is shutting down.
        with suppress(RuntimeError):
            for _ in range(min(len(items), THREADS_MAX) if len(items) > 1 else 0):
                # A thread that waits for an unreachable cluster must not delay the end of the process.
                (thread := threading.Thread(target=serve, name="dfs-files", daemon=True)).start()
                threads.append(thread)
        for thread in threads:
            while thread.is_alive():
                # A signal that another thread receives does not end this wait.
                thread.join(0.05)
    except BaseException:
        interrupted.set()
        end = time.monotonic() + _CLEANUP_S
        for thread in threads:
            thread.join(end - time.monotonic())
        raise
    if failures:
        raise failures[min(failures)]
    for _, item in waiting:
        work(item)


def by_depth[T](work: Callable[[T], object], items: Sequence[T], depth: Callable[[T], int]) -> None:
    """Overlaps the items of one depth, and finishes them before it starts those of a greater depth."""
    levels: dict[int, list[T]] = {}
    for item in items:
        levels.setdefault(depth(item), []).append(item)
    for level in sorted(levels):
        each(work, levels[level])
