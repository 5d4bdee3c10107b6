"""The sources and targets of copies and moves, in the cases where fsspec would omit or confuse files."""

import errno
import os
from collections.abc import Iterable
from glob import has_magic
from pathlib import PurePosixPath
from typing import Any

from fsspec import AbstractFileSystem
from fsspec.utils import other_paths

from ._paths import error, wants_directory
from ._sides import Operands


def refuse_collisions(pairs: list[tuple[str, str]], is_one_namespace: bool) -> None:
    """The pairs are copied or moved in this order."""
    written: set[str] = set()
    for source, target in pairs:
        if target in written:
            raise error(errno.EINVAL, target, "several sources would go to the same path")
        if is_one_namespace and source in written:
            raise error(errno.EINVAL, source, "an earlier source would replace this source")
        written.add(target)


def refuse_nested(sources: Iterable[str]) -> None:
    """The sources are moved in this order."""
    moved: set[PurePosixPath] = set()
    for source in map(PurePosixPath, sources):
        if not moved.isdisjoint(source.parents):
            raise error(errno.EINVAL, source, "an earlier source contains this source")
        moved.add(source)


def of_copy(
    origin: AbstractFileSystem,
    source: Any,
    destination: AbstractFileSystem,
    target: Any,
    recursive: bool,
    maxdepth: int | None,
) -> tuple[Any, Any]:
    """The operands to give to fsspec, which takes two lists literally."""
    source, target = (os.fspath(one) if isinstance(one, str | os.PathLike) else list(one) for one in (source, target))
    if isinstance(source, str):
        if not (isinstance(target, str) and has_magic(source) and origin.lexists(source)):
            return source, target
        goes_inside = (wants_directory(target) or destination.isdir(target)) and not wants_directory(source)
        source = _expand(origin, source, recursive, maxdepth)
        target = other_paths(source, destination._strip_protocol(target), exists=goes_inside)
    elif isinstance(target, str):
        source = sorted({path for one in source for path in _expand(origin, os.fspath(one), recursive, maxdepth)})
        target = other_paths(source, destination._strip_protocol(target), flatten=True)
    if len(source) != len(target):
        raise ValueError(f"the lists of sources and targets differ in length: {len(source)} and {len(target)}")
    pairs = zip(map(origin._strip_protocol, source), map(destination._strip_protocol, target), strict=True)
    refuse_collisions(list(pairs), origin is destination)
    return source, target


def describe(origin: AbstractFileSystem, source: Any, target: Any, recursive: bool, maxdepth: int | None) -> Operands:
    """Takes the operands as the user gave them. A list must not be an iterator."""
    sources = [os.fspath(one) for one in ([source] if isinstance(source, str | os.PathLike) else source)]
    if not isinstance(source, str | os.PathLike) and not isinstance(target, str | os.PathLike):
        # Two lists name every entry, so a link is a directory only if they name entries below it.
        above = (parent for one in sources for parent in _parents(origin._strip_protocol(one)))
        return Operands(frozenset(above), has_pattern=False)
    patterns = {one for one in sources if has_magic(one) and not origin.lexists(one)}
    named = [one for one in sources if one not in patterns]
    if recursive:
        named += [match for pattern in patterns for match in origin.glob(pattern, maxdepth=maxdepth)]
    return Operands(frozenset(map(origin._strip_protocol, named)), bool(patterns))


def _parents(path: str) -> Iterable[str]:
    while path := path.rpartition("/")[0]:
        yield path


def _expand(origin: AbstractFileSystem, path: str, recursive: bool, maxdepth: int | None) -> list[str]:
    is_literal = not has_magic(path) or origin.lexists(path)
    return list(origin.expand_path([path], recursive, maxdepth, assume_literal=is_literal))
