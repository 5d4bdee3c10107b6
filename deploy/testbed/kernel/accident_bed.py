"""The bed of the part `accidents`: it causes accidents, waits for their end, and collects a mount's loss report."""

import contextlib
import errno
import os
import signal
import time

import calls
from agent import ROOT
from bed import Bed
from verdict import expect, require, wait_until

LOSSES_ATTRIBUTE = "system.dfs.losses"
# No session expires sooner after the start of an outage, so the test need not ask the leader before that.
EARLIEST_EXPIRY_S = 10


class AccidentBed(Bed):
    def __init__(self, site, name, dice):
        super().__init__(site, name, dice)
        self.cluster = site.cluster
        self._outage_start = None

    def check_duration(self, what, start, end):
        """Calls wait for leases here, so only the agents' deadline limits them."""

    def note(self, text):
        self.trace.append(f"{time.monotonic():.3f} {text}")

    def cut_off(self, mount):
        self.cluster.cut_off(mount)
        self._outage_start = time.monotonic()
        self.note(f"cut m{mount + 1} off")

    def stop_mount(self, mount):
        self.cluster.signal_mount(mount, signal.SIGSTOP)
        self._outage_start = time.monotonic()
        self.note(f"stop m{mount + 1}")

    def wait_for_expiry(self, mount):
        time.sleep(max(0, self._outage_start + EARLIEST_EXPIRY_S - time.monotonic()))
        wait_until(f"the session of m{mount + 1} has expired", lambda: not self.cluster.sessions(mount), pause_s=1)
        self.note(f"the session of m{mount + 1} has expired")

    def end_outage(self, mount):
        self.note(f"end the outage of m{mount + 1}")
        self.cluster.reconnect()
        self.cluster.signal_mount(mount, signal.SIGCONT)

    def kill_worker(self, mount):
        self.note(f"kill the worker of m{mount + 1}")
        self.cluster.kill_worker(mount)

    def kill_mount(self, mount):
        self.note(f"kill m{mount + 1}")
        self.cluster.kill_mount(mount)

    def mount_again(self, mount):
        self.note(f"mount m{mount + 1} again")
        self.cluster.mount_again()

    def wait_until_writable(self, mount):
        """A mount refuses changes until it has learned that a lost `flock` lock was closed."""
        agent = self.agent(mount)
        wait_until(f"m{mount + 1} accepts changes again", lambda: agent.call(_can_change, f"probe{mount}"))

    def has_reported_loss(self, mount, code=errno.EIO):
        """Waits until the mount has stored what it can. If it reports a loss, it must do so in every way."""
        agent, root = self.agent(mount, ROOT), str(self.site.mounts[mount])
        has_failed, summary = not agent.call(_can_sync, root, code), agent.getxattr(root, LOSSES_ATTRIBUTE)
        self.note(f"the losses of m{mount + 1}: {summary.decode() or 'none'}")
        expect(f"whether `sync` fails while {LOSSES_ATTRIBUTE} is {summary!r}", has_failed, bool(summary))
        if summary:
            require(agent.call(_can_sync, root, code), "`sync` has failed twice for one loss")
            wait_until("`dfs status` warns of the loss", lambda: self.cluster.warns_of_losses(mount), pause_s=0.5)
        return bool(summary)

    def wait_until_kept(self, mount, text):
        """Waits until a file in one of the mount's recovery folders contains the text."""

        def is_kept():
            for file in self.cluster.recovery_directory(mount).rglob("*"):
                with contextlib.suppress(FileNotFoundError, IsADirectoryError):
                    if text in file.read_bytes():
                        return True
            return False

        wait_until(f"the recovery folder has {text!r}", is_kept)

    def clear_losses(self, mount):
        agent, root = self.agent(mount, ROOT), str(self.site.mounts[mount])
        self.cluster.run("clients", "--clear-losses")
        wait_until(f"m{mount + 1} has forgotten its losses", lambda: not agent.getxattr(root, LOSSES_ATTRIBUTE))


def _can_sync(path, code):
    fd = calls.open_file(path, "r")
    try:
        return _succeeds(os.fsync, fd, code=code)
    finally:
        os.close(fd)


def _can_change(path):
    return _succeeds(calls.write_file, path, b"")


def _succeeds(function, *arguments, code=errno.EIO):
    try:
        function(*arguments)
    except OSError as error:
        if error.errno != code:
            raise
        return False
    return True
