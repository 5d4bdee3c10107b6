"""Lists the entries of a copy, and overlaps them if their order cannot change the result."""

import os
import threading
from collections.abc import Callable, Hashable, Sequence
from functools import cache, partial
from typing import Any

from fsspec import AbstractFileSystem
from fsspec.callbacks import Callback

from . import _threads
from ._sides import Side


class Plan:
    """Takes the place of `fs` in fsspec's `copy`, `put` or `get`, and records each source with its target."""

    def __init__(self, fs: AbstractFileSystem) -> None:
        self._fs = fs
        self.pairs: list[tuple[str, str]] = []

    def __getattr__(self, name: str) -> Any:
        return getattr(self._fs, name)

    def cp_file(self, source: str, target: str, **_: object) -> None:
        self.pairs.append((source, target))

    put_file = get_file = cp_file


def run[T](
    fs: AbstractFileSystem,
    write: Callable[[T, str], object],
    pairs: Sequence[tuple[T, str]],
    destination: Side,
    sources: Sequence[str] = (),
) -> None:
    """Calls `write` for each pair. `sources` are the paths that it reads in `destination`."""
    # A transaction publishes its files in the order in which they were opened.
    if len(pairs) > 1 and not fs._intrans and _are_independent(destination, sources, [pair[1] for pair in pairs]):
        _threads.by_depth(lambda pair: write(*pair), pairs, lambda pair: destination.normalize(pair[1]).count("/"))
    else:
        for pair in pairs:
            write(*pair)


def _are_independent(side: Side, sources: Sequence[str], targets: Sequence[str]) -> bool:
    """Whether each target differs from all other paths, also through links."""
    found: dict[str, Hashable] = {}

    @cache
    def identity(path: str) -> Hashable:
        parent = side.parent(path)
        return side.inode(path) or (parent != path and identity(parent), os.path.basename(path))

    try:
        _threads.each(lambda path: found.setdefault(path, identity(path)), [*targets, *sources])
    except TimeoutError:
        raise
    except OSError:
        # The copy reports the error when it reaches that path.
        return False
    written = {found[target] for target in targets}
    return len(written) == len(targets) and written.isdisjoint(found[source] for source in sources)


def with_progress(copy: Callable[..., None], callback: Callback, count: int) -> Callable[[str, str], None]:
    """Reports to `callback` as fsspec does, from one thread at a time."""
    callback.set_size(count)
    lock = threading.RLock()

    def copy_one(source: str, target: str) -> None:
        with lock:
            callback.relative_update()
            branch = callback.branched(source, target)
        with _Locked(branch, lock) as child:
            copy(source, target, callback=_Locked(child, lock))

    return copy_one


class _Locked:
    """Calls the methods of a callback under a lock."""

    def __init__(self, callback: Callback, lock: threading.RLock) -> None:
        self._callback, self._lock = callback, lock

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._callback, name)
        return partial(self._call, value) if callable(value) else value

    def __enter__(self) -> Any:
        return self._call(self._callback.__enter__)

    def __exit__(self, *exception: object) -> None:
        self._call(self._callback.__exit__, *exception)

    def _call(self, method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        with self._lock:
            return method(*args, **kwargs)
