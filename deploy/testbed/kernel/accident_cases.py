"""The directed cases of the part `accidents`. The accident always meets m1.

A mount acknowledges changes at the start of an outage only while its delegations last. On a slow machine such calls
may wait instead, so each check depends on which calls have succeeded, and when.
"""

import contextlib
import errno
import functools
import os
import signal
import time

import calls
import faults
import jobs
from agent import ROOT, SECOND
from faults import SET_TIME_NS, expect_everywhere
from records import content_of
from rounds import Plan, Round, Task
from verdict import expect, expect_error, require, wait_until

CASES = {}
case = functools.partial(faults.case, cases=CASES)
# Longer than the deadline of a `soft` mount.
LONG_OUTAGE_S = 45
PASSWORD = b"password\n"
FILES = 50


def play(bed, kind, *tasks, **details):
    Round(bed, "round", Plan(kind, 0, list(tasks), **details)).play()


def start_job(bed, agent, function, *arguments):
    """Starts a job on m1, whose record `finish_job` returns."""
    agent.submit(function.__name__, jobs.Recorder("directed", 0, bed.local).run, function, *arguments)


def finish_job(bed, agent):
    job = agent.result()
    bed.trace += [f"{step.start:.3f} {job.describe(step)}" for step in job.steps]
    return job


def agent_in_new_directory(bed):
    """The directory `new` is delegated to m1 until another client visits it."""
    agent = bed.agent(0)
    agent.mkdir("new", 0o777)
    agent.chdir("new")
    agent.write_file("shared", b"reserves space", True)
    return agent


def keep_busy(agent):
    """A mount that has just written and changed a name accepts the next changes without asking the leader."""
    agent.write_file("shared", b"busy")
    agent.symlink("busy", "busy")


@case("replaced-log", "append", "edit")
def a_replay_neither_writes_to_a_replaced_file_nor_replaces_a_changed_one(bed, variant):
    own, rival = (jobs.append, jobs.edit) if variant == "append" else (jobs.edit, jobs.append)
    gate = "write" if variant == "append" else "publish"
    play(bed, "cut", *(Task("log", is_private, [(own,)], gate, [(rival,)]) for is_private in (False, True)))


def write_line(run, fd):
    run.call("write", os.pwrite, fd, b"the line of m1\n", len(b"first\n"))


@case("replaced-open-file")
def pending_data_of_a_file_in_the_trash_is_kept_and_reported(bed):
    writer, editor = bed.agent(0), bed.agent(1)
    editor.write_file("log", b"first\n", True)
    fd = writer.open_file("log", "+")
    writer.pwrite(fd, b"first\n", 0)
    bed.cut_off(0)
    start_job(bed, writer, write_line, fd)
    bed.wait_for_expiry(0)
    edited = editor.read_file("log") + b"edited\n"
    editor.write_file("log.new", edited)
    editor.rename("log.new", "log")
    end = time.monotonic()
    bed.end_outage(0)
    write = finish_job(bed, writer).step("write")
    if write.end < end and not write.error:
        require(bed.has_reported_loss(0), "m1's line is not in the file, and no loss was reported")
        expect_error("the close", errno.EIO, writer.close, fd)
        bed.wait_until_kept(0, b"the line of m1\n")
    expect_everywhere(bed, "log", edited)


@case("numbers-under-lock", "file", "rename", "symlink")
def a_lock_covers_the_changes_that_were_made_under_it(bed, variant):
    tasks = []
    for family, release in [("flock", "close"), ("flock", "unlock"), ("posix", "close"), ("posix", "unlock")]:
        choices = [(jobs.take_number, family, variant, release)]
        tasks.append(Task("numbers", True, choices, "create" if variant == "file" else "publish", choices))
    play(bed, "cut", *tasks)


def rename_old(run):
    run.call("rename", os.rename, "old", "renamed")


