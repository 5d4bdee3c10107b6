"""The file calls that an agent makes. Paths are relative to the agent's working directory."""

import contextlib
import ctypes
import errno
import fcntl
import mmap
import os
import struct
import time
from typing import NamedTuple

PAGE = 4096
# Every mapping has this length, whatever the file's size, as a database's mapping does.
MAPPING_BYTES = 1 << 20
KEEP_SIZE, PUNCH_HOLE, ZERO_RANGE = 0x01, 0x02, 0x10
NOREPLACE, EXCHANGE = 1, 2
ACCESS_ACL, DEFAULT_ACL = "system.posix_acl_access", "system.posix_acl_default"
OPEN_FLAGS = {
    "r": os.O_RDONLY,
    "w": os.O_WRONLY,
    "+": os.O_RDWR,
    "a": os.O_WRONLY | os.O_APPEND,
    "c": os.O_CREAT,
    "x": os.O_CREAT | os.O_EXCL,
    "t": os.O_TRUNC,
}
_AT_FDCWD, _MS_SYNC = -100, 4

# Python's own `mmap` refuses a mapping beyond the end of the file, and calls `fstat` and `dup`.
# Some builds of Python lack `os.copy_file_range` and `os.memfd_create`.
_libc = ctypes.CDLL(None, use_errno=True)
_libc.mmap.restype = ctypes.c_ssize_t
_libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_int64]
_libc.msync.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int]
_libc.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
_libc.fallocate.argtypes = [ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64]
_mappings = {}


class Stat(NamedTuple):
    mode: int
    uid: int
    gid: int
    nlink: int
    size: int
    mtime_ns: int
    inode: int


def _checked(result):
    if result == -1:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result


def _converted(found):
    return Stat(
        found.st_mode, found.st_uid, found.st_gid, found.st_nlink, found.st_size, found.st_mtime_ns, found.st_ino
    )


def open_file(path, flags, mode=0o666):
    """`flags` is a string of the letters in `OPEN_FLAGS`."""
    return os.open(path, sum(OPEN_FLAGS[letter] for letter in flags), mode)


def close(fd):
    if fd in _mappings:
        _checked(_libc.munmap(_mappings.pop(fd), MAPPING_BYTES))
    os.close(fd)


def stat(target):
    """`stat` for a path, and `fstat` for a descriptor."""
    return _converted(os.stat(target))


def lstat(path):
    return _converted(os.lstat(path))


def lstat_unportable(path):
    found = os.lstat(path)
    return found.st_ino, found.st_mtime_ns, found.st_ctime_ns, found.st_blocks


def list_long(path):
    """What `ls -l` does."""
    with os.scandir(path) as entries:
        return {entry.name: _converted(entry.stat(follow_symlinks=False)) for entry in entries}


def read_all(fd):
    """Reads to the end without asking for the size."""
    data = b""
    while piece := os.pread(fd, 1 << 17, len(data)):
        data += piece
    return data


def read_file(path):
    fd = open_file(path, "r")
    try:
        return read_all(fd)
    finally:
        os.close(fd)


def write_file(path, data, sync=False):
    fd = open_file(path, "wct")
    try:
        if os.write(fd, data) != len(data):
            raise OSError(errno.EIO, "short write")
        if sync:
            os.fsync(fd)
    finally:
        os.close(fd)


def set_mtime(target, time_ns):
    os.utime(target, ns=(time_ns, time_ns))


def rename(source, target, flags=0):
    _checked(_libc.renameat2(_AT_FDCWD, source.encode(), _AT_FDCWD, target.encode(), flags))


def rename_after_moves(source, target, flags):
    """After another mount has moved a directory, SEMANTICS.md allows `ESTALE` until another call looks the names up."""
    try:
        rename(source, target, flags)
    except OSError as error:
        if error.errno != errno.ESTALE:
            raise
        for path in (source, target):
            with contextlib.suppress(FileNotFoundError):
                os.lstat(path)
        rename(source, target, flags)


def fallocate(fd, mode, offset, length):
    _checked(_libc.fallocate(fd, mode, offset, length))


