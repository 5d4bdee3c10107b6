import os
import uuid

import pytest

from bed import command
from dfs import DfsFileSystem


@pytest.fixture(scope="session", autouse=True)
def cluster(tmp_path_factory):
    """The suite has its own cluster, because it pauses and restarts nodes."""
    directory = tmp_path_factory.mktemp("cluster") / "dfs-data"
    os.environ["DFS_CLUSTER"] = str(directory / "cluster.toml")
    os.environ["DFS_TEST_NO_TRASH"] = "true"
    os.umask(0o022)
    try:
        command("up", "--namenodes=1", "--datanodes=3")
        yield directory
    finally:
        command("down")


@pytest.fixture
def fs():
    return DfsFileSystem()


@pytest.fixture
def top(fs):
    """An empty directory."""
    path = f"/{uuid.uuid4().hex}"
    fs.mkdir(path)
    return path


@pytest.fixture
def path(top):
    return f"{top}/file"