def expect_no_change_succeeds(agent, fd):
    changes = {
        "a creation": (agent.open_file, "created", "wc"),
        "mkdir": (agent.mkdir, "directory"),
        "symlink": (agent.symlink, "other", "symlink"),
        "link": (agent.link, "other", "link"),
        "chmod": (agent.chmod, "other", 0o600),
        "truncate": (agent.truncate, "other", 1),
        "a write": (agent.pwrite, fd, b"changed", 0),
        "rename": (agent.rename, "other", "moved"),
        "unlink": (agent.unlink, "other"),
    }
    for name, (call, *arguments) in changes.items():
        expect_error(f"{name} while a lost lock is held", errno.EIO, call, *arguments)


@case("lost-lock", "other-session", "pending-rename")
def a_mount_changes_nothing_after_it_has_lost_a_lock(bed, variant):
    holder, job, rival = bed.agent(0), agent_in_new_directory(bed), bed.agent(1)
    # `su` does this too.
    job.setsid()
    rival.write_file("lock", b"")
    for name in ("old", "other"):
        job.write_file(name, b"unchanged", True)
    lock, fd = holder.open_file("lock", "+"), job.open_file("other", "+")
    holder.lock(lock, "flock", "exclusive")
    keep_busy(job)
    bed.cut_off(0)
    if variant == "pending-rename":
        start_job(bed, job, rename_old)
    bed.wait_for_expiry(0)
    rival.lock(rival.open_file("lock", "+"), "flock", "exclusive", 0, 0, True)
    bed.end_outage(0)
    if variant == "other-session":
        expect_no_change_succeeds(job, fd)
    was_renamed = variant == "pending-rename" and finish_job(bed, job).has_done("rename")
    with contextlib.suppress(OSError):
        holder.close(lock)
    bed.wait_until_writable(0)
    is_reported = bed.has_reported_loss(0)
    expect("the names on m2", sorted(set(rival.listdir("new")) - {"busy"}), ["old", "other", "shared"])
    expect_everywhere(bed, "new/other", b"unchanged")
    if was_renamed:
        require(is_reported, "the rename is missing, and no loss was reported")
        bed.wait_until_kept(0, b"renamed")


@case("stale-pid-file", "unlink", "rename")
def no_lock_is_reclaimed_on_a_file_without_a_name(bed, variant):
    old, new = bed.agent(0), bed.agent(1)
    new.write_file("state", b"initial", True)
    old.write_file("pid", b"m1", True)
    old.lock(old.open_file("pid", "+"), "posix", "exclusive")
    bed.cut_off(0)
    bed.wait_for_expiry(0)
    fd = new.open_file("pid", "+")
    wait_until("m2 finds the lock free", lambda: not new.is_locked(fd, "exclusive", 0, 0))
    new.close(fd)
    if variant == "unlink":
        new.unlink("pid")
        new.write_file("pid", b"m2")
    else:
        new.write_file("pid.new", b"m2")
        new.rename("pid.new", "pid")
    new.lock(new.open_file("pid", "+"), "posix", "exclusive")
    new.write_file("state", b"m2")
    bed.end_outage(0)
    expect_error("a write of the old holder", errno.EIO, old.write_file, "state", b"m1")
    expect("the state", new.read_file("state"), b"m2")


def outlast_lease(bed, agent, function, *arguments, before_return=lambda: None):
    """Runs a job at the start of an outage without a conflict, and returns whether all of its calls succeeded."""
    keep_busy(agent)
    bed.cut_off(0)
    start_job(bed, agent, function, *arguments)
    bed.wait_for_expiry(0)
    before_return()
    bed.end_outage(0)
    job = finish_job(bed, agent)
    require(not bed.has_reported_loss(0), "m1 reported a loss without a conflict")
    failed = [step for step in job.steps if step.error]
    # A call whose request had no answer may fail, but a `close` may not.
    require(not any(step.name == "close" for step in failed), "a close failed without a conflict")
    return not failed


