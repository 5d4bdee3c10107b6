import errno
import io
import os
import sys
from concurrent.futures import ThreadPoolExecutor

import fsspec
import pytest

from bed import MIB, command, fails, python, with_key
from dfs import DfsFileSystem


def test_a_flush_appends_in_place_and_so_does_a_failed_block(fs, top):
    with fs.open(path := f"{top}/new/log", "ab") as file:
        file.write(b"one")
        file.flush()
        assert fs.cat(path) == b"one"
    before, large = fs.info(path), os.urandom(2 * MIB + 1)
    with pytest.raises(KeyError), fsspec.open(f"dfs://{path}", "ab") as file:
        assert (file.tell(), file.write(large), file.tell()) == (3, len(large), 3 + len(large))
        raise KeyError
    assert fs.cat(path) == b"one" + large
    assert (before["mode"], before["ino"]) == (0o644, fs.info(path)["ino"])


def test_concurrent_clients_neither_lose_nor_split_a_write(fs, path):
    lines = [letter * size for letter in "abc" for size in (1, 5000, MIB - 1, 2, MIB // 2)]

    def append(number):
        # Another timeout gives another session.
        with DfsFileSystem(timeout=100 + number).open(path, "a") as file:
            file.writelines(f"{line}\n" for line in lines[number::3])

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(append, range(3)))
    assert sorted(map(hash, fs.read_text(path).split())) == sorted(map(hash, lines))


@pytest.mark.parametrize("options", [{"encoding": "utf-16"}, {"compression": "gzip"}, {"compression": "xz"}], ids=str)
def test_appended_text_continues_its_encoding_and_compression(fs, path, options):
    for opener in (fs.open, fsspec.open, fs.open):
        with opener(f"dfs://{path}", "at", **options) as file:
            file.write("é")
    assert fs.read_text(path, **options) == "ééé"


def test_an_unclosed_file_is_flushed_once_even_after_a_fork(fs, path):
    python(f"""
import dfs, os
dfs.DfsFileSystem().open("{path}", "a").write("collected, ")
file = dfs.DfsFileSystem().open("{path}", "a")
file.write("open")
if os.fork():
    assert os.wait()[1] == 0""")
    assert fs.cat(path) == b"collected, open"


def test_exit_handlers_and_wrappers_can_still_append(fs, path):
    python(f"""
import atexit, fsspec
atexit.register(lambda: file.write("at exit"))
file = fsspec.open("dfs://{path}", "at").open()
file.write("in the wrapper, ")""")
    assert fs.cat(path) == b"in the wrapper, at exit"


def test_no_data_follows_a_failed_append(fs, top, path):
    command("quota", "set", top, "--bytes=1M")
    file = fs.open(path, "ab")
    with fails(errno.EDQUOT):
        file.write(bytes(8 * MIB))
    for call in (lambda: file.write(b"x"), file.close):
        with fails(errno.EDQUOT, "earlier append"):
            call()
    assert file.closed


def test_an_append_follows_a_link_and_refuses_what_it_cannot_do(fs, top, path):
    fs.pipe(path, b"old")
    command("ln", "-s", "file", f"{top}/link")
    with fs.open(f"{top}/link", "ab") as file:
        file.write(b"er")
        with pytest.raises(io.UnsupportedOperation):
            file.seek(0)
    with fails(errno.EISDIR):
        fs.open(top, "ab")
    with fails(errno.EACCES):
        with_key("--user=1000:1000").open(path, "ab")
    with fails(errno.EBUSY), fs.transaction:
        fs.open(path, "ab")
    with pytest.raises(io.UnsupportedOperation, match="zip"):
        fs.open(path, "ab", compression="zip")
    assert fs.cat(path) == b"older"


def after_native_call(name, handler):
    """Runs `handler` once, where Python could run a signal handler."""

    def hook(_, event, function):
        if event == "c_return" and function.__qualname__ == name:
            sys.setprofile(None)
            handler()

    sys.setprofile(hook)


@pytest.mark.parametrize(("mode", "native"), [("ab", "AppendHandle.append"), ("wb", "WriteHandle.write")])
def test_a_signal_handler_cannot_enter_an_interrupted_write(fs, path, mode, native):
    def handler():
        while calls:
            with pytest.raises(RuntimeError, match="reentrant"):
                calls.pop()()

    with fs.open(path, mode) as file:
        calls = [file.close, lambda: file.write(b"signal")]
        after_native_call(native, handler)
        file.write(content := os.urandom(MIB + 1))
    assert not calls and fs.cat(path) == content


@pytest.mark.parametrize("kind", [KeyboardInterrupt, SystemExit])
def test_closing_does_not_replace_the_exception_that_interrupted_an_append(fs, path, kind):
    def handler():
        raise kind

    with pytest.raises(kind), fs.open(path, "a") as file:
        after_native_call("AppendHandle.append", handler)
        print("once", file=file, flush=True)
    assert fs.cat(path) == b"once\n"
