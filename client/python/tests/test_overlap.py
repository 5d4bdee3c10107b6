import errno
import os
import signal
import threading

import pytest
from fsspec.callbacks import Callback

from bed import DEADLINE_S, command, fails, wait_until
from dfs import DfsFileSystem
from dfs._reader import Reader
from dfs._writer import Writer

BOUND = 16


def before(monkeypatch, method, hook):
    """Calls `hook` with the first argument of each call of the method."""
    original = getattr(DfsFileSystem, method)
    monkeypatch.setattr(DfsFileSystem, method, lambda fs, *a, **k: (hook(a[0]), original(fs, *a, **k))[1])


@pytest.mark.parametrize("verb", ["put", "get", "cp", "pipe", "rm"])
def test_files_overlap_up_to_a_bound(fs, top, tmp_path, monkeypatch, verb):
    files = {f"f{number}": b"%d" % number for number in range(2 * BOUND)}
    fs.pipe({f"{top}/src/d/{name}": data for name, data in files.items()})
    fs.get(f"{top}/src", f"{tmp_path}/src", recursive=True)
    barrier, threads = threading.Barrier(BOUND, timeout=DEADLINE_S), set()

    def meet(path):
        if os.path.basename(path) in files:
            threads.add(threading.current_thread())
            barrier.wait()

    before(monkeypatch, f"{verb}_file", meet)
    if verb == "rm":
        fs.rm(f"{top}/src/d/*")
        assert fs.ls(f"{top}/src/d") == []
    elif verb == "get":
        fs.get(f"{top}/src", f"{tmp_path}/new", recursive=True)
        assert {file.name: file.read_bytes() for file in (tmp_path / "new/d").iterdir()} == files
    else:
        expected = {f"{top}/new/d/{name}": data for name, data in files.items()}
        if verb == "pipe":
            fs.pipe(expected)
        else:
            getattr(fs, verb)(f"{tmp_path if verb == 'put' else top}/src", f"{top}/new", recursive=True)
        assert fs.cat(f"{top}/new", recursive=True) == expected
    assert len(threads) == BOUND


def test_files_keep_their_order_where_it_matters(fs, top, tmp_path, monkeypatch):
    a, b, c = (f"{top}/{name}" for name in "abc")
    fs.pipe({a: b"a", b: b"b"})
    command("ln", "-s", ".", f"{top}/link")
    (tmp_path / "x").touch()
    (tmp_path / "y").hardlink_to(tmp_path / "x")
    threads = set()
    for method in "cp_file", "get_file", "pipe_file":
        before(monkeypatch, method, lambda _: threads.add(threading.current_thread()))
    fs.get([a, b], [f"{tmp_path}/x", f"{tmp_path}/y"])
    fs.cp([a, b], [c, a])
    fs.pipe({f"{top}/link/new": b"first", f"{top}/new": b"last"})
    with fs.transaction:
        fs.pipe({f"{top}/data": b"", f"{top}/done": b""})
    assert threads == {threading.current_thread()}
    assert [(tmp_path / "x").read_bytes(), *map(fs.cat, (a, c, f"{top}/new"))] == [b"b", b"b", b"a", b"last"]


def test_a_copy_reports_its_progress_and_its_first_error(fs, top, tmp_path):
    fs.pipe(files := {f"{top}/{size}": bytes(size) for size in (1, 2, 3)})
    callback, children = Callback(), {}
    callback.branched = lambda source, _: children.setdefault(source, Callback())
    fs.get(list(files), f"{tmp_path}/", callback=callback)
    assert (callback.size, callback.value, [children[path].value for path in files]) == (3, 3, [1, 2, 3])
    operands = [f"{top}/gone", f"{top}/lost", f"{top}/1"], [f"{top}/{name}" for name in "xyz"]
    with fails(errno.ENOENT, "gone"):
        fs.cp(*operands)
    fs.cp(*operands, on_error="ignore")
    assert fs.cat(f"{top}/z") == bytes(1)


@pytest.mark.parametrize("verb", ["put", "get"])
def test_ctrl_c_leaves_blocked_threads_behind_and_they_publish_nothing(fs, top, tmp_path, verb):
    fs.pipe({f"{top}/{name}": b"x" for name in "ab"})
    fs.get(f"{top}/*", f"{tmp_path}/")
    barrier = threading.Barrier(2, lambda: os.kill(os.getpid(), signal.SIGINT), DEADLINE_S)
    released, threads = threading.Event(), []

    def block():
        threads.append(threading.current_thread())
        barrier.wait()
        assert released.wait(DEADLINE_S)

    source, target = (tmp_path, top) if verb == "put" else (top, tmp_path)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with pytest.MonkeyPatch.context() as patch, pytest.raises(KeyboardInterrupt):
        # Each thread blocks when it has copied the data.
        if verb == "put":
            write = Writer.write
            patch.setattr(Writer, "write", lambda *a: (write(*a), block())[0])
        else:
            read = Reader.read
            patch.setattr(Reader, "read", lambda *a: read(*a) or block())
        getattr(fs, verb)([f"{source}/a", f"{source}/b"], [f"{target}/c", f"{target}/d"])
    released.set()
    wait_until(lambda: not any(thread.is_alive() for thread in threads))
    assert (fs.ls(top, detail=False), sorted(os.listdir(tmp_path))) == ([f"{top}/a", f"{top}/b"], ["a", "b"])
