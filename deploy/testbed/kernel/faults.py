"""The part `faults`: short directed cases, each of an input that has lost a write or shown stale data."""

import errno
import functools
import os
import time

import calls
import races
from agent import FIRST, ROOT, SECOND, SHARED_GROUP
from calls import PAGE
from verdict import expect, expect_error, require

CASES = {}
SET_TIME_NS = 1_000_000_000_123_000_000
# A kernel learns of another mount's growth within this time, even if no call asks for it.
GROWTH_DELAY_S = 3


def case(name, *variants, cases=CASES):
    """Registers a function as the case NAME, or as NAME-VARIANT for each variant, which it gets as an argument."""

    def register(function):
        if not variants:
            cases[name] = function
        for variant in variants:
            cases[f"{name}-{variant}"] = functools.partial(function, variant=variant)
        return function

    return register


def expect_everywhere(bed, path, content):
    for mount in (1, 2, 0):
        expect(f"the content on m{mount + 1}", bed.agent(mount, ROOT).read_file(path), content)


def buffered_write(bed):
    """Extends an existing file on m1 without syncing it, and returns the writer and its descriptor."""
    bed.clients["command"].replace("f", b"first\n")
    bed.clients["command"].chown("f", FIRST.uid, FIRST.gid)
    writer = bed.agent(0)
    fd = writer.open_file("f", "+")
    writer.pwrite(fd, b"second\n", 6)
    return writer, fd


@case("growing-file", "fstat", "stat", "listing")
def records_survive_watchers(bed, variant):
    races.growing_file(bed, [variant] * 2, seconds=3)


@case("removed-log", "unlink", "rename-over", "close-first", "other-mount", "command", "s3", "pwrite", "fallocate")
def a_reader_gets_all_of_a_removed_file(bed, variant):
    writer, reader = bed.agent(0), bed.agent(1)
    reader.write_file("log", b"")
    reading = reader.open_file("log", "r")
    fd, content = writer.open_file("log", "+" if variant in ("pwrite", "fallocate") else "a"), b""
    for number in range(100):
        line = f"line {number}\n".encode()
        if variant == "fallocate":
            line = bytes(len(line))
            writer.fallocate(fd, 0, len(content), len(line))
        elif variant == "pwrite":
            writer.pwrite(fd, line, len(content))
        else:
            writer.write(fd, line)
        content += line
    if variant == "close-first":
        writer.close(fd)
    if variant == "rename-over":
        writer.write_file("new", b"new")
        writer.rename("new", "log")
    elif variant in ("command", "s3"):
        bed.clients[variant].remove("log")
    else:
        (bed.agent(2) if variant == "other-mount" else writer).unlink("log")
    if variant != "close-first":
        writer.close(fd)
    expect("the removed file on m2", reader.read_all(reading), content)
    expect("its size", reader.stat(reading).size, len(content))


@case("election", "read", "extend")
def a_write_after_an_election_reaches_other_mounts(bed, variant):
    first, second = bed.agent(0), bed.agent(1)
    first.write_file("f", b"old", True)
    reading = second.open_file("f", "r")
    second.read_all(reading)
    writing = first.open_file("f", "w")
    first.pwrite(writing, b"one", 0)
    first.fsync(writing)
    expect("m1's own write", first.read_file("f"), b"one")
    first.close(writing)
    second.close(reading)
    first.create_many("others", 1200)
    first.open_file("f", "r")
    bed.kill_leader()
    fd = second.open_file("f", "+" if variant == "extend" else "r")
    expect("m2 after the election", second.read_all(fd), b"one")
    writing = first.open_file("f", "w")
    first.pwrite(writing, b"two", 0)
    first.fsync(writing)
    first.close(writing)
    if variant == "extend":
        second.pwrite(fd, second.read_all(fd) + b" more", 0)
        second.close(fd)
        expect_everywhere(bed, "f", b"two more")
    else:
        expect("m2 after m1's write", second.read_all(fd), b"two")


@case("mapping", "ftruncate", "truncate", "futimens", "two-mounts")
def a_dirty_mapping_neither_stalls_nor_undoes_a_write(bed, variant):
    if variant == "two-mounts":
        races.mapped_pages(bed, [0, 2], [1], ["ftruncate"], seconds=3)
    else:
        races.mapped_pages(bed, [0], [1], [variant], seconds=5 if variant == "ftruncate" else 2)


