"""Local files that `get` writes. They appear complete or not at all."""

import errno
import os
import secrets
import shutil
import stat
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO

from ._paths import StrPath, error
from ._sides import ACCESS_ACL, Local, Permissions, local_acl, set_local_mode


@contextmanager
def download(local: Local, path: StrPath, source: Permissions) -> Iterator[BinaryIO]:
    """Yields a file whose content `path` gets if the block succeeds. A device or a pipe gets the data at once."""
    if os.fspath(path).endswith("/"):
        raise error(errno.EISDIR, path)
    kind = local.kind(path, follow=True)
    if kind not in (None, "file"):
        with open(path, "wb") as stream:
            yield stream
        return
    if kind == "file":
        # The caller learns of a refusal before the transfer.
        os.close(os.open(path, os.O_WRONLY))
    elif os.path.islink(path):
        raise error(errno.ENOENT, path, "the target of the symbolic link does not exist")
    local.make_parents(path)
    real = os.path.realpath(path)
    temporary = os.path.join(os.path.dirname(real), f".dfs-get-{secrets.token_hex(8)}")
    try:
        with _create(temporary, path, may_be_elsewhere=kind == "file") as file:
            yield file
            file.flush()
            if not os.path.exists(path):
                set_local_mode(file.fileno(), local.mode_of_copy(source, temporary))
                os.rename(temporary, real)
            elif not (os.path.exists(temporary) and _replace(local, file.fileno(), temporary, real)):
                file.seek(0)
                with open(os.open(path, os.O_WRONLY), "wb") as target:
                    shutil.copyfileobj(file, target)
                    target.truncate()
    finally:
        with suppress(OSError):
            os.unlink(temporary)


def _create(temporary: str, path: StrPath, may_be_elsewhere: bool) -> BinaryIO:
    try:
        return open(os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600), "w+b")
    except OSError as failure:
        if may_be_elsewhere and failure.errno in (errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOENT):
            return tempfile.TemporaryFile()
        raise error(failure.errno or errno.EIO, path) from None


def _replace(local: Local, new: int, temporary: str, path: str) -> bool:
    """Renames the file over `path`, unless that would change more than the content. Returns whether it has."""
    try:
        old = os.stat(path)
        # An empty file has nothing to lose, and the caller may hold it open, as with `NamedTemporaryFile`.
        if old.st_size == 0 or old.st_nlink != 1:
            return False
        os.chown(new, old.st_uid, old.st_gid)
        for name in _attribute_names(path):
            if local.survives_replacement(name):
                os.setxattr(new, name, os.getxattr(path, name))
        if acl := local_acl(path, ACCESS_ACL):
            os.setxattr(new, ACCESS_ACL, acl)
        elif local_acl(new, ACCESS_ACL):
            os.removexattr(new, ACCESS_ACL)
        os.chmod(new, stat.S_IMODE(old.st_mode) & 0o777)
        os.rename(temporary, path)
    except OSError as failure:
        if failure.errno in (errno.ENOSPC, errno.EDQUOT, errno.EIO):
            raise
        return False
    return True


def _attribute_names(path: str) -> list[str]:
    try:
        return os.listxattr(path)
    except OSError as failure:
        if failure.errno in (errno.ENOTSUP, errno.ENOSYS):
            return []
        raise
