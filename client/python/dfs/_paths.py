"""Paths as text. `dfs://WORD` and `..` stay in a path, because only the cluster can tell whether they are ambiguous."""

import errno
import os

StrPath = str | os.PathLike[str]


def normalize(path: StrPath) -> str:
    prefix, names = _split(path)
    return f"{prefix}/{'/'.join(names)}"


def parent(path: StrPath) -> str:
    prefix, names = _split(path)
    return f"{prefix}/{'/'.join(names[:-1])}"


def child(directory: str, name: str) -> str:
    return f"{directory.rstrip('/')}/{name}"


def encode(path: StrPath) -> bytes:
    return os.fsencode(normalize(path))


def wants_directory(path: StrPath) -> bool:
    return os.fspath(path).endswith(("/", "/.", "/.."))


def require_entry(path: StrPath) -> None:
    """Refuses to remove or move a path that does not end in the name of an entry."""
    if not _split(path)[1] or os.fspath(path).rstrip("/").endswith(("/.", "/..")):
        raise error(errno.EINVAL, path, "refusing to remove or move `/`, `.` or `..`")


def error(number: int, path: StrPath, message: str | None = None) -> OSError:
    return OSError(number, message or os.strerror(number), os.fspath(path))


def _split(path: StrPath) -> tuple[str, list[str]]:
    text, word = os.fsdecode(path), ""
    if text.startswith("dfs://"):
        word, _, text = text.removeprefix("dfs://").partition("/")
    elif not (text := text.removeprefix("dfs:")).startswith("/"):
        raise error(errno.EINVAL, path, "a path in the cluster starts with `/` or `dfs:///`")
    return word and f"dfs://{word}", [name for name in text.split("/") if name not in ("", ".")]
