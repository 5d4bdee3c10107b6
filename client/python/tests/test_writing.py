import errno
import io
import multiprocessing
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import fsspec
import pytest

from bed import DEADLINE_S, MIB, command, fails, python, report, wait_until

OPENERS = {
    "binary": lambda fs, path: fs.open(path, "wb"),
    "text": lambda fs, path: fs.open(path, "w"),
    "gzip": lambda fs, path: fs.open(path, "wb", compression="gzip"),
    "zip text": lambda fs, path: fs.open(path, "w", compression="zip"),
    "wrapped": lambda fs, path: io.TextIOWrapper(io.BufferedWriter(fs.open(path, "wb"))),
    "url": lambda _, path: fsspec.open(f"dfs://{path}", "wb"),
    "url text": lambda _, path: fsspec.open(f"dfs://{path}", "w"),
    "gzip url text": lambda _, path: fsspec.open(f"dfs://{path}", "w", compression="gzip"),
}


def write(file):
    file.write("new" if isinstance(file, io.TextIOBase) else b"new")
    file.flush()


@pytest.mark.parametrize("kind", OPENERS)
def test_only_a_block_that_succeeds_publishes(fs, top, path, kind):
    fs.pipe(path, b"old")
    with pytest.raises(KeyError), OPENERS[kind](fs, path) as file:
        write(file)
        raise KeyError
    with pytest.warns(RuntimeWarning, match="never closed"):
        write(OPENERS[kind](fs, path).__enter__())
    with OPENERS[kind](fs, path) as file:
        write(file)
        assert fs.cat(top, recursive=True) == {path: b"old"}
    assert fs.read_text(path, compression=kind.split()[0] if "zip" in kind else None) == "new"


@pytest.mark.parametrize("mode", ["wb", "w"])
def test_close_in_an_exception_handler_publishes_or_raises(fs, top, mode):
    closed, committed = fs.open(f"{top}/closed", mode), fs.open(f"{top}/committed", mode)
    try:
        raise KeyError
    except KeyError:
        with pytest.raises(KeyError, match="discarded"):
            closed.close()
        committed.commit()
        fs.open(f"{top}/rescued", mode).close()
    with fails(errno.ECANCELED):
        closed.close()
    assert fs.ls(top, detail=False) == [f"{top}/committed", f"{top}/rescued"]


def writing(opened):
    with opened as file:
        write(file)
        yield


@pytest.mark.parametrize("kind", OPENERS)
def test_a_closed_generator_publishes_unless_a_failure_closes_it(fs, path, kind):
    next(generator := writing(OPENERS[kind](fs, path)))
    with pytest.warns(RuntimeWarning, match="GeneratorExit"), pytest.raises(KeyError), closing(generator):
        raise KeyError
    assert not fs.exists(path)
    with closing(writing(OPENERS[kind](fs, path))) as generator:
        next(generator)
    assert fs.read_text(path, compression=kind.split()[0] if "zip" in kind else None) == "new"


@pytest.mark.parametrize("ending", [StopIteration, StopAsyncIteration])
def test_close_at_the_end_of_an_iteration_publishes(fs, path, ending):
    write(file := fs.open(path, "wb"))
    try:
        raise ending
    except ending:
        file.close()
    assert fs.cat(path) == b"new"


@pytest.mark.parametrize("kind", ["text", "url"])
def test_an_exit_inside_the_block_discards_with_a_warning(fs, path, kind):
    with pytest.warns(RuntimeWarning, match="SystemExit"), pytest.raises(SystemExit), OPENERS[kind](fs, path):
        sys.exit(0)
    assert not fs.exists(path)


@pytest.mark.parametrize("ending", ["pass", "os._exit(0)"])
def test_a_process_that_ends_publishes_only_closed_files(fs, top, path, ending):
    python(f"""
import dfs, os
fs = dfs.DfsFileSystem()
file = fs.open("{top}/open", "w")
file.write("x" * 3_000_000)
def suspended():
    with fs.open("{top}/suspended", "w"):
        yield
next(generator := suspended())
fs.pipe("{path}", b"closed")
{ending}""")
    assert fs.cat(top, recursive=True) == {path: b"closed"}


def test_a_write_beyond_the_quota_cannot_be_published_and_frees_its_share(fs, top, path):
    command("quota", "set", top, "--bytes=3M")
    fs.pipe(path, b"old")
    file = fs.open(path, "wb")
    for call in (lambda: file.write(bytes(8 * MIB)), lambda: file.write(b"x"), file.close, file.close):
        with fails(errno.EDQUOT):
            call()
    wait_until(lambda: report("quota", "get", top)["quotas"][0]["used_files"] == 2)
    assert fs.cat(path) == b"old"