@case("later-append", "command", "webhdfs", "mount")
def an_append_follows_a_buffered_write(bed, variant):
    writer, fd = buffered_write(bed)
    if variant == "mount":
        other = bed.agent(1)
        other.write(other.open_file("f", "a"), b"third\n")
    else:
        bed.clients[variant].append("f", b"third\n")
    writer.close(fd)
    expect_everywhere(bed, "f", b"first\nsecond\nthird\n")


@case("later-truncate", "command", "webhdfs", "mount", "open")
def a_truncation_follows_a_buffered_write(bed, variant):
    writer, fd = buffered_write(bed)
    if variant == "open":
        bed.agent(1).open_file("f", "wt")
    else:
        (bed.agent(1) if variant == "mount" else bed.clients[variant]).truncate("f", 3)
    writer.close(fd)
    expect_everywhere(bed, "f", b"" if variant == "open" else b"fir")


@case("later-replace", "command", "s3")
def a_replacement_follows_a_buffered_write(bed, variant):
    writer, fd = buffered_write(bed)
    bed.clients[variant].replace("f", b"new")
    expect("the replaced file", writer.read_all(fd), b"first\nsecond\n")
    writer.close(fd)
    expect_everywhere(bed, "f", b"new")


@case("later-time", "path", "descriptor", "webhdfs")
def a_time_that_is_set_follows_a_buffered_write(bed, variant):
    writer, fd = buffered_write(bed)
    other = bed.clients[variant] if variant == "webhdfs" else bed.agent(1)
    other.set_mtime(other.open_file("f", "r") if variant == "descriptor" else "f", SET_TIME_NS)
    writer.close(fd)
    expect_everywhere(bed, "f", b"first\nsecond\n")
    for mount in range(3):
        expect(f"the mtime on m{mount + 1}", bed.agent(mount).stat("f").mtime_ns, SET_TIME_NS)


@case("later-setuid", "mount", "command")
def a_set_user_id_bit_follows_a_buffered_write(bed, variant):
    writer, fd = buffered_write(bed)
    (bed.agent(1) if variant == "mount" else bed.clients[variant]).chmod("f", 0o4755)
    writer.close(fd)
    expect_everywhere(bed, "f", b"first\nsecond\n")
    for mount in range(3):
        expect(f"the mode on m{mount + 1}", oct(bed.agent(mount).stat("f").mode & 0o7777), oct(0o4755))


@case("preempted-extension", "pwrite", "fallocate", "ftruncate")
def a_read_sees_another_mounts_write_while_its_own_mount_extends_the_file(bed, variant):
    """The extending process has no processor when its reply arrives, so its kernel keeps the old size."""
    extender, reader, writer, spinner = bed.agent(0), bed.agent(0, SECOND), bed.agent(1), bed.local_agent(ROOT)
    processors = sorted(os.sched_getaffinity(0))
    for agent, index in [(extender, 0), (spinner, 0), (reader, -1)]:
        agent.sched_setaffinity(0, [processors[index]])
    function, *arguments = {
        "pwrite": (os.pwrite, b"e" * PAGE, PAGE),
        "fallocate": (os.posix_fallocate, PAGE, PAGE),
        "ftruncate": (os.ftruncate, 2 * PAGE),
    }[variant]
    for number, name in enumerate("abcdef", 1):
        writer.write_file(name, b"", True)
        extended, read, written = (agent.open_file(name, "+") for agent in (extender, reader, writer))
        extender.pwrite(extended, b"e", 0)
        # The last byte makes the extension wait until this write is stored.
        writer.pwrite(written, b"w" * (PAGE + 1), 0)
        extender.submit(variant, function, extended, *arguments)
        time.sleep(number / 2000)
        spinner.submit("spin", calls.occupy_processor, 0.1)
        time.sleep(0.06)
        expect("the other mount's page", reader.pread(read, PAGE, 0), b"w" * PAGE)
        extender.result()
        spinner.result()


