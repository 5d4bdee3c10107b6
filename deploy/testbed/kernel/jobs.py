"""The jobs of the part `accidents`. Agents run them in a directory that `prepare` has filled, and record each call."""

import contextlib
import errno
import os
import stat
import subprocess
import time

import calls
from records import Entry, Job, Step, content_of

INSPECTED_TOKENS = 4


class Recorder:
    """Runs one job. `previous` is the record of the agent's job before it, and `gate` can hold it before a call."""

    def __init__(self, token, mount, local, previous=None, gate=None):
        self.token, self.mount, self.local, self.previous, self._gate = token, mount, local, previous, gate
        self.job, self._descriptors = None, set()

    def run(self, function, *arguments):
        self.job = Job(self.token, function.__name__, self.mount)
        with contextlib.suppress(OSError):
            function(self, *arguments)
        # The lock's descriptor is the oldest, and goes last.
        for fd in sorted(self._descriptors, reverse=True):
            with contextlib.suppress(OSError):
                self.close("abandon", fd)
        return self.job

    def call(self, name, function, *arguments):
        if self._gate:
            self._gate.before_call(name)
        start = time.monotonic()
        try:
            result = function(*arguments)
        except OSError as error:
            self.job.steps.append(Step(name, start, time.monotonic(), error.errno))
            raise
        self.job.steps.append(Step(name, start, time.monotonic(), 0))
        return result

    def open(self, name, path, flags, mode=0o666):
        fd = self.call(name, calls.open_file, path, flags, mode)
        self._descriptors.add(fd)
        return fd

    def close(self, name, fd):
        self._descriptors.remove(fd)
        self.call(name, os.close, fd)

    def write(self, fd, data):
        self.call("write", _write_all, fd, data)

    def create(self, path, data):
        fd = self.open("create", path, "wc")
        self.write(fd, data)
        self.close("close", fd)


def _write_all(fd, data):
    while data:
        data = data[os.write(fd, data) :]


def run_program(*command):
    """Any failure of the program counts as `EIO`."""
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise OSError(errno.EIO, f"{command[0]} ended with {done.returncode}: {done.stderr.strip()}")


def prepare():
    for name in ("lock", "shared"):
        calls.write_file(name, b"", True)


def take_write_errors():
    """A mount reports lost data to the next descriptor of the file, which should not be that of a later job."""
    fd = calls.open_file("shared", "+")
    with contextlib.suppress(OSError):
        os.fsync(fd)
    os.close(fd)


def read_entries(names=None):
    """Reads these names in their order, or else the whole directory."""
    entries = {}
    for name in os.listdir() if names is None else names:
        with contextlib.suppress(FileNotFoundError):
            content = calls.read_file(name) if stat.S_ISREG(os.lstat(name).st_mode) else None
            entries[name] = Entry(stat.S_IMODE(os.lstat(name).st_mode), content)
    return entries


def _count_numbered():
    return sum(name.startswith("number-") for name in os.listdir())


def take_number(run, family, means, release):
    """Counts the numbered names under a lock, and adds the next one."""
    lock = run.open("open", "lock", "+")
    run.call("lock", calls.lock, lock, family, "exclusive", 0, 0, True)
    run.job.seen = run.call("list", _count_numbered)
    name = f"number-{run.job.seen}.{run.token}"
    if means == "file":
        run.create(name, content_of(run.token))
    elif means == "rename":
        run.create(f"{run.token}.new", content_of(run.token))
        run.call("publish", os.rename, f"{run.token}.new", name)
    else:
        run.call("publish", os.symlink, run.token, name)
    if release == "unlock":
        run.call("unlock", calls.lock, lock, family, "unlock")
    # The kernel releases an `flock` lock only after `close` has returned.
    run.close("unlock" if (family, release) == ("posix", "close") else "release", lock)


def increment(run, family, release):
    """Rewrites a file under its own lock. The counter is a list of tokens, so it shows whose increment is missing."""
    fd = run.open("open", "shared", "+")
    run.call("lock", calls.lock, fd, family, "exclusive", 0, 0, True)
    run.job.seen = run.call("read", calls.read_all, fd)
    run.write(fd, run.job.seen + run.token.encode())
    if release == "unlock":
        run.call("unlock", calls.lock, fd, family, "unlock")
    run.close("close", fd)


CLAIM_MEANS = ("open", "mkdir", "link", "symlink", "mknod", "rename")


def claim(run, means):
    """Tries to create the next numbered name exclusively, without a lock."""
    if means == "rename":
        run.call("prepare", os.mknod, f"{run.token}.new")
    # A listing before every attempt would make the job too slow to get the directory's delegation.
    has_won = run.previous and run.previous.has_done("claim")
    run.job.seen = run.previous.seen + 1 if has_won else run.call("list", _count_numbered)
    name = f"number-{run.job.seen}"
    if means == "open":
        run.close("close", run.open("claim", name, "wx"))
        return
    function, *arguments = {
        "mkdir": (os.mkdir, name),
        "link": (os.link, "shared", name),
        "symlink": (os.symlink, run.token, name),
        "mknod": (os.mknod, name),
        "rename": (calls.rename, f"{run.token}.new", name, calls.NOREPLACE),
    }[means]
    run.call("claim", function, *arguments)


def publish(run, means):
    """Writes and closes a file, and then marks it as complete."""
    data = f"{run.token}.data"
    run.create(data, content_of(run.token))
    if means == "file":
        run.close("close-marker", run.open("publish", f"{run.token}.done", "wc"))
    elif means == "symlink":
        run.call("publish", os.symlink, data, f"{run.token}.done")
    else:
        run.call("publish", os.rename, data, f"{run.token}.ready")


def move_in(run):
    source = run.local / run.token
    source.write_bytes(content_of(run.token))
    run.call("mv", run_program, "mv", source, f"{run.token}.data")


def append(run):
    fd = run.open("open", "shared", "a")
    run.write(fd, run.token.encode())
    run.close("close", fd)


def edit(run):
    """Adds its token as `sed -i` would."""
    old = run.call("read", calls.read_file, "shared")
    run.create(f"{run.token}.new", old + run.token.encode())
    run.call("publish", os.rename, f"{run.token}.new", "shared")


def protect(run, age):
    """Makes a file private, and then writes a secret into it. An "old" file has been closed before."""
    name = f"{run.token}.secret"
    fd = run.open("create", name, "wc", 0o644)
    if age == "old":
        run.close("close-empty", fd)
        fd = run.open("open", name, "a")
    run.call("chmod", os.chmod, name, 0o600)
    run.write(fd, content_of(run.token))
    run.close("close", fd)


def change_names(run):
    """Closes no file, so nothing makes the mount store these changes at once."""
    run.call("symlink", os.symlink, "first", f"{run.token}.link")
    run.call("mkdir", os.mkdir, f"{run.token}.first", 0o755)
    run.call("chmod", os.chmod, f"{run.token}.first", 0o700)
    run.call("rename", os.rename, f"{run.token}.first", f"{run.token}.second")
    run.call("unlink", os.unlink, f"{run.token}.link")


def inspect(run):
    """Reads the files of the latest jobs, each marker before its data."""
    tokens = sorted({name.partition(".")[0] for name in run.call("list", os.listdir) if "." in name})
    suffixes = ("done", "ready", "data", "secret")
    names = [f"{token}.{suffix}" for token in tokens[-INSPECTED_TOKENS:] for suffix in suffixes]
    run.job.seen = run.call("read", read_entries, names)
