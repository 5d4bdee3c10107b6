"""Files that are open for reading."""

import errno
import io
import operator
import os
from collections.abc import Buffer, Callable
from typing import Any, NoReturn

from . import _native, _paths

# One frame. The client prefetches by itself, so this buffer only saves calls for lines and other small reads.
_BUFFER_BYTES = 64 << 10
# Limits the temporary copy of a large read.
_READ_MAX_BYTES = 4 << 20


class Reader(io.BufferedReader):
    """A seekable file. It and its pickled copies keep reading the same file if its path is replaced or removed."""

    def __init__(self, connect: Callable[[], _native.Client], path: str, details: dict[str, Any] | None = None) -> None:
        raw = _RawReader(connect, path, details)
        super().__init__(raw, _BUFFER_BYTES)
        self.path, self._connect = path, connect
        self.details: dict[str, Any] = raw.details
        self.size: int = raw.details["size"]

    @property
    def blocksize(self) -> NoReturn:
        """fsspec's block cache asks for this first. It is an `AttributeError` so that `hasattr` keeps working."""
        raise AttributeError("dfs does not support fsspec's blockcache::; use simplecache::, which caches whole files")

    def __reduce_ex__(self, _protocol: object) -> tuple[Any, ...]:
        if self.closed:
            raise ValueError("cannot pickle a closed file")
        return Reader, (self._connect, self.path, self.details), (self.tell(),)

    def __setstate__(self, state: tuple[int]) -> None:
        self.seek(*state)


class _RawReader(io.RawIOBase):
    # There is no `name`, because libraries would open it as a local path.
    mode = "rb"

    def __init__(self, connect: Callable[[], _native.Client], path: str, details: dict[str, Any] | None) -> None:
        handle = connect().open(os.fsencode(path), details["ino"] if details else None)
        # On the machine that unpickles, the cluster file may describe another cluster.
        if details and handle.info()["created"] != details["created"]:
            raise _paths.error(errno.ESTALE, path, "the pickled file does not exist in this cluster")
        self._connect, self._path, self._position, self._process = connect, path, 0, os.getpid()
        self._handle: _native.ReadHandle | None = handle
        self.details: dict[str, Any] = details or handle.info() | {"name": path}

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        starts: dict[int, int] = {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self.details["size"]}
        if whence not in starts or (position := starts[whence] + operator.index(offset)) < 0:
            raise _paths.error(errno.EINVAL, self._path, "invalid seek position")
        self._position = position
        return position

    def readinto(self, buffer: Buffer, /) -> int:
        with memoryview(buffer).cast("B") as view:
            data = self._read_to(self._position + min(len(view), _READ_MAX_BYTES))
            view[: len(data)] = data
        return len(data)

    def readall(self) -> bytes:
        return self._read_to(self.details["size"])

    def close(self) -> None:
        self._handle = None
        super().close()

    def _read_to(self, end: int) -> bytes:
        if self._handle is None:
            raise ValueError("I/O operation on closed file")
        if self._process != os.getpid():
            self._handle = self._connect().open(os.fsencode(self._path), self.details["ino"])
            self._process = os.getpid()
        data = self._handle.read(self._position, min(end, self.details["size"]))
        self._position += len(data)
        return data