@case("growth", "open", "lock", "read", "fstat", "wait")
def calls_that_trust_the_size_see_growth(bed, variant):
    """Each call has its own file, so that none of them updates the size for another."""
    writer, reader = bed.agent(0), bed.agent(1)
    names, old, new = ["copy_file_range", "sendfile", "splice", "mapping"], b"a" * PAGE, b"b" * PAGE
    descriptors = {}
    for name in names:
        writer.write_file(name, old, True)
        descriptors[name] = reader.open_file(name, "r")
        expect("the first page", reader.load(descriptors[name], 0, PAGE), old)
    for name in names:
        fd = writer.open_file(name, "a")
        writer.lock(fd, "flock", "exclusive")
        writer.write(fd, new)
        writer.fsync(fd)
        writer.lock(fd, "flock", "unlock")
        writer.close(fd)
    if variant == "wait":
        time.sleep(GROWTH_DELAY_S)
    for name, fd in descriptors.items():
        if variant == "open":
            reader.open_file(name, "r")
        elif variant == "lock":
            reader.lock(fd, "flock", "exclusive", 0, 0, True)
        elif variant == "read":
            reader.pread(fd, 1, PAGE)
        elif variant == "fstat":
            reader.stat(fd)
        if name == "copy_file_range":
            reader.copy_range(fd, reader.open_file("copy", "wc"), 0, 0, 1 << 20)
            found = reader.read_file("copy")
        elif name == "mapping":
            found = reader.load(fd, 0, 2 * PAGE)
        else:
            found = reader.send_all(fd) if name == "sendfile" else reader.splice_all(fd)
        expect(name, found, old + new)


@case("direct-read-growth")
def a_mapping_has_all_that_a_direct_read_has_returned(bed):
    writer, reader = bed.agent(0), bed.agent(1)
    writer.write_file("f", b"a" * PAGE, True)
    reader.read_all(reader.open_file("f", "r"))
    writing = writer.open_file("f", "+")
    # This write meets an open descriptor, so the reader's next one bypasses the page cache.
    writer.pwrite(writing, b"b", 0)
    reading = reader.open_file("f", "r")
    for end in range(PAGE, 6 * PAGE, PAGE):
        writer.pwrite(writing, b"c" * PAGE, end)
        expect("a read at the end", reader.pread(reading, 2 * PAGE, end), b"c" * PAGE)
        expect("the mapping", reader.load(reading, end, PAGE), b"c" * PAGE)


@case("stored-growth", "close", "fsync", "ftruncate", "fallocate")
def an_open_file_has_the_size_that_another_mount_has_stored(bed, variant):
    """The reader makes no call that would ask for the size. Repeated syncs go to a journal instead of the leader."""
    writer, reader = bed.agent(0), bed.agent(1)
    for read in (lambda fd, _: reader.send_all(fd), lambda fd, size: reader.load(fd, 0, size)):
        content = b"a" * PAGE
        writer.write_file("f", content)
        fd, target = reader.open_file("f", "r"), writer.open_file("f", "w")
        for _ in range(12):
            new = b"b" * PAGE if variant in ("close", "fsync") else bytes(PAGE)
            if variant == "ftruncate":
                writer.truncate(target, len(content) + PAGE)
            elif variant == "fallocate":
                writer.fallocate(target, 0, len(content), PAGE)
            else:
                writer.pwrite(target, new, len(content))
            if variant == "fsync":
                writer.fsync(target)
            else:
                writer.close(target)
                target = writer.open_file("f", "w")
            content += new
            expect("the content on m2", read(fd, len(content)), content)
        reader.close(fd)
        writer.close(target)


@case("overtaken-size", "sendfile", "splice")
def an_open_has_the_size_although_a_lookup_overtook_its_reply(bed, variant):
    """While the open waits for the writer's size, the kernel gets the old size from a look-up, and ignores the new one."""
    reader, other = bed.agent(1), bed.agent(1)
    buffered_write(bed)
    bed.pause(0, 1.5)
    reader.submit("open_file", calls.open_file, "f", "r")
    time.sleep(0.5)
    # `O_PATH` makes the kernel look the name up without asking for the attributes.
    other.submit("open", os.open, "f", os.O_PATH)
    other.result()
    fd = reader.result()
    expect(variant, reader.send_all(fd) if variant == "sendfile" else reader.splice_all(fd), b"first\nsecond\n")


def rewrite(path: str, seconds: float) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        with open(path, "wb", buffering=0) as file:
            file.write(b"x" * 3000)