def add_password(run):
    fd = run.open("open", "env", "a")
    # These lengthen the replay, so that a reader has time to look.
    for number in range(100):
        run.call("symlink", os.symlink, "env", f"link{number}")
    run.call("chmod", os.chmod, "env", 0o600)
    run.write(fd, PASSWORD)
    run.close("close", fd)


def find_password(path, stop):
    """Returns whether the file had the password while it was still public."""
    while not stop.exists():
        with contextlib.suppress(PermissionError):
            if PASSWORD in calls.read_file(path) and os.stat(path).st_mode & 0o004:
                return True
        time.sleep(0.005)
    return False


@case("replayed-chmod")
def a_replay_stores_a_mode_before_the_data_that_it_protects(bed):
    owner, reader, stop = agent_in_new_directory(bed), bed.agent(1, SECOND), bed.local / "stop"
    owner.write_file("env", b"public\n", True)
    watch = functools.partial(reader.submit, "find_password", find_password, "new/env", stop)
    is_complete = outlast_lease(bed, owner, add_password, before_return=watch)
    stop.touch()
    require(not reader.result(), "another user has read the password before the chmod took effect")
    if is_complete:
        expect_everywhere(bed, "new/env", b"public\n" + PASSWORD)
        expect_error("another user's read", errno.EACCES, reader.read_file, "new/env")


def copy_with_time(run, variant):
    """Makes the calls of `cp -p`, and then perhaps edits the copy in place."""
    fd = run.open("create", "copy", "wc")
    run.write(fd, b"copied")
    run.call("utime", calls.set_mtime, fd, SET_TIME_NS)
    if variant == "reopened":
        run.close("close", fd)
        fd = run.open("open", "copy", "w")
    if variant != "unedited":
        run.call("edit", os.pwrite, fd, b"edited", 0)
    run.close("close", fd)


@case("replayed-time", "reopened", "open", "unedited")
def a_replay_leaves_the_time_of_the_last_change(bed, variant):
    if outlast_lease(bed, agent_in_new_directory(bed), copy_with_time, variant):
        expect_everywhere(bed, "new/copy", b"edited" if variant != "unedited" else b"copied")
        has_old_time = bed.agent(1).stat("new/copy").mtime_ns == SET_TIME_NS
        expect("whether the copy has its source's time", has_old_time, variant == "unedited")


@case("one-winner", "cut", "mount")
def an_exclusive_creation_has_one_winner(bed, variant):
    choices = [[(jobs.claim, means)] for means in jobs.CLAIM_MEANS]
    tasks = [Task("claims", False, choice, "claim", choice) for choice in choices]
    play(bed, variant, *tasks, **({"is_cut_first": True, "delay_s": 1} if variant == "mount" else {}))


def initialize_state():
    """Makes the calls of `[ -e state ] || echo 0 >state`. A new shell would first wait for its working directory."""
    if not os.path.exists("state"):
        calls.write_file("state", b"0\n")


@case("long-outage")
def a_call_waits_for_the_cluster_without_a_deadline(bed):
    script = bed.agent(0, ROOT)
    bed.clients["command"].replace("state", b"42\n")
    bed.note("stop all nodes")
    bed.cluster.signal_nodes(signal.SIGSTOP)
    script.submit("the script", initialize_state)
    time.sleep(LONG_OUTAGE_S)
    bed.cluster.signal_nodes(signal.SIGCONT)
    script.result()
    expect_everywhere(bed, "state", b"42\n")


def local_files(bed):
    """Returns the paths of new local files, each of which has the content of its name."""
    paths = [bed.local / f"file{number:04}" for number in range(FILES)]
    for path in paths:
        path.write_bytes(content_of(path.name))
    return paths


@case("stored-files", "sync-f", "mv-worker", "mv-mount")
def closed_files_survive_a_kill(bed, variant):
    agent, paths = agent_in_new_directory(bed), local_files(bed)
    agent.call(jobs.run_program, "cp" if variant == "sync-f" else "mv", *paths, ".")
    if variant == "sync-f":
        agent.call(jobs.run_program, "sync", "-f", ".")
    if variant == "mv-worker":
        bed.kill_worker(0)
    else:
        bed.kill_mount(0)
        bed.mount_again(0)
    reader = bed.agent(1)
    names = set(reader.listdir("new"))
    expect("the number of missing files", sum(path.name not in names for path in paths), 0)
    for path in paths:
        expect(path.name, reader.read_file(f"new/{path.name}"), content_of(path.name))


