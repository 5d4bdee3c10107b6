"""The cases of restarts.rs."""

import errno
import fcntl
import mmap
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path

CASE, PORT, PROGRAM = sys.argv[1:4]
CLUSTER, MOUNT, OTHER = map(Path, sys.argv[4:])
# The same directory on the two mounts.
HERE, THERE = MOUNT / CASE, OTHER / CASE
LOG, CONFIG = MOUNT.with_suffix(".log"), CLUSTER / f"{CASE}.toml"
TRY = fcntl.LOCK_EX | fcntl.LOCK_NB

# Started before any file is open, because starting a program flushes open files.
shell = subprocess.Popen(["sh"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
threads = ThreadPoolExecutor(8)


def run(*words):
    """Returns the exit code and the output."""
    print(f"said=$({shlex.join(map(str, words))} 2>&1); echo $? $said", file=shell.stdin, flush=True)
    code, _, said = shell.stdout.readline().strip().partition(" ")
    return int(code), said


def wait_until(holds):
    end = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < end, "timed out"
        time.sleep(0.01)


def workers():
    return [int(pid) for pid in re.findall(r"the worker is serving worker=(\d+)", LOG.read_text())]


def state(pid):
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]


def hand_over():
    before = workers()
    code, said = run(PROGRAM, "mount", "--hand-over", MOUNT)
    assert code == 0 and len(workers()) == len(before) + 1, said


def hand_over_fails(reason):
    before = workers()
    code, said = run(PROGRAM, "mount", "--hand-over", MOUNT)
    assert code == 1 and reason in said and workers() == before, said


def kill_worker():
    deaths = LOG.read_text().count("the worker died")
    os.kill(workers()[-1], signal.SIGKILL)
    wait_until(lambda: LOG.read_text().count("the worker died") > deaths)


@contextmanager
def paused(nodes):
    pids = [int(file.read_text()) for file in CLUSTER.glob(f"{nodes}.pid")]
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        wait_until(lambda: all(state(pid) == "T" for pid in pids))
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def error_of(call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]
    return None


def create(path, data=b"", flags=0):
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | flags)
    os.write(descriptor, data)
    return descriptor


def read(descriptor):
    os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
    return os.pread(descriptor, 4096, 0)


def losses():
    return os.getxattr(MOUNT, "system.dfs.losses")


def clear_losses():
    assert run(PROGRAM, "--cluster", CONFIG, "clients", "--clear-losses")[0] == 0


def sync(path):
    descriptor = os.open(path, os.O_RDONLY)
    error = error_of(os.fsync, descriptor)
    os.close(descriptor)
    return error


def blocked(call, descriptor, *arguments):
    """Starts a call, and returns the future of its error once the worker has read the request."""
    started = []

    def work():
        started.append(Path(f"/proc/self/task/{threading.get_native_id()}/syscall"))
        return error_of(call, descriptor, *arguments)

    future = threads.submit(work)
    wait_until(lambda: started and started[0].read_text().split()[1:2] == [hex(descriptor)])
    # The kernel passes requests on in order.
    losses()
    return future


def waiter():
    """A lock of the other mount, and a call that waits for it here."""
    holder = create(OTHER / f"{CASE}-contested")
    fcntl.flock(holder, TRY)
    return holder, blocked(fcntl.flock, create(MOUNT / f"{CASE}-contested"), fcntl.LOCK_EX)


def files_survive():
    def append_and_rename():
        count = 0
        while not done.is_set():
            os.write(log, b"%d\n" % count)
            (HERE / "busy/new").write_text(str(count))
            (HERE / "busy/new").replace(HERE / "busy/count")
            count += 1
        return count

    (HERE / "busy").mkdir()
    names = [HERE / "unlinked", MOUNT / "unlinked", MOUNT / "unlinked-there"]
    unlinked = [create(name, b"no name") for name in names]
    for name in [*names[:2], OTHER / "unlinked-there"]:
        name.unlink()
    mapping = mmap.mmap(create(HERE / "mapped", b"...."), 4)
    unsynced, log = create(HERE / "unsynced"), create(HERE / "log", flags=os.O_APPEND)
    directory, done = os.open(HERE, os.O_RDONLY), threading.Event()
    busy = threads.submit(append_and_rename)
    for part in (b"ab", b"cd"):
        os.write(unsynced, part)
        mapping.write(part)
        hand_over()
    done.set()
    count = busy.result()
    os.fsync(log)
    assert (THERE / "unsynced").read_bytes() == read(unsynced) == b"abcd"
    assert (THERE / "log").read_text().split() == [str(number) for number in range(count)]
    assert (THERE / "busy/count").read_text() == str(count - 1)
    mapping.flush()
    assert (THERE / "mapped").read_bytes() == b"abcd"
    assert sorted(os.listdir(directory)) == ["busy", "log", "mapped", "unsynced"]
    for descriptor in unlinked:
        os.write(descriptor, b"!")
        os.fsync(descriptor)
        assert read(descriptor) == b"no name!"
    metrics = HTTPConnection("127.0.0.1", int(PORT))
    metrics.request("GET", "/metrics")
    assert re.search(rb"dfs_mount_written_bytes_total\S* [1-9]", metrics.getresponse().read())
    assert not losses()


