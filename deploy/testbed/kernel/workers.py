"""The loops that agents run at the same time. Each runs until a given time, and returns its calls."""

import os
import random
import struct
import time

import calls
from history import Call
from verdict import expect

FILE = "file"
RECORD_BYTES = 50
REGISTER_BYTES = 8
ENTRY_BYTES = 1024
# Longer than the leader keeps a replaced file that no mount has open.
GRACE_S = 1.5


class Loop:
    """Paces a worker and records its calls."""

    def __init__(self, mount, number, until, pause_s):
        self.mount, self.number, self.until, self.pause_s = mount, number, until, pause_s
        self.dice = random.Random(number)
        self.calls = []

    def __iter__(self):
        count = 0
        while count == 0 or time.monotonic() < self.until:
            count += 1
            yield count
            time.sleep(self.dice.uniform(0, 2 * self.pause_s))

    def record(self, name, offset, function, *arguments, value=None):
        start = time.monotonic()
        result = function(*arguments)
        self.calls.append(Call(name, self.mount, start, time.monotonic(), offset, result if value is None else value))
        return result

    def run(self, worker, *arguments):
        worker(self, *arguments)
        return self.calls


def _record_of(loop, count):
    return f"{loop.number:06x} {count:06} ".encode().ljust(RECORD_BYTES - 1, b"x") + b"\n"


def write_registers(loop, offsets, sync_share):
    fd = calls.open_file(FILE, "+")
    for count in loop:
        offset, value = loop.dice.choice(offsets), struct.pack(">II", loop.number, count)
        expect("pwrite", loop.record("write", offset, os.pwrite, fd, value, offset, value=value), len(value))
        if loop.dice.random() < sync_share:
            loop.record("fsync", 0, os.fsync, fd)
    calls.close(fd)


def read_registers(loop, offsets, reopen_share):
    fd = calls.open_file(FILE, "r")
    for _ in loop:
        offset = loop.dice.choice(offsets)
        loop.record("read", offset, os.pread, fd, REGISTER_BYTES, offset)
        if loop.dice.random() < reopen_share:
            loop.record("close", 0, calls.close, fd)
            fd = loop.record("open", 0, calls.open_file, FILE, "r")
    calls.close(fd)


def replace_file(loop):
    for count in loop:
        new, value = f"new{loop.number}", struct.pack(">II", loop.number, count)
        calls.write_file(new, value)
        loop.record("write", 0, os.rename, new, FILE, value=value)


def poll_file(loop):
    for _ in loop:
        loop.record("read", 0, calls.read_file, FILE)


def keep_replaced_files(loop):
    """Reads each version only at the end, when most have had no name for longer than their grace period."""
    opened = [(time.monotonic(), calls.open_file(FILE, "r"), time.monotonic()) for _ in loop]
    time.sleep(GRACE_S)
    for start, fd, end in opened:
        loop.calls.append(Call("read", loop.mount, start, end, 0, os.pread(fd, REGISTER_BYTES, 0)))
        calls.close(fd)


def claim_jobs(loop, jobs):
    def claim(job):
        try:
            os.rename(f"todo/{job}", f"done/{job}-{loop.number}")
        except FileNotFoundError:
            return ""
        return f"{job}-{loop.number}"

    for job, _ in zip(range(jobs), loop, strict=False):
        loop.record("claim", job, claim, job)


def store_and_call(loop, offset, size, names):
    """Dirties a mapped page, and then makes a call that leaves the file's bytes as they are."""
    fd = calls.open_file(FILE, "+")
    followers = {
        "ftruncate": lambda: os.ftruncate(fd, size),
        "truncate": lambda: os.truncate(FILE, size),
        "fallocate": lambda: calls.fallocate(fd, 0, 0, size),
        "futimens": lambda: os.utime(fd),
        "fchmod": lambda: os.chmod(fd, 0o666),
        "msync": lambda: calls.msync(fd),
    }
    for count in loop:
        value, name = struct.pack(">II", loop.number, count), loop.dice.choice(names)
        loop.record("store", offset, calls.store, fd, value, offset, value=value)
        loop.record(name, 0, followers[name])
    loop.record("msync", 0, calls.msync, fd)
    calls.close(fd)


