"""The file system class, and its methods that read, write and copy data."""

import errno
import io
import os
from collections.abc import Buffer, Callable, Iterable
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any, Literal, TypeVar, overload

from fsspec import AbstractFileSystem
from fsspec.callbacks import DEFAULT_CALLBACK, Callback
from fsspec.compression import compr
from fsspec.core import get_compression
from fsspec.implementations.local import LocalFileSystem

from . import _operands, _paths, _process, _sides, _threads, _transfers
from ._appender import COMPRESSIONS, Appender
from ._download import download
from ._mapper import Mapper
from ._namespace import Namespace, Paths
from ._paths import StrPath, encode, error, normalize
from ._reader import Reader
from ._sides import Cluster, Local, Operands
from ._transaction import Transactions
from ._transfers import Plan
from ._writer import Deferred, TextWriter, Writer

Offsets = Iterable[int | None] | int | None
_Handle = TypeVar("_Handle")

# The leader opens so many files for one request.
_BATCH_FILES = 64
_TIMEOUT_MAX_S = 86_400
# Libraries pass these to any file system. This one is synchronous, caches no listings and always creates parents.
_COMMON_OPTIONS = frozenset(
    ("asynchronous", "loop", "batch_size", "use_listings_cache", "listings_expiry_time", "max_paths", "auto_mkdir")
)


class _ClusterVariable:
    """Makes `DFS_CLUSTER` part of the key by which fsspec caches instances."""

    def __get__(self, *_: object) -> str | None:
        return os.environ.get("DFS_CLUSTER")