def locks_survive():
    def get_delegation():
        for _ in range(8):
            fcntl.lockf(held, TRY, 1, 9)
            fcntl.lockf(held, fcntl.LOCK_UN, 1, 9)

    held, rival = create(HERE / "file"), create(THERE / "file")
    holder, waiting = waiter()
    get_delegation()
    fcntl.flock(held, TRY)
    fcntl.lockf(held, TRY, 1, 0)
    hand_over()
    get_delegation()
    assert error_of(fcntl.flock, create(HERE / "file"), TRY) == "EAGAIN"
    assert error_of(fcntl.flock, rival, TRY) == error_of(fcntl.lockf, rival, TRY, 1, 0) == "EAGAIN"
    assert not waiting.done()
    os.close(holder)
    assert waiting.result() is None
    os.close(held)
    fcntl.flock(rival, fcntl.LOCK_EX)
    fcntl.lockf(rival, TRY)


def successor_fails():
    file = create(HERE / "file", b"before")
    CONFIG.rename(CONFIG.with_suffix(".away"))
    hand_over_fails("the new worker could not start")
    os.write(file, b" after")
    CONFIG.with_suffix(".away").rename(CONFIG)
    hand_over()
    assert (THERE / "file").read_bytes() == b"before after"


def old_worker_cannot_store():
    file = create(HERE / "file")
    with paused("dn*"):
        os.write(file, b"x")
        failing, count = threads.submit(hand_over_fails, "could not store"), 1
        while not failing.done():
            count += os.write(file, b"x")
            time.sleep(0.05)
        failing.result()
    os.fsync(file)
    assert (THERE / "file").read_bytes() == b"x" * count


def leader_dies():
    file, locked = create(HERE / "unlinked", b"no name"), create(HERE / "locked")
    (HERE / "unlinked").unlink()
    fcntl.flock(locked, TRY)
    leader = run(PROGRAM, "--cluster", CONFIG, "namenode", "leader")[1].split()[0]
    attempt = threads.submit(run, PROGRAM, "mount", "--hand-over", MOUNT)
    os.kill(int((CLUSTER / f"{leader}.pid").read_text()), signal.SIGKILL)
    # It fails if the election takes too long.
    attempt.result()
    assert run(CLUSTER / f"{leader}.start")[0] == 0
    hand_over()
    assert read(file) == b"no name"
    assert error_of(fcntl.flock, create(THERE / "locked"), TRY) == "EAGAIN"


def crash_without_loss():
    changed, synced, locked, unlinked = map(create, [MOUNT / "changed", HERE / "synced", HERE / "locked", HERE / "gone"])
    (HERE / "gone").unlink()
    fcntl.flock(locked, TRY)
    holder, waiting = waiter()
    directory = os.open(HERE, os.O_RDONLY)
    # Often enough for a journal.
    for _ in range(20):
        os.write(synced, b"x")
        os.fsync(synced)
    with paused("nn*"):
        changing = blocked(os.fchmod, changed, 0o600)
        kill_worker()
    assert changing.result() == "EIO"
    os.write(synced, b"y")
    os.fsync(synced)
    assert read(synced) == b"x" * 20 + b"y"
    assert sorted(os.listdir(directory)) == ["locked", "synced"]
    assert os.write(unlinked, b"x") == 1
    again = create(HERE / "locked")
    assert error_of(fcntl.flock, again, TRY) == "EAGAIN"
    os.write(locked, b"x")
    os.close(locked)
    wait_until(lambda: error_of(fcntl.flock, again, TRY) is None)
    os.close(holder)
    assert waiting.result() is None
    assert not losses()


