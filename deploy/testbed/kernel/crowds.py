"""Directed cases for directories and locks that several mounts keep using."""

import errno
import itertools
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import calls
from agent import FIRST, ROOT, SECOND
from verdict import IS_GUEST, expect, expect_error, require

ROUNDS = 2 if IS_GUEST else 4
# More look-ups than a mount needs before its kernel may cache the name of a directory.
WALKS = 40


def keep_changing(mount, stop_path):
    for count in itertools.count():
        if os.path.exists(stop_path):
            return
        start = time.monotonic()
        calls.write_file(f"busy/{mount}-{count}", b"")
        os.unlink(f"busy/{mount}-{count}")
        if IS_GUEST:
            # Without pauses, these processes would leave no processor time for the calls that the case checks.
            time.sleep(4 * (time.monotonic() - start))


def walk(agent, path):
    for _ in range(WALKS):
        agent.read_file(path)


def in_a_crowd(check):
    """Calls `check` repeatedly with an administrator on one mount and a user on another, while all mounts change `busy`."""

    def case(bed):
        top = bed.agent(0, ROOT)
        for directory in ("busy", "busy/sub"):
            top.mkdir(directory, 0o777)
        top.write_file("busy/sub/file", b"content")
        changers, stop = [bed.agent(mount, ROOT) for mount in bed.mounts], bed.local / "stop"
        for mount, changer in enumerate(changers):
            changer.submit("keep_changing", keep_changing, mount, str(stop))
        try:
            for number in range(ROUNDS):
                first, second = bed.dice.sample(bed.mounts, 2)
                administrator, user = bed.agent(first, ROOT), bed.agent(second, FIRST)
                walk(user, "busy/sub/file")
                check(administrator, user, number)
        finally:
            stop.touch()
        for changer in changers:
            changer.result()

    return case


def refused(user):
    expect_error("a read below the closed directory", errno.EACCES, user.read_file, "busy/sub/file")


def mode(administrator, user, number):
    directory = ("busy", "busy/sub")[number % 2]
    administrator.chmod(directory, 0o770)
    refused(user)
    administrator.chmod(directory, 0o777)


def owner(administrator, user, _number):
    administrator.chown("busy", FIRST.uid, 0)
    administrator.chmod("busy", 0o700)
    walk(user, "busy/sub/file")
    administrator.chown("busy", SECOND.uid, 0)
    refused(user)
    administrator.chmod("busy", 0o777)


def acl(administrator, user, _number):
    administrator.set_acl("busy", calls.ACCESS_ACL, FIRST.uid, 0, 7)
    refused(user)
    administrator.set_acl("busy", calls.ACCESS_ACL, FIRST.uid, 7, 7)


def open_directory(administrator, user, _number):
    fd = user.call(os.open, "busy/sub", os.O_RDONLY)
    administrator.chmod("busy/sub", 0o711)
    expect("the listing through the descriptor", user.call(os.listdir, fd), ["file"])
    expect_error("a new listing", errno.EACCES, user.call, os.listdir, "busy/sub")
    user.close(fd)
    administrator.chmod("busy/sub", 0o777)


def rename(administrator, user, _number):
    administrator.rename("busy/sub", "busy/moved")
    expect_error("a read by the old name", errno.ENOENT, user.read_file, "busy/sub/file")
    walk(user, "busy/moved/file")
    administrator.rename("busy/moved", "busy/sub")
    expect_error("a read by the old name", errno.ENOENT, user.read_file, "busy/moved/file")


def replacement(administrator, user, number):
    administrator.unlink("busy/sub/file")
    administrator.rmdir("busy/sub")
    administrator.mkdir("busy/sub", 0o777)
    administrator.write_file("busy/sub/file", bytes([number]))
    expect("the file in the new directory", user.read_file("busy/sub/file"), bytes([number]))


def new_file_attribute(administrator, _user, number):
    """The mount answers for a file that it has just created without asking the leader."""
    for count in range(5):
        fd = administrator.open_file(f"busy/own{number}-{count}", "wc")
        expect_error("a missing attribute", errno.ENODATA, administrator.call, os.getxattr, fd, "user.a")
        administrator.call(os.setxattr, fd, "user.a", b"1")
        expect("the attribute", administrator.call(os.getxattr, fd, "user.a"), b"1")
        administrator.close(fd)


def new_file_permissions(administrator, user, number):
    """A change of permissions applies at once to a new file that is still open."""
    for count in range(5):
        name = f"busy/open{number}-{count}"
        fd = user.open_file(name, "wc", 0)
        expect_error("a read of the new file", errno.EACCES, user.read_file, name)
        (administrator, user)[count % 2].chmod(name, 0o400)
        expect("the file after the chmod", user.read_file(name), b"")
        user.close(fd)


