"""A tree in two metadata groups. The test has its own cluster."""

from bed import command
from dfs import DfsFileSystem


def test_moves_copies_and_removals_cross_a_junction(tmp_path, monkeypatch):
    monkeypatch.setenv("DFS_CLUSTER", file := str(tmp_path / "data/cluster.toml"))
    try:
        command("up", "--namenodes=1", "--datanodes=1", "--replication=1", "--groups=2")
        fs = DfsFileSystem(file)
        fs.makedirs("/top/dir")
        fs.pipe("/top/dir/file", b"content")
        command("junction", "add", "/top/far", "--group=1")
        fs.mv("/top/dir", "/top/far")
        fs.cp("/top/far/dir/file", "/top/copy")
        assert fs.cat(fs.find("/top")) == {"/top/copy": b"content", "/top/far/dir/file": b"content"}
        assert fs.du("/top") == 14
        fs.rm("/top", recursive=True)
        assert not fs.exists("/top")
    finally:
        command("down")
