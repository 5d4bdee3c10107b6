"""Files that are open for appending. They change in place, as local files do."""

import errno
import io
import os
import sys
import warnings
from collections.abc import Buffer, Callable, Iterator
from contextlib import contextmanager

from fsspec.compression import compr

from . import _native, _paths, _process
from ._lock import FileLock

# The most that one request appends. A smaller write is never split, so other appenders cannot interrupt it.
_PIECE_BYTES = 1 << 20

# In these formats, a sequence of compressed streams is a valid file.
COMPRESSIONS = ("gzip", "bz2", "xz", "lzma", "lz4", "zstd")


class Appender(io.BufferedIOBase):
    """`flush` adds the buffered writes to the end of the file, atomically and durably."""

    mode = "ab"

    def __init__(self, handle: _native.AppendHandle, path: str, compression: str | None) -> None:
        self.path, self._compression = path, compression
        self._handle: _native.AppendHandle | None = handle
        self._pending, self._position = bytearray(), handle.size()
        self._buffers = True
        self._failure: tuple[int, str] | None = None
        self._lock, self._process = FileLock(), os.getpid()
        _process.flush_at_exit(self)

    @property
    def closed(self) -> bool:
        return self._handle is None

    def writable(self) -> bool:
        return True

    def seekable(self) -> bool:
        """True, because a text wrapper would otherwise write a byte order mark into the middle of the file."""
        return True

    def tell(self) -> int:
        return self._position

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        if offset != (self._position if whence == os.SEEK_SET else 0):
            raise io.UnsupportedOperation("a file that is open for appending can only seek to its end")
        return self._position

    def write(self, data: Buffer, /) -> int:
        with memoryview(data) as view, self._step() as append:
            flat = view.cast("B") if view.c_contiguous and view.nbytes else view.tobytes()
            for start in range(0, len(flat), _PIECE_BYTES):
                piece = flat[start : start + _PIECE_BYTES]
                if len(self._pending) + len(piece) > _PIECE_BYTES:
                    self._send(append)
                self._pending += piece
                self._position += len(piece)
            if not self._buffers:
                self._send(append)
            return view.nbytes

    def flush(self) -> None:
        with self._step() as append:
            self._send(append)

    def close(self) -> None:
        """Also flushes during an exception. A forked child leaves the inherited buffer to its parent."""
        if self._process != os.getpid():
            self._handle = None
            return
        with self._lock.held():
            try:
                if not self.closed:
                    self._send(self._usable_handle().append)
            finally:
                self._handle = None

    def __del__(self) -> None:
        if hasattr(self, "_process"):  # Ctrl-C can interrupt `__init__`.
            self._warn_of_failure(self.close)

    def _stop_buffering(self) -> bool:
        """The process is ending. Returns whether the file is open."""
        with self._lock.held():
            self._buffers = False
            if not self.closed:
                self._warn_of_failure(lambda: self._send(self._usable_handle().append))
            return not self.closed

    def _warn_of_failure(self, action: Callable[[], None]) -> None:
        try:
            action()
        except OSError as error:
            warnings.warn(f"dfs could not append to an unclosed file: {error}", RuntimeWarning, stacklevel=2)

    def _send(self, append: Callable[[bytes], int]) -> None:
        if not self._pending:
            return
        try:
            if self._compression:
                append(_compressed(self._pending, self._compression))
            else:
                self._position = append(bytes(self._pending)) + len(self._pending)
            self._pending.clear()
        except BaseException as error:
            # The append may have taken effect, so the file accepts neither a repetition nor later data.
            self._failure = getattr(error, "errno", None) or errno.EIO, repr(error)
            raise

    @contextmanager
    def _step(self) -> Iterator[Callable[[bytes], int]]:
        if self._process != os.getpid():
            raise _paths.error(errno.EBADF, self.path, "the file was opened for writing by the parent process")
        with self._lock.held():
            yield self._usable_handle().append

    def _usable_handle(self) -> _native.AppendHandle:
        if self._handle is None:
            raise ValueError("I/O operation on closed file")
        if self._failure:
            number, cause = self._failure
            # The end of a `with` block must not turn Ctrl-C into an `OSError`.
            if (handled := sys.exception()) and repr(handled) == cause:
                raise handled
            raise _paths.error(number, self.path, f"an earlier append failed; open the file again: {cause}")
        return self._handle


class _Memory(io.BytesIO):
    def close(self) -> None:
        """Does nothing, because some compressors close their target."""


def _compressed(data: bytearray, compression: str) -> bytes:
    target = _Memory()
    with compr[compression](target, mode="w") as stream:
        stream.write(data)
    return target.getvalue()
