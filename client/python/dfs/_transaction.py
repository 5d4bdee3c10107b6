"""Transactions that belong to one process and do not overlap."""

import errno
import os
from typing import Self

from fsspec import AbstractFileSystem
from fsspec.transaction import Transaction


class _Exclusive(Transaction):
    """Ends if Ctrl-C interrupts its start or its end, because later writes would otherwise never be published."""

    def __init__(self, fs: AbstractFileSystem) -> None:
        super().__init__(fs)
        self.paths: set[str] = set()

    def __enter__(self) -> Self:
        running = self.fs._running
        was_running = running.get(os.getpid()) is self
        try:
            self.start()
        except BaseException:
            if not was_running:
                self._leave(running)
            raise
        return self

    def __exit__(self, *exception: object) -> None:
        running = self.fs._running
        try:
            super().__exit__(*exception)
        finally:
            self._leave(running)

    def _leave(self, running: dict[int, Transaction]) -> None:
        if running.get(os.getpid()) is self:
            del running[os.getpid()]

    def start(self) -> None:
        running = self.fs._running
        if os.getpid() in running or running.setdefault(os.getpid(), self) is not self:
            hint = "for a second one, use DfsFileSystem(skip_instance_cache=True)"
            raise OSError(errno.EBUSY, f"this file system object is already in a transaction; {hint}")


class Transactions(AbstractFileSystem):
    """fsspec keeps one flag, which a forked child inherits and a second transaction resets."""

    def __init__(self, **options: object) -> None:
        self._running: dict[int, Transaction] = {}
        super().__init__(**options)

    @property
    def _intrans(self) -> bool:
        return os.getpid() in self._running

    @_intrans.setter
    def _intrans(self, is_running: bool) -> None:
        if not is_running:
            self._running.pop(os.getpid(), None)

    @property
    def transaction(self) -> Transaction:
        return self._running.get(os.getpid()) or _Exclusive(self)

    def start_transaction(self) -> Transaction:
        transaction = self.transaction
        transaction.start()
        return transaction
