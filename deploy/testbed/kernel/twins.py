"""Makes each call on a mount and on a local file system, and compares the outcomes."""

import errno
import stat
import time
from typing import NamedTuple

from agent import User
from calls import Stat
from clients import Local
from verdict import Failure, brief, expect, require

# The test sets only times before this one, so a later time is that of a write.
SET_TIMES_END_NS = 1_500_000_000 * 10**9
_CLOCK_REALTIME_COARSE = 5


class Process(NamedTuple):
    mount: int
    user: User


class Refusal(NamedTuple):
    error: str


class Twins:
    def __init__(self, bed):
        self.bed = bed
        self.reference = Local(bed.local)
        self._pairs = {}
        # By inode on the mounts: the local and the mounts' mtime at the last `stat` on any mount.
        self._mtimes = {}

    def call(self, process, name, *arguments):
        """Returns the local outcome: a value or a `Refusal`."""
        mounted, local = self._pair(process)
        what = _described(mounted.name, name, arguments)
        wanted = _outcome(local, name, arguments)
        self.bed.trace.append(what + (f" -> {_shown(wanted)}" if isinstance(wanted, int | Refusal) else ""))
        self._compare(what, _outcome(mounted, name, arguments), wanted)
        return wanted

    def request(self, client, name, *arguments):
        """The same for the command line or a gateway, whose request must succeed."""
        what = _described(client, name, arguments)
        self.bed.trace.append(what)
        start = time.monotonic()
        found = getattr(self.bed.clients[client], name)(*arguments)
        self.bed.check_duration(what, start, time.monotonic())
        expect(what, found, getattr(self.reference, name)(*arguments))

    def local_stat(self, process, fd):
        """Looks at the local file only, so that the mount learns nothing from it."""
        return self._pair(process)[1].stat(fd)

    def _pair(self, process):
        if process not in self._pairs:
            self._pairs[process] = self.bed.agent(*process), self.bed.local_agent(process.user)
        return self._pairs[process]

    def _compare(self, what, found, wanted):
        if isinstance(found, Stat) and isinstance(wanted, Stat):
            self._compare_stat(what, found, wanted)
        elif isinstance(found, dict) and isinstance(wanted, dict):
            expect(what, sorted(found), sorted(wanted))
            for name in sorted(wanted):
                self._compare_stat(f"{what}: {name}", found[name], wanted[name])
        else:
            expect(what, found, wanted)

    def _compare_stat(self, what, found, wanted):
        expect(f"{what}: mode", oct(found.mode), oct(wanted.mode))
        for field in ("uid", "gid", "nlink"):
            expect(f"{what}: {field}", getattr(found, field), getattr(wanted, field))
        if not stat.S_ISDIR(wanted.mode):
            expect(f"{what}: size", found.size, wanted.size)
        local_before, before = self._mtimes.get(found.inode, (None, 0))
        if wanted.mtime_ns < SET_TIMES_END_NS:
            expect(f"{what}: the mtime that was set", found.mtime_ns, wanted.mtime_ns)
        elif not stat.S_ISREG(wanted.mode):
            return
        elif wanted.mtime_ns == local_before:
            expect(f"{what}: the mtime of a file without a write since the last stat", found.mtime_ns, before)
        elif found.mtime_ns <= max(before, SET_TIMES_END_NS):
            raise Failure(f"{what}: a write did not advance the mtime from {before}: it is {found.mtime_ns}")
        require(found.mtime_ns <= time.time_ns(), f"{what}: the mtime {found.mtime_ns} is in the future")
        self._mtimes[found.inode] = wanted.mtime_ns, found.mtime_ns
        # The next write must get another local mtime, also on a kernel whose file times advance in ticks.
        while time.clock_gettime_ns(_CLOCK_REALTIME_COARSE) <= wanted.mtime_ns:
            time.sleep(0.001)


def _outcome(agent, name, arguments):
    try:
        return getattr(agent, name)(*arguments)
    except OSError as error:
        return Refusal(errno.errorcode[error.errno])


def _described(actor, name, arguments):
    shown = [_shown(argument) for argument in arguments]
    if name in ("chmod", "mkdir"):
        shown[-1] = oct(arguments[-1])
    return f"{actor}: {name}({', '.join(shown)})"


def _shown(value):
    if isinstance(value, bytes):
        return f"<{len(value)} bytes>"
    return value.error if isinstance(value, Refusal) else brief(value)
