"""Files that are open for writing. They appear complete or not at all."""

import errno
import io
import os
import sys
import warnings
from collections.abc import Buffer, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from . import _native, _paths, _threads
from ._lock import FileLock

# The client uploads in pieces of this size.
_PIECE_BYTES = 1 << 20

# These end a generator or a loop, and report no failure.
_CONTROL_FLOW = (GeneratorExit, StopIteration, StopAsyncIteration)


class Writer(io.BufferedIOBase):
    """A file without a name, which `close` publishes. After any failure it can no longer be published."""

    mode = "wb"

    def __init__(self, handle: _native.WriteHandle, path: str, autocommit: bool) -> None:
        self.path, self.autocommit = path, autocommit
        self._sink = _Sink(handle)
        self._stream: Any = self._sink
        self._position = 0
        self._is_closed = self._ignores_close = False
        self._failure: tuple[int, str] | None = None
        self._process, self._lock = os.getpid(), FileLock()
        self._handled_at_open = sys.exception()

    @property
    def closed(self) -> bool:
        return self._is_closed

    def writable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._position

    def write(self, data: Buffer, /) -> int:
        if self._is_closed:
            raise ValueError("I/O operation on closed file")
        with self._step(), memoryview(data) as view:
            self._stream.write(view.cast("B") if view.c_contiguous and view.nbytes else view.tobytes())
            self._position += view.nbytes
            return view.nbytes

    def flush(self) -> None:
        """Does nothing, because no reader sees the data before `close`."""

    def close(self) -> None:
        """Publishes the file, or in a transaction stores its data.

        `fsspec.open`, pandas and other wrappers also call this when their block has failed. If a failure is being
        handled that arose after the file was opened, this discards the file and raises that exception again.
        """
        handled = sys.exception()
        if self._ignores_close:
            self._ignores_close = False
        elif handled is None or not self._is_failure(handled):
            self.__exit__(None)
        elif self._failure or not self._is_closed:
            self._failure = self._failure or (errno.ECANCELED, repr(handled))
            if not self._is_closed:
                handled.add_note(f"dfs discarded {self.path!r}, which was closed during this exception")
            self._abandon(handled)
            raise handled

    def commit(self) -> None:
        """Publishes and closes the file, also in an exception handler. Does nothing after `discard`."""
        self._finish(publish=True)

    def discard(self) -> None:
        """Closes the file without publishing it."""
        self._is_closed = True
        self._release()

    def __exit__(self, kind: type[BaseException] | None, raised: BaseException | None = None, *_: object) -> None:
        if kind is not None and (not issubclass(kind, _CONTROL_FLOW) or self._is_failure(raised)):
            self._abandon(raised)
        elif self._failure or not self._is_closed:
            self._finish(self.autocommit)

    def __del__(self) -> None:
        if not hasattr(self, "_process"):  # Ctrl-C has interrupted `__init__`.
            return
        is_lost = self._sink.handle is not None and self._process == os.getpid()
        self.discard()
        if is_lost:
            warnings.warn(f"dfs discarded {self.path!r}, which was never closed", RuntimeWarning, stacklevel=2)

    def _dealloc_warn(self, _wrapper: object) -> None:
        """The wrappers of `io` call this when they are garbage-collected, and then call `close`."""
        self._ignores_close = True

    def _is_failure(self, raised: BaseException | None) -> bool:
        """Control flow counts only if a failure or the end of the process has caused it."""
        while raised is not None and raised is not self._handled_at_open:
            if not isinstance(raised, _CONTROL_FLOW) or sys.is_finalizing():
                return True
            raised = raised.__context__
        return False

    def _abandon(self, raised: BaseException | None) -> None:
        """Warns if Python prints no traceback for the exception, as for `SystemExit` or a cancelled task."""
        is_lost = self._sink.handle is not None and self._process == os.getpid()
        self.discard()
        is_silent = isinstance(raised, _CONTROL_FLOW) or not isinstance(raised, Exception | KeyboardInterrupt)
        if is_lost and is_silent:
            warnings.warn(f"dfs discarded {self.path!r}, which {raised!r} interrupted", RuntimeWarning, stacklevel=3)

    def _compress(self, codec: Callable[..., Any]) -> None:
        with self._step():
            self._stream = codec(self._sink, mode="w")

    def _copy_from(self, source: _native.ReadHandle) -> None:
        with self._step():
            self._sink.drain().copy_from(source)

    def _finish(self, publish: bool) -> None:
        self._lock.refuse_reentry()
        self._is_closed = True
        with self._step():
            if self._sink.handle is None:
                return
            self._stream.close()
            if publish:
                self._sink.drain().publish()
                self._release()
            else:
                self._sink.drain().flush()

    @contextmanager
    def _step(self) -> Iterator[None]:
        if self._process != os.getpid():
            raise _paths.error(errno.EBADF, self.path, "the file was opened for writing by the parent process")
        with self._lock.held():
            if self._failure:
                number, cause = self._failure
                raise _paths.error(number, self.path, f"the file was discarded after an earlier failure: {cause}")
            try:
                _threads.check_interrupted()
                yield
            except BaseException as error:
                self._failure = getattr(error, "errno", None) or errno.EIO, repr(error)
                self._release()
                raise

    def _release(self) -> None:
        self._sink.handle = self._handled_at_open = None
        self._sink.pending = bytearray()
        # A compressor tries to write its trailer.
        with suppress(Exception):
            self._stream.close()


class TextWriter(io.TextIOWrapper):
    """A `Writer` in text mode."""

    def __init__(self, writer: Writer, encoding: str | None, errors: str | None, newline: str | None) -> None:
        self._writer = writer
        # `close` goes directly to the writer, so no text may be pending here.
        super().__init__(writer, encoding, errors, newline, write_through=True)  # type: ignore[arg-type]

    def close(self) -> None:
        """As `Writer.close`."""
        self._writer.close()

    def commit(self) -> None:
        """As `Writer.commit`."""
        self._writer.commit()

    def discard(self) -> None:
        """As `Writer.discard`."""
        self._writer.discard()

    def __exit__(self, kind: type[BaseException] | None, raised: BaseException | None = None, *_: object) -> None:
        self._writer.__exit__(kind, raised)

    def __del__(self) -> None:
        """Does not call `close`, which would publish the file."""


class Deferred:
    """A writer as a member of a transaction."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self.discard = writer.discard

    def commit(self) -> None:
        if not self._writer.closed:
            raise _paths.error(errno.ECANCELED, self._writer.path, "the file was not closed within its transaction")
        self._writer.commit()


class _Sink(io.RawIOBase):
    """Collects small writes and splits large ones. A compressor writes into it."""

    def __init__(self, handle: _native.WriteHandle) -> None:
        self.handle: _native.WriteHandle | None = handle
        self.pending = bytearray()
        self._offset = 0

    def writable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._offset + len(self.pending)

    def write(self, data: Buffer, /) -> int:
        rest = view = memoryview(data)
        while len(rest) >= (space := _PIECE_BYTES - len(self.pending)):
            self.pending += rest[:space]
            rest = rest[space:]
            self.drain()
        self.pending += rest
        return len(view)

    def drain(self) -> _native.WriteHandle:
        """Passes the pending data to the client."""
        # A local variable would let a traceback keep the file, and its share of a quota.
        if self.handle is None:
            raise ValueError("I/O operation on closed file")
        if self.pending:
            self.handle.write(self._offset, bytes(self.pending))
            self._offset += len(self.pending)
            self.pending.clear()
        return self.handle

    def close(self) -> None:
        """Does nothing, because only some compressors call it."""
