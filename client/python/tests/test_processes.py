import errno
import multiprocessing
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from bed import DEADLINE_S, MIB, fails

pytestmark = pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")


def in_child(work, *arguments, method="fork"):
    child = multiprocessing.get_context(method).Process(target=work, args=arguments)
    child.start()
    child.join(DEADLINE_S)
    child.kill()
    assert child.exitcode == 0


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_a_child_uses_the_cluster_of_its_parent(fs, path, method, monkeypatch):
    monkeypatch.setenv("DFS_CLUSTER", "/missing")
    in_child(fs.pipe, path, b"child", method=method)
    assert fs.cat(path) == b"child"


def test_children_and_grandchildren_work_while_threads_of_the_parent_read(fs, path):
    fs.pipe(path, content := os.urandom(MIB))
    stop = threading.Event()

    def read(generations=0):
        assert fs.cat([path])[path] == content
        if generations:
            in_child(read, generations - 1)

    def keep_reading():
        while not stop.is_set():
            read()

    with ThreadPoolExecutor(2) as pool:
        readers = [pool.submit(keep_reading) for _ in range(2)]
        try:
            for _ in range(8):
                read(generations=2)
        finally:
            stop.set()
    assert [reader.exception() for reader in readers] == [None, None]


def test_a_child_works_without_memory_files(fs, path, monkeypatch):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    in_child(fs.touch, path)
    assert fs.exists(path)


def test_a_child_can_read_inherited_files_but_not_write_them(fs, top, path):
    fs.pipe(path, content := os.urandom(MIB))

    def child():
        assert reader.read() == content[5:]
        reader.close()
        for call in (lambda: writer.write(b"child"), writer.close):
            with fails(errno.EBADF):
                call()
        writer.discard()

    with fs.open(path) as reader, fs.open(f"{top}/new", "wb") as writer:
        writer.write(reader.read(5))
        fs.pipe(path, b"replaced")
        in_child(child)
        writer.write(reader.read())
    assert fs.cat(f"{top}/new") == content
