"""Agents: processes that make file calls as one user in one directory.

The main process opens no file on a mount, so a hung call or a SIGBUS cannot keep it from stopping the cluster.
"""

import ctypes
import functools
import multiprocessing
import multiprocessing.connection
import os
import signal
import time
import traceback
from typing import NamedTuple

import calls
from verdict import SLOWDOWN, Failure

# Twice a mount's operation deadline.
CALL_DEADLINE_S = 60 * SLOWDOWN
_PR_SET_PDEATHSIG = 1
_CHANNEL_FD = 3


class User(NamedTuple):
    uid: int
    gid: int
    groups: tuple


SHARED_GROUP = 3000
ROOT = User(0, 0, ())
FIRST = User(2001, 3001, (SHARED_GROUP,))
SECOND = User(2002, 3002, (SHARED_GROUP,))


class Agent:
    """`agent.NAME(...)` runs the function NAME of `calls`, or else of `os`, in the agent's process."""

    def __init__(self, name, directory, user, check_duration):
        self.name = name
        self._check_duration = check_duration
        self._channel, theirs = multiprocessing.Pipe()
        self._pid = os.fork()
        if self._pid == 0:
            try:
                _serve(theirs.fileno(), user)
            finally:
                os._exit(1)
        theirs.close()
        self.chdir(str(directory))

    def __getattr__(self, name):
        return functools.partial(self.call, getattr(calls, name, None) or getattr(os, name))

    def call(self, function, *arguments):
        start = time.monotonic()
        self.submit(function.__name__, function, *arguments)
        try:
            return self.result()
        finally:
            self._check_duration(f"{self.name}: {function.__name__}", start, time.monotonic())

    def create_many(self, directory, count):
        """Makes a mount forget the files that it has closed before. Each `close` waits for disks, and has its own deadline."""
        self.mkdir(directory)
        for number in range(count):
            self.submit("write_file", calls.write_file, f"{directory}/{number}", b"x")
            self.result()

    def submit(self, name, function, *arguments):
        """Starts a function, whose outcome `result` returns or raises."""
        self._function = name
        self._channel.send((function, arguments))

    def has_result(self, timeout_s):
        return self._channel.poll(timeout_s)

    def result(self):
        if not self.has_result(CALL_DEADLINE_S):
            raise Failure(f"{self.name}: {self._function} has not returned after {CALL_DEADLINE_S} s")
        try:
            value, error = self._channel.recv()
        except EOFError:
            code = os.waitstatus_to_exitcode(os.waitpid(self._pid, 0)[1])
            self._pid = None
            cause = signal.Signals(-code).name if code < 0 else f"exit code {code}"
            raise Failure(f"{self.name}: {self._function} ended the process with {cause}") from None
        if error:
            raise error
        return value

    def stop(self):
        """Kills the process. One that is blocked in the kernel ends at the latest when its mount does."""
        self._channel.close()
        if self._pid:
            os.kill(self._pid, signal.SIGKILL)

    def wait_until_stopped(self, deadline):
        while self._pid and os.waitpid(self._pid, os.WNOHANG)[0] == 0 and time.monotonic() < deadline:
            time.sleep(0.002)


def _serve(fd, user):
    # All agents start with the same descriptors, so the same calls return the same numbers.
    os.dup2(fd, _CHANNEL_FD)
    os.closerange(_CHANNEL_FD + 1, os.sysconf("SC_OPEN_MAX"))
    channel = multiprocessing.connection.Connection(_CHANNEL_FD)
    os.setgroups(user.groups)
    os.setgid(user.gid)
    os.setuid(user.uid)
    os.umask(0)
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    while True:
        function, arguments = channel.recv()
        try:
            channel.send((function(*arguments), None))
        except (OSError, Failure) as error:
            channel.send((None, error))
        except Exception:
            traceback.print_exc()
            raise