def test_of_two_exclusive_writers_the_first_to_close_wins(fs, path):
    with fails(errno.EEXIST), fs.open(path, "xb"):
        fs.pipe(path, b"first", mode="create")
    assert fs.cat(path) == b"first"


def test_concurrent_writers_and_readers_see_whole_files(fs, path):
    versions = [bytes([number]) * (1000 + number) for number in range(40)]

    def replace(content):
        fs.pipe(path, content)
        return {fs.cat(path), fs.cat([path])[path]}

    with ThreadPoolExecutor(4) as pool:
        assert set().union(*pool.map(replace, versions)) <= set(versions)


def test_a_transaction_publishes_at_its_end_unless_it_fails(fs, top, path):
    with pytest.raises(KeyError), fs.transaction:
        fs.pipe(f"{top}/failed", b"x")
        raise KeyError
    with fails(errno.ECANCELED), fs.transaction:
        fs.open(f"{top}/abandoned", "wb").write(b"x")
    with fs.transaction:
        fs.write_text(path, "text")
        assert fs.ls(top) == []
    assert fs.cat(top, recursive=True) == {path: b"text"}


def test_a_copy_shares_the_extents(fs, top, path):
    fs.pipe(path, content := os.urandom(3 * MIB))
    fs.cp(path, copy := f"{top}/copy")
    assert report("info", copy)["extents"] == report("info", path)["extents"]
    assert fs.cat(copy) == content


@pytest.mark.parametrize(("name", "mode", "trash"), [("a/b/new", "xb", "0"), ("link/old", "wb", "1d")])
def test_a_writer_outlasts_the_directories_that_s3_removes(fs, top, name, mode, trash):
    fs.makedirs(f"{top}/a/b")
    fs.pipe(f"{top}/a/b/old", b"old")
    command("ln", "-s", "a/b", f"{top}/link")
    command("setfattr", "-n", "user.dfs.s3", "-v", "implicit", f"{top}/a", f"{top}/a/b")
    command("trash", "keep", trash, "--min-age", "0")
    try:
        with fs.open(f"{top}/{name}", mode) as file:
            file.write(b"new")
            fs.rm(f"{top}/a/b/old")
            command("rmdir", f"{top}/a/b", f"{top}/a")
    finally:
        command("trash", "keep", "0", "--min-age", "10s")
    assert fs.cat(f"{top}/{name}") == b"new"
    # The gateway does not remove a private directory, and a new one would be open.
    command("chmod", "700", f"{top}/a")
    with fails(errno.ESTALE), fs.open(f"{top}/a/b/secret", "wb"):
        command("rm", "-r", f"{top}/a")
    assert not fs.exists(f"{top}/a")


def test_a_writer_whose_directory_was_removed_fails(fs, top, path):
    with fails(errno.ESTALE), fs.open(path, "wb"):
        fs.rmdir(top)


@pytest.mark.parametrize("mode", ["a+b", "r+b", "w+"])
def test_modes_that_update_a_file_are_refused(fs, path, mode):
    with pytest.raises(io.UnsupportedOperation):
        fs.open(path, mode)


def test_a_second_transaction_is_refused_and_leaves_the_first_intact(fs, path):
    with fs.transaction:
        fs.pipe(path, b"first")
        with fails(errno.EBUSY), fs.transaction:
            pass
    assert fs.cat(path) == b"first"


def test_a_forked_child_does_not_inherit_a_transaction(fs, path):
    with fs.transaction:
        child = multiprocessing.get_context("fork").Process(target=fs.pipe, args=(path, b"child"))
        child.start()
        child.join(DEADLINE_S)
    assert fs.cat(path) == b"child"


@pytest.mark.parametrize("moment", [("start", "return"), ("complete", "call")])
def test_an_interrupted_transaction_does_not_hold_back_later_writes(fs, path, moment):
    def interrupt(frame, event, _):
        if (frame.f_code.co_name, event) == moment:
            raise KeyboardInterrupt

    fs = type(fs)(skip_instance_cache=True)
    # Python removes the function when it raises.
    sys.setprofile(interrupt)
    with pytest.raises(KeyboardInterrupt), fs.transaction:
        pass
    fs.pipe(path, b"later")
    assert fs.cat(path) == b"later"


def test_a_transaction_neither_removes_nor_copies_what_it_is_replacing(fs, top, path):
    fs.pipe(path, b"old")
    for call in lambda: fs.rm(path), lambda: fs.mv(path, f"{path}2"), lambda: fs.cp(path, f"{path}2"):
        with fails(errno.EBUSY), fs.transaction:
            fs.pipe(path, b"new")
            call()
    assert fs.cat(top, recursive=True) == {path: b"old"}