def crash_with_loss():
    clean, dirty = create(HERE / "clean", b"clean"), create(HERE / "dirty", b"synced")
    os.fsync(clean)
    os.fsync(dirty)
    inode = os.fstat(dirty).st_ino
    with paused("[nd]n*"):
        os.write(dirty, b" and lost")
        os.fchmod(clean, 0o600)
        kill_worker()
    assert read(clean) == b"clean"
    # The errors also survive a hand-over.
    wait_until(lambda: len(workers()) == 2)
    hand_over()
    assert [error_of(os.fsync, clean) for _ in range(2)] == ["EIO", None]
    assert error_of(read, dirty) == error_of(os.write, dirty, b"x") == error_of(os.fsync, dirty) == "EIO"
    assert (HERE / "dirty").read_bytes() == b"synced"
    assert f"lost data written to <inode {inode}>" in LOG.read_text()
    assert "lost the most recent changes of names" in LOG.read_text()
    kill_worker()
    assert losses().startswith(b"2 acknowledged changes")
    assert error_of(os.close, dirty) == error_of(os.close, clean) == "EIO"
    code, said = run(PROGRAM, "umount", MOUNT)
    assert code == 1 and "has lost changes" in said, said
    assert supervisor.wait() == 1
    clear_losses()


def locks_outlive_a_crash():
    plain, busy, rival, busy_rival = (create(top / name) for top in (HERE, THERE) for name in ("plain", "busy"))
    dirty = create(HERE / "dirty")
    fcntl.flock(plain, TRY)
    # Often enough for a delegation, so that the leader does not know the last lock.
    for _ in range(8):
        fcntl.lockf(busy, fcntl.LOCK_UN)
        fcntl.lockf(busy, TRY, 2, 5)
    assert sync(MOUNT) is None
    kill_worker()
    wait_until(lambda: len(workers()) == 2)
    assert error_of(fcntl.flock, rival, TRY) == error_of(fcntl.lockf, busy_rival, TRY, 1, 6) == "EAGAIN"
    fcntl.lockf(busy_rival, TRY, 1, 7)
    os.write(busy, b"x")
    os.fsync(busy)
    with paused("dn*"):
        os.write(dirty, b"lost")
        kill_worker()
    assert error_of(os.write, plain, b"x") == "EIO"
    assert error_of(fcntl.flock, create(HERE / "plain"), TRY) == "ENOLCK"
    assert error_of(fcntl.flock, rival, TRY) == error_of(fcntl.lockf, busy_rival, TRY, 1, 6) == "EAGAIN"
    assert error_of(os.close, plain) == error_of(fcntl.lockf, busy, fcntl.LOCK_UN) == sync(MOUNT) == "EIO"
    fcntl.flock(rival, fcntl.LOCK_EX)
    fcntl.lockf(busy_rival, TRY)
    clear_losses()


def journaled_files_outlive_a_crash():
    for number in range(150):
        file = create(HERE / str(number % 100), b"%d" % number, os.O_TRUNC)
        os.fsync(file)
    kill_worker()
    assert read(file) == b"149" and not losses()
    assert sorted(int(path.read_text()) for path in THERE.iterdir()) == list(range(50, 150))


def unlinked_files_outlive_a_crash():
    def files():
        return int(re.findall(r'"files":(\d+)', run(PROGRAM, "--cluster", CONFIG, "--json", "status")[1])[0])

    def unlinked(name, directory):
        file = create(HERE / name, name.encode())
        os.fsync(file)
        (directory / name).unlink()
        return file

    before, temporary = files(), os.open(HERE, os.O_RDWR | os.O_TMPFILE)
    os.write(temporary, b"temporary")
    os.fsync(temporary)
    opened = {"foreign": unlinked("foreign", THERE), "own": unlinked("own", HERE), "temporary": temporary}
    # The last removals are only in the session's journal.
    (HERE / "new").mkdir()
    opened |= {f"new/{number}": unlinked(f"new/{number}", HERE) for number in range(40)}
    assert sync(HERE / "new") is None
    for crashes in range(2):
        kill_worker()
        for name, file in opened.items():
            assert read(file) == name.encode() + b"+" * crashes, name
            os.write(file, b"+")
            os.fsync(file)
    os.link(str(temporary), HERE / "linked", src_dir_fd=os.open("/proc/self/fd", os.O_RDONLY))
    for file in opened.values():
        os.close(file)
    assert (THERE / "linked").read_bytes() == b"temporary++" and not losses()
    wait_until(lambda: files() == before + 1)