def copy_range(source, target, source_offset, target_offset, length):
    """Repeats `copy_file_range` until it returns 0, and returns the total."""
    done = 0
    while done < length:
        start, end = (ctypes.byref(ctypes.c_int64(offset + done)) for offset in (source_offset, target_offset))
        count = _checked(_libc.copy_file_range(source, start, target, end, ctypes.c_size_t(length - done), 0))
        if count == 0:
            break
        done += count
    return done


def send_all(fd):
    """The bytes that `sendfile` delivers."""
    sink, done = _checked(_libc.memfd_create(b"sink", 0)), 0
    try:
        while count := os.sendfile(sink, fd, done, MAPPING_BYTES):
            done += count
        return read_all(sink)
    finally:
        os.close(sink)


def splice_all(fd):
    """The bytes that `splice` delivers."""
    (out, into), data = os.pipe(), b""
    try:
        while count := os.splice(fd, into, 4 * PAGE, offset_src=len(data)):
            data += os.read(out, count)
        return data
    finally:
        os.close(out)
        os.close(into)


def map_file(fd):
    """Gives the descriptor a shared mapping, which lasts until `close`."""
    if fd not in _mappings:
        is_writable = fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDONLY
        protection = mmap.PROT_READ | (mmap.PROT_WRITE if is_writable else 0)
        _mappings[fd] = _checked(_libc.mmap(None, MAPPING_BYTES, protection, mmap.MAP_SHARED, fd, 0))


def load(fd, offset, length):
    map_file(fd)
    return ctypes.string_at(_mappings[fd] + offset, length)


def store(fd, data, offset):
    map_file(fd)
    ctypes.memmove(_mappings[fd] + offset, data, len(data))


def msync(fd):
    _checked(_libc.msync(_mappings[fd], MAPPING_BYTES, _MS_SYNC))


def lock(fd, family, kind, start=0, length=0, wait=False):
    """`family` is "flock", "posix" or "ofd", and `kind` is "shared", "exclusive" or "unlock"."""
    if family == "flock":
        operation = {"shared": fcntl.LOCK_SH, "exclusive": fcntl.LOCK_EX, "unlock": fcntl.LOCK_UN}[kind]
        fcntl.flock(fd, operation | (0 if wait else fcntl.LOCK_NB))
        return
    commands = {"posix": (fcntl.F_SETLK, fcntl.F_SETLKW), "ofd": (fcntl.F_OFD_SETLK, fcntl.F_OFD_SETLKW)}
    fcntl.fcntl(fd, commands[family][wait], _lock_request(kind, start, length))


def increment(path: str, count: int) -> None:
    """Raises the number in a file `count` times, and opens, locks and closes the file each time."""
    for _ in range(count):
        fd = open_file(path, "+")
        lock(fd, "flock", "exclusive", wait=True)
        os.pwrite(fd, b"%08d" % (int(os.pread(fd, 8, 0)) + 1), 0)
        lock(fd, "flock", "unlock")
        os.close(fd)


def is_locked(fd, kind, start, length):
    """Whether `F_GETLK` reports a conflict."""
    reply = fcntl.fcntl(fd, fcntl.F_GETLK, _lock_request(kind, start, length))
    return struct.unpack_from("h", reply)[0] != fcntl.F_UNLCK


def _lock_request(kind, start, length):
    kinds = {"shared": fcntl.F_RDLCK, "exclusive": fcntl.F_WRLCK, "unlock": fcntl.F_UNLCK}
    return struct.pack("hhqqi4x", kinds[kind], os.SEEK_SET, start, length, 0)


def set_acl(path, name, uid, permissions, others):
    """Gives the owner all permissions, `uid` these `permissions`, and the group and all other users `others`."""
    no_id = 0xFFFFFFFF
    owner, user, group, mask, other = 0x01, 0x02, 0x04, 0x10, 0x20
    entries = [
        (owner, 7, no_id),
        (user, permissions, uid),
        (group, others, no_id),
        (mask, 7, no_id),
        (other, others, no_id),
    ]
    os.setxattr(path, name, struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries))


def reset_permissions(path, uid, gid):
    """Removes the attributes that a replacement can inherit, and sets the owner and the mode 666."""
    for name in {ACCESS_ACL, "user.note"}.intersection(os.listxattr(path)):
        os.removexattr(path, name)
    os.chown(path, uid, gid)
    os.chmod(path, 0o666)


def occupy_processor(seconds):
    """Spins, with real-time priority where that is allowed."""
    with contextlib.suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        pass
