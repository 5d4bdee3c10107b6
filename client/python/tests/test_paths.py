import errno
import os
import tomllib

import fsspec
import pytest

from bed import command, fails, python
from dfs import DfsFileSystem


def test_the_cluster_is_found_as_by_the_command_line(cluster, tmp_path, monkeypatch):
    script = "import dfs; print(dfs.DfsFileSystem().cluster, end='')"
    without = {name: value for name, value in os.environ.items() if name != "DFS_CLUSTER"}
    command("mount", tmp_path)
    try:
        for directory in (cluster.parent, tmp_path):
            assert python(script, cwd=directory, env=without) == DfsFileSystem().cluster
    finally:
        command("umount", tmp_path)
    monkeypatch.setenv("DFS_CLUSTER", str(tmp_path))
    with fails(errno.ENOENT, "cluster.toml"):
        DfsFileSystem()
    assert DfsFileSystem(cluster).isdir("/")


def test_the_word_after_two_slashes_must_name_the_cluster(fs, top, path, cluster):
    config = tomllib.loads((cluster / "cluster.toml").read_text())
    for word in (config["cluster"][:8], config["namenodes"][0]["addr"], "nn1"):
        with fsspec.open(f"dfs://{word}{path}", "w") as file:
            file.write(word)
        assert fs.cat(f"dfs://{word}{top}/*") == {f"dfs://{word}{path}": word.encode()}
    for call in (fs.rm, fs.exists, fs.find, fs.touch, lambda url: fsspec.open(url).open()):
        with fails(errno.EINVAL, "does not name this cluster"):
            call(f"dfs://backup{path}")
    fs.mkdir("/nn1")
    with fails(errno.EINVAL, "ambiguous"):
        fs.rm(f"dfs://nn1{path}")
    assert fs.cat(f"dfs:{path}") == b"nn1"


def test_doubtful_removals_are_refused(fs, top, path):
    fs.pipe(path, b"x")
    command("ln", "-s", top, f"{top}/link")
    for doubtful in ("", "/", "dfs://", top[1:], f"{top}/.", f"{path}/..", f"{top}/link/../file"):
        with fails(errno.EINVAL):
            fs.rm(doubtful, recursive=True)
    with fails(errno.ENOTDIR):
        fs.rm(f"{top}/link/", recursive=True)
    with fails(errno.EISDIR):
        fs.rm(top)
    assert fs.cat(f"{top}/..{top}/.//file") == b"x"


def test_a_link_to_a_directory_is_not_entered(fs, top, path):
    fs.touch(path)
    command("ln", "-s", top, f"{top}/link")
    assert fs.find(top) == [path, f"{top}/link"]
    with pytest.warns(RuntimeWarning, match="does not follow"):
        fs.cp(top, f"{top}-copy", recursive=True)
    fs.rm(f"{top}/link", recursive=True)
    assert fs.ls(top, detail=False) == [path]


def test_names_are_literal_and_can_be_any_bytes(fs, top):
    plain, brackets, binary = (f"{top}/{name}" for name in ("a1", "a[1]", os.fsdecode(b"\xff\n#")))
    fs.pipe({plain: b"1", brackets: b"2", binary: b"3"})
    assert fs.cat(brackets) == b"2"
    fs.rm(brackets)
    assert fs.cat(f"{top}/*") == {plain: b"1", binary: b"3"}


def test_a_move_is_a_rename_that_cannot_lose_its_source(fs, top, path):
    fs.pipe(path, b"x")
    inode, moved = fs.info(path)["ino"], f"{top}/b/file"
    fs.mkdir(f"{top}/a")
    fs.mv(path, f"dfs://{path}")
    fs.mv(f"{top}/f*", f"{top}/a")
    fs.mv(f"{top}/a", f"{top}/b")
    command("ln", "-s", moved, path)
    for source, target in ((path, moved), ([path, moved], "/"), (top, f"{top}/b")):
        with fails(errno.EINVAL):
            fs.mv(source, target)
    with fails(errno.ENOTDIR):
        fs.mv(moved, f"{top}/missing/")
    assert fs.info(moved)["ino"] == inode


def test_the_trash_keeps_new_trees_and_the_matches_of_patterns(fs, top, path):
    command("trash", "keep", "1h")
    fs.pipe(path, b"x")
    for removed, restored in ((f"{top}/*", path), (top, top)):
        fs.rm(removed, recursive=True)
        command("trash", "restore", restored)
    command("trash", "keep", "0")
    assert fs.cat(path) == b"x"