def refused_write_is_not_read():
    file = create(HERE / "file", b"o" * 4096)
    os.fsync(file)
    assert run(PROGRAM, "--cluster", CONFIG, "quota", "set", f"/{CASE}", "--bytes", "4096")[0] == 0
    # The new session knows the quota at once.
    kill_worker()
    assert error_of(os.pwrite, file, b"N" * 8192, 0) == "EDQUOT"
    assert os.pread(file, 4, 0) == b"oooo"


def killed_during_an_invalidation():
    def is_invalidating():
        return any("folio" in wait.read_text() for wait in Path(f"/proc/{workers()[-1]}/task").glob("*/wchan"))

    (THERE / "file").write_bytes(b"x")
    assert sync(OTHER) is None
    file = create(HERE / "file")
    with paused("dn*"):
        # The read keeps its page locked, and the first lock of a descriptor drops all pages.
        reading = blocked(os.pread, file, 1, 0)
        threads.submit(fcntl.flock, file, TRY)
        wait_until(is_invalidating)
        supervisor.kill()
        assert reading.result(20) in ("ENOTCONN", "ECONNABORTED")
    # Closes the session.
    assert run(PROGRAM, "--cluster", CONFIG, "ls", "/")[0] == 0
    clear_losses()


def lost_file_replaces_nothing():
    old, new = create(HERE / "old", b"synced"), create(HERE / "new")
    os.fsync(old)
    with paused("dn*"):
        os.write(new, b"lost")
        kill_worker()
    assert error_of(os.rename, HERE / "new", HERE / "old") == error_of(os.close, new) == "EIO"
    assert (HERE / "old").read_bytes() == b"synced"
    clear_losses()


def crash_without_resend():
    file = create(HERE / "file", b"synced")
    os.fsync(file)
    hand_over_fails("needs Linux 6.9")
    # The first worker and a later one get their descriptors in different ways.
    for count in (1, 2):
        wait_until(lambda count=count: len(workers()) == count)
        holder, waiting = waiter()
        kill_worker()
        assert waiting.result() == "ECONNABORTED"
        assert read(file) == b"synced"
        fcntl.flock(holder, fcntl.LOCK_UN)


def crash_without_cluster():
    with paused("nn*"):
        kill_worker()
        assert error_of(os.listdir, MOUNT) == "ETIMEDOUT"
    wait_until(lambda: error_of(os.listdir, HERE) is None)


def supervisor_stops_and_gives_up():
    control = f"/run/dfs/mount-0:{os.minor(MOUNT.stat().st_dev)}.sock"
    supervisor.send_signal(signal.SIGSTOP)
    wait_until(lambda: state(workers()[-1]) == "T")
    # As a `dfs mount --hand-over` that is interrupted after it has sent its request.
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as command:
        command.connect(control)
        socket.send_fds(command, [b'"HandOver"'], [os.open(PROGRAM, os.O_PATH)])
    supervisor.send_signal(signal.SIGCONT)
    wait_until(lambda: "has stopped waiting" in LOG.read_text() or len(workers()) > 1)
    assert os.listdir(HERE) == [] and len(workers()) == 1
    CONFIG.unlink()
    kill_worker()
    assert error_of(os.listdir, HERE) in ("ECONNABORTED", "ENOTCONN")
    assert supervisor.wait() == 1


def each_affected_inode_reports_a_loss():
    for name in ("from", "to", "unrelated"):
        (HERE / name).mkdir()
        (HERE / name / "file").touch()
    written, closed = create(HERE / "written", b"synced"), create(HERE / "closed", b"synced")
    # A path through the root directory would need the leader.
    directory = os.open(HERE, os.O_RDONLY)
    assert sync(MOUNT) is None
    # The first change of an idle mount needs the leader.
    os.pwrite(written, b"synced", 0)
    os.fsync(written)
    with paused("[nd]n*"):
        os.write(written, b" and lost")
        os.write(closed, b" and lost")
        os.rename("from/file", "to/moved", src_dir_fd=directory, dst_dir_fd=directory)
        kill_worker()
    assert error_of(os.close, closed) == "EIO"
    assert [sync(HERE / name) for name in ("unrelated", "unrelated", "from", "from")] == ["EIO", None] * 2
    wait_until(lambda: len(workers()) == 2)
    hand_over()
    kill_worker()
    assert [sync(HERE / name) for name in ("unrelated", "from", "to", "to", "written", "written")] == ["EIO", None] * 3
    assert sync(HERE / "closed") is None
    # This also waits until the leader has the report.
    assert sync(MOUNT) == "EIO"
    clear_losses()