def count_reads_of_zeros(path: str, seconds: float) -> int:
    end, count = time.monotonic() + seconds, 0
    while time.monotonic() < end:
        with open(path, "rb", buffering=0) as file:
            count += b"\0" in file.read(PAGE)
    return count


@case("rewritten-file")
def readers_of_a_file_that_another_mount_rewrites_get_no_zeros(bed):
    """The race is rare, so the case also checks that such readers bypass the cache, which needs Linux 6.6."""
    if tuple(map(int, os.uname().release.split(".")[:2])) < (6, 6):
        return
    writer, readers = bed.agent(0), [bed.agent(1) for _ in range(6)]
    writer.write_file("f", b"x")
    readers[0].open_file("f", "r")
    writer.write_file("f", b"x")
    fd = readers[0].open_file("f", "r")
    before = bed.fuse_calls()
    for _ in range(50):
        readers[0].pread(fd, 1, 0)
    require(bed.fuse_calls() - before >= 50, "the kernel served the reads from its cache")

    writer.submit("rewrite", rewrite, "f", 3)
    for reader in readers:
        reader.submit("count_reads_of_zeros", count_reads_of_zeros, "f", 3)
    expect("the reads of zeros", [reader.result() for reader in readers], [0] * len(readers))
    writer.result()


@case("mapped-growth", "flock", "posix", "ofd")
def a_mapping_grows_under_a_lock(bed, variant):
    agents = [bed.agent(0), bed.agent(1)]
    agents[0].write_file("f", b"\1" * PAGE, True)
    descriptors = [agent.open_file("f", "+") for agent in agents]
    for page in range(1, 12):
        agent, fd = agents[page % 2], descriptors[page % 2]
        agent.lock(fd, variant, "exclusive", 0, 0, True)
        expect(f"page {page - 1}", agent.load(fd, (page - 1) * PAGE, PAGE), bytes([page]) * PAGE)
        agent.pwrite(fd, bytes([page + 1]) * PAGE, page * PAGE)
        agent.lock(fd, variant, "unlock")


def private_file_under_quota(bed, flag):
    """Returns the owner's agent. The file is in a new directory, which is delegated to m1."""
    bed.agent(0, ROOT).mkdir("scratch", 0o777)
    bed.set_quota("scratch", flag)
    owner = bed.agent(0)
    owner.mkdir("scratch/d", 0o777)
    owner.write_file("scratch/d/f", b"secret\n")
    return owner


@case("owner-quota-chown", "path", "descriptor")
def a_new_owner_applies_at_once(bed, variant):
    old, path = private_file_under_quota(bed, "--each-user"), "scratch/d/f"
    root, new = bed.agent(0, ROOT), bed.agent(0, SECOND)
    old.chmod(path, 0o600)
    root.chown(root.open_file(path, "r") if variant == "descriptor" else path, SECOND.uid, -1)
    expect("the owner on m1", root.stat(path).uid, SECOND.uid)
    expect("the new owner's read", new.read_file(path), b"secret\n")
    expect_error("the old owner's open", errno.EACCES, old.open_file, path, "a")
    expect_error("the old owner's chmod", errno.EPERM, old.chmod, path, 0o666)
    root.fsync(root.open_file(".", "r"))
    expect("the owner on m2", bed.agent(1).stat(path).uid, SECOND.uid)


@case("owner-quota-chgrp", "each-user", "each-group")
def a_new_group_applies_at_once(bed, variant):
    owner, path = private_file_under_quota(bed, f"--{variant}"), "scratch/d/f"
    owner.chmod(path, 0o640)
    owner.chown(path, -1, SHARED_GROUP)
    expect("the group on m1", owner.stat(path).gid, SHARED_GROUP)
    expect("a member's read", bed.agent(0, SECOND).read_file(path), b"secret\n")
    expect("the group on m2", bed.agent(1).stat(path).gid, SHARED_GROUP)


