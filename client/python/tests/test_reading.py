import errno
import os
from pathlib import Path

import fsspec
import pytest

from bed import MIB, command, fails, open_requests, python
from dfs import DfsFileSystem


def test_seeks_and_ranges_match_slices(fs, path):
    content = os.urandom(9 * MIB + 8)
    with fs.open(path, "wb") as file:
        assert file.write(content[:8]) + file.write(memoryview(content)[8:].cast("Q")) == len(content)
    ranges = [(None, None), (5, 5 * MIB), (-7, None), (3, -3), (9, 2), (-99 * MIB, 4), (99 * MIB, None)]
    assert fs.cat_ranges([path] * len(ranges), *zip(*ranges, strict=True)) == [content[a:b] for a, b in ranges]
    with fs.open(path) as file:
        file.seek(-5, os.SEEK_END)
        assert file.read() == content[-5:]
        file.seek(7)
        assert file.read(6 * MIB) == content[7 : 6 * MIB + 7]


def test_a_list_of_files_takes_one_request_to_open_64(fs, top, cluster):
    contents = {f"{top}/{number}": b"%d" % number for number in range(100)}
    # A client opens a file separately while it reports that file's close to the leader.
    python(f"import dfs; dfs.DfsFileSystem().pipe({contents})")
    before = open_requests(cluster)
    assert fs.cat(list(contents)) == contents
    assert open_requests(cluster) - before == 2


def test_a_batch_has_an_error_for_each_bad_path(fs, top, path):
    fs.pipe(path, b"x")
    paths = [f"{top}/missing", top, path, f"{path}/below"]
    results = fs.cat_ranges(paths, 0, 1)
    assert list(map(type, results)) == [FileNotFoundError, IsADirectoryError, bytes, NotADirectoryError]
    assert results[0].filename == paths[0]
    assert fs.cat(paths, on_error="omit") == {path: b"x"}
    with fails(errno.ENOENT):
        fs.cat([path, paths[0]])


def test_a_reader_and_a_snapshot_keep_a_replaced_file(fs, path):
    fs.pipe(path, b"old")
    command("snapshot", "create", "before")
    with fs.open(path) as file:
        fs.pipe(path, b"new")
        assert file.read() == b"old"
    past = f"/.snapshots/before{path}"
    with fails(errno.EROFS):
        fs.pipe(past, b"x")
    assert fs.cat([past, path]) == {past: b"old", path: b"new"}
    fs.cp(past, path)
    assert fs.cat(path) == b"old"
    command("snapshot", "remove", "before")


def test_a_download_replaces_a_longer_file(fs, path, tmp_path):
    fs.pipe(path, b"new")
    (tmp_path / "file").write_text("longer")
    fs.get(path, str(tmp_path))
    assert (tmp_path / "file").read_text() == "new"


def test_the_block_cache_is_refused_with_an_alternative(fs: DfsFileSystem, path: str, tmp_path: Path) -> None:
    fs.pipe(path, b"x")
    with pytest.raises(AttributeError, match="use simplecache::"):
        fsspec.filesystem("blockcache", fs=fs, cache_storage=str(tmp_path / "blocks")).open(path)
    with fsspec.filesystem("simplecache", fs=fs, cache_storage=str(tmp_path / "files")).open(path) as file:
        assert file.read() == b"x"