def cluster_file_returns():
    assert sync(MOUNT) is None
    CONFIG.rename(CONFIG.with_suffix(".away"))
    kill_worker()
    wait_until(lambda: LOG.read_text().count("starting another one") > 5 or supervisor.poll())
    CONFIG.with_suffix(".away").rename(CONFIG)
    assert os.listdir(HERE) == []


def crash_while_stopping():
    file = create(HERE / "file", b"synced")
    os.fsync(file)
    with paused("dn*"):
        os.write(file, b" and lost")
        supervisor.terminate()
        wait_until(lambda: "unmounting" in LOG.read_text())
        kill_worker()
    assert supervisor.wait() == 1 and str(MOUNT) not in Path("/proc/mounts").read_text()
    assert "lost data written to" in LOG.read_text()
    assert f"mount {MOUNT} on" in run(PROGRAM, "--cluster", CONFIG, "status", "--json")[1]
    clear_losses()


def parent_is_renamed():
    old, new = MOUNT.with_suffix(".old"), MOUNT.with_suffix(".new")
    (old / "mount").mkdir(parents=True)
    command = [PROGRAM, "--cluster", CONFIG, "mount", "-f", old / "mount"]
    mount = subprocess.Popen(["setpriv", "--pdeathsig=KILL", *command])
    wait_until((old / "mount" / CASE).exists)
    old.rename(new)
    mount.terminate()
    assert mount.wait() == 0
    assert run("umount", "-il", new / "mount")[0] != 0, "a dead mount was left"


def umount_warns():
    def umount(*flags):
        assert run("mount", "--bind", MOUNT, bind)[0] == 0
        code, said = run(PROGRAM, "umount", *flags, bind)
        assert code == 0, said
        return said

    bind = MOUNT.with_suffix(".bind")
    bind.mkdir()
    assert "keeps running" in umount() and umount("--lazy") == ""
    file = create(HERE / "file", b"synced")
    os.fsync(file)
    with paused("dn*"):
        os.write(file, b" and lost")
        kill_worker()
    assert error_of(os.close, file) == sync(MOUNT) == "EIO"
    # On a busy machine, the command may not wait long enough for the answer.
    wait_until(lambda: "has lost changes" in umount("--lazy"))
    supervisor.kill()
    wait_until(lambda: error_of(losses) == "ENOTCONN")
    code, said = run(PROGRAM, "umount", MOUNT)
    assert code == 0 and "had died" in said, said
    clear_losses()


def failed_mount_keeps_the_log():
    point = MOUNT.with_suffix(".failed")
    point.mkdir()
    log = Path(f"/var/log/dfs-mount{str(point).replace('/', '-')}.log")
    log.write_text("previous")
    assert run(PROGRAM, "--cluster", CONFIG, "mount", "-o", "subdir=/missing", point)[0] != 0
    assert log.read_text() == "previous"
    log.unlink()


CONFIG.write_text((CLUSTER / "cluster.toml").read_text())
options = {"files_survive": f"http={PORT}", "crash_without_cluster": "deadline=3s"}.get(CASE, "rw")
if CASE == "crash_without_resend":
    os.environ["DFS_TEST_NO_RESEND"] = "1"
with LOG.open("w") as output:
    command = [PROGRAM, "--cluster", CONFIG, "--color=never", "mount", "-f", "-o", options, MOUNT.name]
    command = ["setpriv", "--pdeathsig=KILL", *command]
    supervisor = subprocess.Popen(command, cwd=MOUNT.parent, stdout=output, stderr=output)
try:
    wait_until(workers)
    HERE.mkdir()
    globals()[CASE]()
finally:
    # Ends the calls of other threads, and lets the mount close its session.
    run("umount", "-ifl", MOUNT)
    supervisor.wait()