class DfsFileSystem(Namespace, Transactions):
    """The fsspec file system for `dfs://`. It can be shared by threads, inherited by `fork`, and pickled.

    `cluster` is the cluster file or its directory; by default it is found as the `dfs` command finds it. `timeout` is
    the number of seconds for which a request is retried while nodes are unreachable. With `asynchronous`, only `glob`
    expands patterns. fsspec's other common options have no effect.
    """

    protocol = "dfs"
    _cluster_variable = _ClusterVariable()
    _extra_tokenize_attributes = ("_cluster_variable",)

    def __init__(self, cluster: StrPath | None = None, timeout: float = 30, **options: object) -> None:
        if unknown := options.keys() - _COMMON_OPTIONS:
            raise TypeError(f"dfs has no option {min(unknown)!r}; its options are 'cluster' and 'timeout'")
        if not 0 < timeout <= _TIMEOUT_MAX_S:
            raise ValueError(f"timeout must be more than 0 and at most {_TIMEOUT_MAX_S} seconds, not {timeout}")
        super().__init__(use_listings_cache=False)
        self.cluster, self.timeout = _process.find_cluster(cluster), timeout
        # zarr passes this option, and gives `rm` its keys without escaping them.
        self._expands_patterns = not options.get("asynchronous")
        # Reports a bad cluster file now. It does not contact the cluster.
        self._client()

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self) if self._expands_patterns else partial(type(self), asynchronous=True), (
            self.cluster,
            self.timeout,
        )

    @overload
    def open(self, path: StrPath, mode: Literal["rb"] = "rb") -> Reader: ...
    @overload
    def open(self, path: StrPath, mode: Literal["wb", "xb"], **kwargs: Any) -> Writer: ...
    @overload
    def open(self, path: StrPath, mode: Literal["w", "wt", "x", "xt"], **kwargs: Any) -> TextWriter: ...
    @overload
    def open(self, path: StrPath, mode: Literal["ab"], **kwargs: Any) -> Appender: ...
    @overload
    def open(self, path: StrPath, mode: str = "rb", *args: Any, **kwargs: Any) -> Any: ...

    def open(self, path: StrPath, mode: str = "rb", *args: Any, **kwargs: Any) -> Any:
        """Opens a file with the mode `r`, `w`, `x` or `a`. fsspec's options for blocks and caches have no effect."""
        kwargs.update(zip(("block_size", "cache_options", "compression"), args, strict=False))
        if mode in ("r", "rt", "rb"):
            return super().open(path, mode, **kwargs)
        compression = get_compression(os.fspath(path), kwargs.get("compression"))
        text = kwargs.get("encoding"), kwargs.get("errors"), kwargs.get("newline")
        if mode in ("a", "at", "ab"):
            appender: Any = self._append(path, kwargs.get("autocommit"), compression)
            return appender if "b" in mode else io.TextIOWrapper(appender, *text, write_through=True)
        writer = self._create(path, mode, autocommit=kwargs.get("autocommit"))
        try:
            if compression:
                writer._compress(compr[compression])
            if "b" in mode:
                return writer
            return TextWriter(writer, *text)
        except BaseException:
            writer.discard()
            raise

    def _open(self, path: str, mode: str = "rb", autocommit: bool = True, **kwargs: Any) -> Reader | Writer | Appender:
        if mode == "ab":
            return self._append(path, autocommit, None)
        return Reader(self._client, path) if mode == "rb" else self._create(path, mode, autocommit=autocommit)

    def _create(self, path: StrPath, how: str, autocommit: bool | None = None, *, mode: int = 0o666) -> Writer:
        if how not in ("w", "wt", "wb", "x", "xt", "xb"):
            raise io.UnsupportedOperation(
                f"dfs cannot update a file, so the mode must be r, w, x or a, and not {how!r}"
            )
        create = partial(self._client().create, encode(path), mode, _process.umask(), "x" in how)
        autocommit = not self._intrans if autocommit is None else autocommit
        writer = Writer(self._with_parents(path, create), normalize(path), autocommit)
        if self._intrans and not writer.autocommit:
            self.transaction.files.append(Deferred(writer))
            self.transaction.paths.add(writer.path)
        return writer

    def _append(self, path: StrPath, autocommit: bool | None, compression: str | None) -> Appender:
        if self._intrans and normalize(path) in self.transaction.paths:
            raise error(errno.EBUSY, path, "the transaction has not published the new content of this file yet")
        if self._intrans if autocommit is None else not autocommit:
            raise error(errno.EBUSY, path, "a transaction cannot defer an append; pass autocommit=True to append now")
        if compression and compression not in COMPRESSIONS:
            raise io.UnsupportedOperation(f"cannot append to a file with the compression {compression!r}")
        handle = self._with_parents(path, partial(self._client().append, encode(path), _process.umask()))
        return Appender(handle, normalize(path), compression)

    def _with_parents(self, path: StrPath, create: Callable[[], _Handle]) -> _Handle:
        if _paths.wants_directory(path):
            raise error(errno.EISDIR, path)
        with suppress(FileNotFoundError):
            return create()
        self.makedirs(_paths.parent(path), exist_ok=True)
        return create()

    def cat_file(self, path: StrPath, start: int | None = None, end: int | None = None, **kwargs: Any) -> bytes:
        return self._client().open(encode(path), None).read(start or 0, end)

    def cat(self, path: Paths, recursive: bool = False, on_error: str = "raise", **kwargs: Any) -> Any:
        """The content of one file, or a dictionary for a list, a pattern or a tree."""
        paths, start, end = self.expand_path(path, recursive), kwargs.get("start"), kwargs.get("end")
        if isinstance(path, str | os.PathLike) and paths == [normalize(path)]:
            return self.cat_file(path, start, end)
        contents = {}
        for one, content in zip(paths, self.cat_ranges(paths, start, end), strict=True):
            if recursive and isinstance(content, IsADirectoryError):
                continue
            if isinstance(content, bytes) or on_error == "return":
                contents[one] = content
            elif on_error != "omit":
                raise content
        return contents

    def cat_ranges(
        self,
        paths: list[str],
        starts: Offsets,
        ends: Offsets,
        max_gap: int | None = None,
        on_error: str = "return",
        **kwargs: Any,
    ) -> list[Any]:
        """Reads one range for each path, in batches. A timeout is always raised, since each batch would repeat it."""
        starts, ends = (some if isinstance(some, Iterable) else [some] * len(paths) for some in (starts, ends))
        keys = [encode(path) for path in paths]
        ranges: dict[bytes, list[tuple[int | None, int | None]]] = {}
        for key, start, end in zip(keys, starts, ends, strict=True):
            ranges.setdefault(key, []).append((start, end))
        requests, results = list(ranges.items()), {}
        for first in range(0, len(requests), _BATCH_FILES):
            batch = requests[first : first + _BATCH_FILES]
            for (key, wanted), result in zip(batch, self._client().read_all(batch), strict=True):
                if isinstance(result, OSError) and (on_error != "return" or isinstance(result, TimeoutError)):
                    raise result
                results[key] = iter([result] * len(wanted) if isinstance(result, OSError) else result)
        return [next(results[key]) for key in keys]

    def pipe(self, path: str | dict[str, Buffer], value: Buffer | None = None, **kwargs: Any) -> None:
        if isinstance(path, dict):
            pairs = [(data, normalize(one)) for one, data in path.items()]
            _transfers.run(self, lambda data, one: self.pipe_file(one, data, **kwargs), pairs, Cluster(self))
        else:
            super().pipe(path, value, **kwargs)

    def pipe_file(self, path: StrPath, value: Buffer, mode: str = "overwrite", **kwargs: Any) -> None:
        with self.open(path, _write_mode(mode), **kwargs) as writer:
            writer.write(value)

    def get_mapper(self, root: str = "/", *args: Any, **kwargs: Any) -> Mapper:
        return Mapper(root, self, *args, **kwargs)

    def copy(
        self,
        path1: Paths,
        path2: Paths,
        recursive: bool = False,
        maxdepth: int | None = None,
        on_error: str | None = None,
        **kwargs: Any,
    ) -> None:
        operands, known = _of_copy(self, path1, self, path2, recursive, maxdepth)
        AbstractFileSystem.copy(plan := Plan(self), *operands, recursive, maxdepth, **kwargs)
        skips_missing = recursive if on_error is None else on_error != "raise"

        def copy(source: str, target: str) -> None:
            with suppress(FileNotFoundError) if skips_missing else nullcontext():
                self.cp_file(source, target, _known=known, **kwargs)

        _transfers.run(self, copy, plan.pairs, Cluster(self), [source for source, _ in plan.pairs])

    def put(
        self,
        lpath: Paths,
        rpath: Paths,
        recursive: bool = False,
        callback: Callback = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **kwargs: Any,
    ) -> None:
        operands, known = _of_copy(LocalFileSystem(), lpath, self, rpath, recursive, maxdepth)
        AbstractFileSystem.put(plan := Plan(self), *operands, recursive, maxdepth=maxdepth, **kwargs)
        put = _transfers.with_progress(partial(self.put_file, _known=known, **kwargs), callback, len(plan.pairs))
        _transfers.run(self, put, plan.pairs, Cluster(self))

    def get(
        self,
        rpath: Paths,
        lpath: Paths,
        recursive: bool = False,
        callback: Callback = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **kwargs: Any,
    ) -> None:
        operands, known = _of_copy(self, rpath, LocalFileSystem(), lpath, recursive, maxdepth)
        AbstractFileSystem.get(plan := Plan(self), *operands, recursive, maxdepth=maxdepth, **kwargs)
        get = _transfers.with_progress(partial(self.get_file, _known=known, **kwargs), callback, len(plan.pairs))
        _transfers.run(self, get, plan.pairs, Local(self))

    def cp_file(self, path1: StrPath, path2: StrPath, **kwargs: Any) -> None:
        """The copy shares the data of the source."""
        if self._intrans and normalize(path1) in self.transaction.paths:
            raise error(errno.EBUSY, path1, "the transaction has not published the new content of this source yet")
        cluster = Cluster(self)
        if source := _sides.prepare(cluster, path1, cluster, path2, kwargs.get("_known")):
            with self._create(path2, "wb", mode=cluster.mode_of_copy(source, path2)) as writer:
                writer._copy_from(self._client().open(encode(path1), None))

    def put_file(
        self,
        lpath: StrPath,
        rpath: StrPath,
        callback: Callback = DEFAULT_CALLBACK,
        mode: str = "overwrite",
        **kwargs: Any,
    ) -> None:
        cluster, how = Cluster(self), _write_mode(mode)
        permissions = _sides.prepare(Local(self), lpath, cluster, rpath, kwargs.get("_known"), replaces=how == "wb")
        if not permissions:
            return
        with (
            open(lpath, "rb") as source,
            self._create(rpath, how, mode=cluster.mode_of_copy(permissions, rpath)) as writer,
        ):
            callback.set_size(size := os.fstat(source.fileno()).st_size)
            while data := source.read(self.blocksize):
                callback.relative_update(writer.write(data))
            if writer.tell() < size:
                raise error(errno.ESTALE, lpath, "the source was truncated during the copy")

    def get_file(
        self,
        rpath: StrPath,
        lpath: Any = None,
        callback: Callback = DEFAULT_CALLBACK,
        outfile: Any = None,
        **kwargs: Any,
    ) -> None:
        known = kwargs.pop("_known", None)
        if outfile is not None or not isinstance(lpath, str | os.PathLike):
            super().get_file(rpath, lpath, callback, outfile, **kwargs)
            return
        local = Local(self)
        if not (permissions := _sides.prepare(Cluster(self), rpath, local, lpath, known)):
            return
        with self.open(rpath, "rb", **kwargs) as source, download(local, lpath, permissions) as target:
            # A decompressor has no size.
            callback.set_size(size := getattr(source, "size", None))
            while data := source.read(self.blocksize):
                _threads.check_interrupted()
                callback.relative_update(target.write(data))
            _threads.check_interrupted()
            if size and source.tell() < size:
                raise error(errno.ESTALE, rpath, "the source was truncated during the copy")


def _of_copy(
    origin: AbstractFileSystem,
    source: Paths,
    destination: AbstractFileSystem,
    target: Paths,
    recursive: bool,
    maxdepth: int | None,
) -> tuple[tuple[Any, Any], Operands]:
    """The operands to give to fsspec, and what the copy of each file needs to know about them."""
    source = source if isinstance(source, str | os.PathLike) else list(source)
    operands = _operands.of_copy(origin, source, destination, target, recursive, maxdepth)
    return operands, _operands.describe(origin, source, target, recursive, maxdepth)


def _write_mode(mode: str) -> str:
    if mode not in ("create", "overwrite"):
        raise ValueError(f"mode must be 'create' or 'overwrite', not {mode!r}")
    return "xb" if mode == "create" else "wb"
