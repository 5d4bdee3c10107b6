"""The lock of a file that is open for writing."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager


class FileLock:
    """Threads take turns. A signal handler cannot wait for the call that it has interrupted, so it gets an error."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._holder: int | None = None

    def refuse_reentry(self) -> None:
        if self._holder == threading.get_ident():
            raise RuntimeError("reentrant call on a dfs file, for example from a signal handler")

    @contextmanager
    def held(self) -> Iterator[None]:
        self.refuse_reentry()
        with self._lock:
            try:
                self._holder = threading.get_ident()
                yield
            finally:
                self._holder = None
