"""The cluster and the local file system as the two sides of a copy, and what a copy does with directories and links."""

import errno
import os
import stat
from collections.abc import Hashable
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from . import _paths, _process
from ._namespace import Namespace
from ._paths import StrPath, encode, error

ACCESS_ACL = "system.posix_acl_access"
_DEFAULT_ACL = "system.posix_acl_default"
# The owner needs these permissions to fill a directory.
_FILL = 0o700


class Permissions(NamedTuple):
    uid: int
    gid: int
    mode: int
    acl: bytes | None


@dataclass(frozen=True)
class Operands:
    """What `copy`, `put` and `get` know about the files that they pass on one by one."""

    # The sources that are followed if they are symbolic links. The others were found inside a tree.
    followed: frozenset[str]
    has_pattern: bool


class Cluster:
    def __init__(self, fs: Namespace) -> None:
        self._fs = fs
        self.normalize, self.parent = _paths.normalize, _paths.parent

    def kind(self, path: StrPath, follow: bool) -> str | None:
        """fsspec's `type`, or None if the path does not exist."""
        return self._fs._stat(path, follow).get("type")

    def inode(self, path: StrPath) -> Hashable:
        """Identifies what the path leads to. None if that does not exist."""
        return self._fs._stat(path).get("ino")

    def permissions(self, path: StrPath) -> Permissions:
        return Permissions(*self._fs._client().permissions(encode(path)))

    def read_link(self, path: StrPath) -> bytes:
        return self._fs._client().readlink(encode(path))

    def make_link(self, path: StrPath, text: bytes) -> None:
        self._fs._client().symlink(encode(path), text)

    def remove(self, path: StrPath, is_directory: bool) -> None:
        (self._fs._client().rmdir if is_directory else self._fs._client().unlink)(encode(path))

    def make_parents(self, path: StrPath) -> None:
        self._fs.makedirs(self.parent(path), exist_ok=True)

    def mode_of_copy(self, source: Permissions, path: StrPath) -> int:
        directory = encode(self.parent(path))
        with suppress(FileNotFoundError):
            return self._fs._client().mode_of_copy(source, directory)
        self.make_parents(path)
        return self._fs._client().mode_of_copy(source, directory)

    def make_directory(self, path: StrPath, source: Permissions) -> None:
        self._fs.makedirs(path, exist_ok=True, mode=self.mode_of_copy(source, path) | _FILL)


class Local:
    def __init__(self, fs: Namespace) -> None:
        self._fs = fs

    def normalize(self, path: StrPath) -> str:
        return os.path.abspath(path)

    def parent(self, path: StrPath) -> str:
        return os.path.dirname(os.fspath(path).rstrip("/") or "/") or "."

    def kind(self, path: StrPath, follow: bool) -> str | None:
        """As `Cluster.kind`."""
        try:
            kind = stat.S_IFMT(os.stat(path, follow_symlinks=follow).st_mode)
        except FileNotFoundError, NotADirectoryError:
            return None
        return {stat.S_IFREG: "file", stat.S_IFDIR: "directory", stat.S_IFLNK: "link"}.get(kind, "other")

    def inode(self, path: StrPath) -> Hashable:
        """As `Cluster.inode`."""
        try:
            found = os.stat(path)
        except FileNotFoundError, NotADirectoryError:
            return None
        return found.st_dev, found.st_ino

    def permissions(self, path: StrPath) -> Permissions:
        found = os.stat(path)
        return Permissions(found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode), local_acl(path, ACCESS_ACL))

    def read_link(self, path: StrPath) -> bytes:
        return os.readlink(os.fsencode(path))

    def make_link(self, path: StrPath, text: bytes) -> None:
        os.symlink(text, os.fsencode(path))

    def remove(self, path: StrPath, is_directory: bool) -> None:
        (os.rmdir if is_directory else os.unlink)(path)

    def make_parents(self, path: StrPath) -> None:
        os.makedirs(self.parent(path), exist_ok=True)

    def mode_of_copy(self, source: Permissions, path: StrPath) -> int:
        """The mode for the private entry that has just been created at `path`."""
        default = local_acl(self.parent(path), _DEFAULT_ACL)
        return self._fs._client().local_mode(source, os.stat(path).st_gid, _process.umask(), default)

    def survives_replacement(self, attribute: str) -> bool:
        return self._fs._client().survives_replacement(os.fsencode(attribute))

    def make_directory(self, path: StrPath, source: Permissions) -> None:
        self.make_parents(path)
        try:
            os.mkdir(path, _FILL)
        except FileExistsError:
            if not os.path.isdir(path):
                raise
        else:
            set_local_mode(path, stat.S_IMODE(os.stat(path).st_mode) | self.mode_of_copy(source, path))


Side = Cluster | Local


def local_acl(path: StrPath | int, name: str) -> bytes | None:
    try:
        return os.getxattr(path, name)
    except OSError as failure:
        if failure.errno in (errno.ENODATA, errno.ENOTSUP, errno.ENOSYS):
            return None
        raise


def set_local_mode(path: StrPath | int, mode: int) -> None:
    """File systems such as FAT have one mode for all files, and refuse to change it."""
    try:
        os.chmod(path, mode)
    except OSError as failure:
        if failure.errno not in (errno.EPERM, errno.ENOTSUP, errno.ENOSYS):
            raise


def prepare(
    origin: Side, source: StrPath, destination: Side, target: StrPath, operands: Operands | None, replaces: bool = True
) -> Permissions | None:
    """Copies a directory or a link. For anything else, returns the permissions of the file that the caller copies."""
    is_in_tree = operands is not None and origin.normalize(source) not in operands.followed
    kind = origin.kind(source, follow=not is_in_tree)
    if operands and operands.has_pattern:
        _copy_parents(origin, source, destination, target)
    if kind == "link" and not _leads_to_file(origin, source):
        _copy_link(origin.read_link(source), destination, target, replaces)
        return None
    permissions = origin.permissions(source)
    if kind != "directory":
        return permissions
    # An earlier copy may have created the link, which could lead anywhere.
    if is_in_tree and destination.kind(target, follow=False) == "link":
        raise error(errno.ENOTDIR, target, "refusing to copy a directory into a symbolic link")
    destination.make_directory(target, permissions)
    return None


def _leads_to_file(origin: Side, link: StrPath) -> bool:
    try:
        return origin.kind(link, follow=True) == "file"
    except OSError as failure:
        if failure.errno in (errno.EACCES, errno.ELOOP, errno.ENAMETOOLONG):
            return False
        raise


def _copy_parents(origin: Side, source: StrPath, destination: Side, target: StrPath) -> None:
    """Creates the missing directories between a pattern's destination and a match, as copies of those above the match."""
    source, target = origin.parent(origin.normalize(source)), destination.parent(target)
    if destination.kind(target, follow=True) is None:
        if os.path.basename(source) == os.path.basename(target):
            _copy_parents(origin, source, destination, target)
        destination.make_directory(target, origin.permissions(source))


def _copy_link(text: bytes, destination: Side, target: StrPath, replaces: bool) -> None:
    there = destination.kind(target, follow=False)
    if there == "link" and destination.read_link(target) == text:
        return
    if there is None:
        destination.make_parents(target)
    elif replaces:
        destination.remove(target, is_directory=there == "directory")
    destination.make_link(target, text)