@case("killed-writer", "worker", "mount")
def a_kill_loses_open_files_and_renames_only_as_the_rules_allow(bed, variant):
    tasks = [Task("files", True, [(jobs.publish, "rename")], gate, []) for gate in ("write", "close", "publish")]
    tasks.append(Task("names", True, [(jobs.change_names,)], "symlink", []))
    play(bed, variant, *tasks, is_cut_first=True, delay_s=0.5)


def rename_and_unmount(run, names, mount):
    for name in names:
        run.call("rename", os.rename, name, f"{name}.renamed")
    os.chdir("/")
    run.call("umount", jobs.run_program, "umount", mount)


@case("umount")
def umount_waits_for_pending_changes(bed):
    """A short cut keeps the renames pending. The mount is killed as soon as `umount` has returned."""
    agent, paths = bed.agent(0, ROOT), local_files(bed)
    agent.mkdir("new")
    agent.chdir("new")
    agent.call(jobs.run_program, "cp", *paths, ".")
    bed.cut_off(0)
    start_job(bed, agent, rename_and_unmount, [path.name for path in paths], bed.site.mounts[0])
    if not agent.has_result(3):
        bed.end_outage(0)
    job = finish_job(bed, agent)
    bed.kill_mount(0)
    bed.cluster.reconnect()
    require(job.has_done("umount"), f"a call failed: {job.describe(job.steps[-1])}")
    bed.mount_again(0)
    reader = bed.agent(1)
    names = set(reader.listdir("new"))
    expect("the number of missing renames", sum(f"{path.name}.renamed" not in names for path in paths), 0)
    for path in paths:
        expect(path.name, reader.read_file(f"new/{path.name}.renamed"), content_of(path.name))


def is_refused(agent) -> bool:
    try:
        agent.result()
    except OSError as error:
        expect("the error of msync", errno.errorcode[error.errno], "ESTALE")
        return True
    return False


@case("mapped-halves", "in-turn", "together", "recalled", "new-leader", "whole-pages")
def a_synced_store_is_not_undone_by_another_mapping(bed, variant):
    """m1 and m2 fill their own halves of a file. If the halves share a page, one of the two may be refused."""
    half = 12 * calls.PAGE if variant == "whole-pages" else 50_000
    other = bed.agent(2)
    other.write_file("f", bytes(2 * half))
    mappers = [(agent, agent.open_file("f", "+")) for agent in (bed.agent(0), bed.agent(1))]
    for agent, fd in mappers:
        agent.load(fd, 0, 2 * half)
    for number, (agent, fd) in enumerate(mappers):
        agent.store(fd, bytes([number + 1]) * half, number * half)
    if variant == "recalled":
        other.pwrite(other.open_file("f", "w"), b"\1", 0)
    elif variant == "new-leader":
        bed.kill_leader()
    refused = []
    for agent, fd in mappers:
        agent.submit("msync", calls.msync, fd)
        if variant != "together":
            refused.append(is_refused(agent))
    refused = refused or [is_refused(agent) for agent, _ in mappers]
    require(sum(refused) <= (variant != "whole-pages"), f"too many mounts were refused: {refused}")
    for number, has_failed in enumerate(refused):
        expect(f"whether m{number + 1} reports a loss", bed.has_reported_loss(number, errno.ESTALE), has_failed)
        if has_failed:
            bed.wait_until_kept(number, bytes([number + 1]) * 800)
            continue
        for mount in bed.mounts:
            stored = bed.agent(mount).read_file("f").count(number + 1, number * half, (number + 1) * half)
            expect(f"the number of bytes from m{number + 1} on m{mount + 1}", stored, half)