def times(administrator, user, number):
    before = user.stat("busy")
    time.sleep(0.011)
    administrator.mkdir(f"busy/new{number}", 0o777)
    least_ns = administrator.stat(f"busy/new{number}").mtime_ns
    user.read_file("busy/sub/file")
    after = user.stat("busy")
    require(after.mtime_ns >= least_ns, "`stat` shows an mtime from before another mount's change")
    expect("the link count", after.nlink, before.nlink + 1)


def rename_after_exchange(bed):
    """The user's kernel drops the names in a moved directory, and finds one of their files again."""
    user, other = bed.agent(0), bed.agent(1)
    other.mkdir("old", 0o777)
    for name in "ab":
        other.write_file(f"old/{name}", name.encode())
        user.read_file(f"old/{name}")
    other.rename("old", "new")
    expect_error("a read by the old name", errno.ENOENT, user.read_file, "old/a")
    other.rename("new/a", "new/b", calls.EXCHANGE)
    user.read_file("new/b")
    user.rename("new/a", "new/c")
    expect("the renamed file", other.read_file("new/c"), b"b")


def lock_within(seconds):
    """As `flock -w`. Returns the descriptor if it has got the lock."""

    def interrupt(*_):
        raise TimeoutError

    fd = calls.open_file("file", "r")
    signal.signal(signal.SIGALRM, interrupt)
    try:
        signal.setitimer(signal.ITIMER_REAL, seconds)
        calls.lock(fd, "flock", "exclusive", wait=True)
        signal.setitimer(signal.ITIMER_REAL, 0)
    except TimeoutError:
        # The descriptor stays open, or the kernel could give the next one the same lock owner.
        return None
    return fd


def lock_after_timeouts(bed):
    """Waiters that have given up must not stay in the queue, where each would make the next one give up."""
    holder, waiter = bed.agent(0), bed.agent(1)
    holder.write_file("file", b"")
    fd = holder.call(lock_within, 30)
    for _ in range(3):
        expect("a wait for a held lock", waiter.call(lock_within, 0.3), None)
    holder.close(fd)
    require(any(waiter.call(lock_within, 0.5) is not None for _ in range(8)), "eight waits for a free lock timed out")


def open_while_removing(fd, delay_s):
    """Returns the descriptors that other threads get while this one removes the file and closes it."""

    def try_open(after_s):
        time.sleep(after_s)
        try:
            return [os.open("file", os.O_RDWR)]
        except FileNotFoundError:
            return []

    with ThreadPoolExecutor(3) as threads:
        opened = threads.map(try_open, [delay_s, 2 * delay_s, 3 * delay_s])
        os.unlink("file")
        os.close(fd)
        return list(itertools.chain(*opened))


def open_during_removal(bed):
    user, other, opened = bed.agent(0), bed.agent(1), []
    for number in range(100):
        fd = user.open_file("file", "wc")
        user.write(fd, b"data")
        # This keeps the directory from being delegated.
        other.read_file("file")
        opened += user.call(open_while_removing, fd, (1 + number % 10) / 2000)
    for fd in opened:
        expect("the links of the removed file", user.call(os.fstat, fd).st_nlink, 0)
        expect("its content", user.call(os.read, fd, 9), b"data")


def append_lines(path, count):
    for _ in range(count):
        fd = calls.open_file(path, "a")
        os.write(fd, b"line")
        os.close(fd)


def removal_with_journal(bed):
    """A closed file can still have its last updates in a journal. A mount that has it open must find them."""
    writer, reader = bed.agent(0), bed.agent(1)
    for update, content in ((calls.increment, b"00000030"), (append_lines, b"0" + 30 * b"line")) * 2:
        writer.write_file("file", b"0")
        fd = reader.open_file("file", "r")
        writer.call(update, "file", 30)
        writer.unlink("file")
        expect("the removed file", reader.read_all(fd), content)
        reader.close(fd)


def reopening_after_chmod(bed):
    """The mount repeats the opens of a file with a journal by itself, but only while its permissions stay the same."""
    owner, user = bed.agent(0, ROOT), bed.agent(0, FIRST)
    owner.write_file("file", b"0")
    for administrator in (owner, bed.agent(1, ROOT)) * 2:
        user.increment("file", 30)
        administrator.chmod("file", 0o644)
        expect_error("an open for writing", errno.EACCES, user.open_file, "file", "+")
        administrator.chmod("file", 0o666)
    expect("the counter", int(bed.agent(2).read_file("file")), 120)


CHECKS = (
    mode,
    owner,
    acl,
    open_directory,
    rename,
    replacement,
    new_file_attribute,
    new_file_permissions,
    times,
)
CASES = {f"crowd-{check.__name__.replace('_', '-')}": in_a_crowd(check) for check in CHECKS}
CASES |= {
    case.__name__.replace("_", "-"): case
    for case in (
        rename_after_exchange,
        lock_after_timeouts,
        open_during_removal,
        removal_with_journal,
        reopening_after_chmod,
    )
}