@case("unsynced", "stat", "listing", "command-stat", "command", "s3", "webhdfs")
def a_client_without_the_file_open_sees_a_returned_write(bed, variant):
    """The first look at each write is the one under test, because any look can make the writer store its data."""
    (writer, fd), other, content = buffered_write(bed), bed.agent(1), b"first\nsecond\n"
    for number in range(4):
        if variant in ("stat", "listing"):
            found = other.stat("f") if variant == "stat" else other.list_long(".")["f"]
            expect("the size on m2", found.size, len(content))
            expect("the mtime on m2 and on m1", found.mtime_ns, writer.stat(fd).mtime_ns)
        elif variant == "command-stat":
            expect("the mtime of `dfs stat`", bed.clients["command"].mtime_ns("f"), writer.stat(fd).mtime_ns)
        elif number % 2:
            expect("the size", bed.clients[variant].size("f"), len(content))
        else:
            expect("the content", bed.clients[variant].read("f"), content)
        before = writer.stat(fd).mtime_ns
        # Longer than a tick of the kernel's clock.
        time.sleep(0.011)
        writer.pwrite(fd, b"more\n", len(content))
        content += b"more\n"
        require(writer.stat(fd).mtime_ns > before, "a write did not advance the mtime")


@case("open-descriptor", "command", "webhdfs")
def an_open_descriptor_sees_another_client_at_once(bed, variant):
    client, reader, content = bed.clients[variant], bed.agent(1), b"first\n"
    bed.agent(0).write_file("f", content, True)
    fd = reader.open_file("f", "r")
    for number in range(4):
        expect("the content", reader.read_all(fd), content)
        client.append("f", b"second\n")
        content += b"second\n"
        expect("the content after an append", reader.read_all(fd), content)
        content = content[:-3]
        client.truncate("f", len(content))
        expect("the mapping after a truncation", reader.load(fd, 0, PAGE), content.ljust(PAGE, b"\0"))
        expect("the size after a truncation", reader.stat(fd).size, len(content))
        client.chmod("f", 0o644 + number)
        expect("the mode", oct(reader.stat(fd).mode & 0o777), oct(0o644 + number))


@case("set-id", "pwrite", "append", "fallocate", "copy")
def a_write_removes_the_set_id_bit_that_another_mount_has_set(bed, variant):
    writer, root = bed.agent(0), bed.agent(1, ROOT)
    writer.write_file("f", b"")
    writer.write_file("source", b"copied")
    fd, source = writer.open_file("f", "a" if variant == "append" else "+"), writer.open_file("source", "r")
    writer.write(fd, b"first")
    root.chown("f", 0, 0)
    root.chmod("f", 0o4755)
    if variant == "fallocate":
        writer.fallocate(fd, 0, 0, PAGE)
    elif variant == "copy":
        writer.copy_range(source, fd, 0, 0, 6)
    else:
        writer.write(fd, b"second")
    writer.close(fd)
    expect("the mode", oct(root.stat("f").mode & 0o7777), oct(0o755))


@case("future-mtime")
def a_write_replaces_a_time_in_the_future(bed):
    writer, fd = buffered_write(bed)
    future_ns = time.time_ns() + 3600 * 10**9
    bed.agent(1).set_mtime("f", future_ns)
    writer.pwrite(fd, b"third", 0)
    require(writer.stat(fd).mtime_ns < future_ns, "the writing mount still shows the time that was set")


@case("paused-writer")
def a_listing_waits_for_a_writer_that_is_slow_to_answer(bed):
    buffered_write(bed)
    bed.pause(0, 3)
    expect("the size in `dfs ls`", bed.clients["command"].listed_size("f"), len(b"first\nsecond\n"))


@case("allocation-mtime")
def a_buffered_write_does_not_turn_back_the_time_of_a_later_allocation(bed):
    writer, fd = buffered_write(bed)
    time.sleep(0.011)
    writer.fallocate(fd, 0, 0, PAGE)
    allocated_ns = writer.stat(fd).mtime_ns
    writer.close(fd)
    expect("the mtime after the close", bed.agent(1).stat("f").mtime_ns, allocated_ns)


@case("two-writers-mtime")
def a_buffered_write_does_not_turn_back_the_time_of_a_later_write(bed):
    first, second = bed.agent(0), bed.agent(1)
    first.write_file("f", bytes(4 * PAGE), True)
    fd, other = first.open_file("f", "+"), second.open_file("f", "+")
    second.pwrite(other, b"takes the end", 3 * PAGE)
    first.pwrite(fd, b"earlier", 0)
    time.sleep(0.011)
    second.pwrite(other, b"later", 3 * PAGE)
    second.close(other)
    shown_ns = first.stat(fd).mtime_ns
    expect("the mtime on m3 and on m1", bed.agent(2).stat("f").mtime_ns, shown_ns)