def resize(loop, least):
    """Shortens and extends the file beyond `least`."""
    fd = calls.open_file(FILE, "+")
    for _ in loop:
        offset = least + loop.dice.randrange(2 * calls.PAGE)
        if loop.dice.random() < 0.5:
            loop.record("ftruncate", offset, os.ftruncate, fd, offset)
        else:
            # Python repeats a write that the mount refuses because of another mount's truncation.
            loop.record("extend", offset, os.pwrite, fd, b"end", offset)
    calls.close(fd)


def write_records(loop, counter_path):
    """Writes each record at the next free position. The size of a local file counts the positions for all writers."""
    fd, counter = calls.open_file(FILE, "+"), calls.open_file(counter_path, "ac")
    for count in loop:
        os.write(counter, b".")
        offset, value = (os.lseek(counter, 0, os.SEEK_CUR) - 1) * RECORD_BYTES, _record_of(loop, count)
        expect("pwrite", loop.record("write", offset, os.pwrite, fd, value, offset, value=value), len(value))
    calls.close(fd)


def append_records(loop, reopen_share):
    fd = calls.open_file(FILE, "a")
    for count in loop:
        value = _record_of(loop, count)
        expect("write", loop.record("write", 0, os.write, fd, value, value=value), len(value))
        if loop.dice.random() < reopen_share:
            loop.record("close", 0, calls.close, fd)
            fd = loop.record("open", 0, calls.open_file, FILE, "a")
    calls.close(fd)


def read_end(loop, length):
    fd, end = calls.open_file(FILE, "r"), 0
    for _ in loop:
        offset = max(0, end // RECORD_BYTES - 8) * RECORD_BYTES
        end = offset + len(loop.record("read", offset, os.pread, fd, length, offset))
    calls.close(fd)


def watch_size(loop, how):
    fd = calls.open_file(FILE, "r") if how in ("fstat", "lseek") else None
    size = {
        "fstat": lambda: os.stat(fd).st_size,
        "lseek": lambda: os.lseek(fd, 0, os.SEEK_END),
        "stat": lambda: os.stat(FILE).st_size,
        "listing": lambda: calls.list_long(".")[FILE].size,
    }[how]
    for _ in loop:
        loop.record("size", 0, size)


def count_under_lock(loop, family, is_mapped):
    """Increments the counter at offset 0, and adds an entry for it at the end of the file."""
    fd = calls.open_file(FILE, "+")

    def read(offset):
        return calls.load(fd, offset, 8) if is_mapped else os.pread(fd, 8, offset)

    for _ in loop:
        loop.record("lock", 0, calls.lock, fd, family, "exclusive", 0, 0, True)
        count = int.from_bytes(loop.record("read", 0, read, 0), "big")
        entry = loop.record("entry", entry_offset(count), read, entry_offset(count))
        expect(f"m{loop.mount + 1}: the entry of count {count}", entry, count.to_bytes(8, "big"))
        value = (count + 1).to_bytes(8, "big")
        loop.record("extend", entry_offset(count + 1), os.pwrite, fd, value, entry_offset(count + 1))
        if is_mapped:
            loop.record("store", 0, calls.store, fd, value, 0)
            loop.record("msync", 0, calls.msync, fd)
        else:
            loop.record("write", 0, os.pwrite, fd, value, 0)
        loop.record("unlock", 0, calls.lock, fd, family, "unlock")
    calls.close(fd)


def entry_offset(count):
    """The entries wrap around at the end of the mapping."""
    return ENTRY_BYTES * (1 + count % (calls.MAPPING_BYTES // ENTRY_BYTES - 1))
