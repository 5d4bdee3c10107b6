import signal
import subprocess
import sys
from pathlib import Path

import pytest
import torch
import torch.distributed.checkpoint as dcp
from torch.utils.data import DataLoader

from bed import DEADLINE_S, examples, open_requests, output, python
from dfs import DfsFileSystem
from dfs.torch import FileDataset


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_a_data_loader_opens_each_batch_with_one_request(fs, top, cluster, method):
    fs.pipe(contents := {f"{top}/{number}": bytes([number]) * 1000 for number in range(64)})
    dataset = FileDataset(f"dfs://{top}")
    assert dataset[0] == bytes(1000)
    loader = DataLoader(dataset, 16, shuffle=True, num_workers=2, multiprocessing_context=method, timeout=DEADLINE_S)
    for _ in range(2):
        before = open_requests(cluster)
        assert sorted(sample for batch in loader for sample in batch) == list(contents.values())
        assert open_requests(cluster) - before == 4


class OwnSamples(FileDataset):
    def __getitem__(self, index: int) -> bytes:
        return super().__getitem__(index) + b"!"


class OwnBatches(FileDataset):
    def __getitems__(self, indices: list[int]) -> list[bytes]:
        return [sample + b"!" for sample in super().__getitems__(indices)]


class OwnSamplesAndBatches(OwnSamples, OwnBatches):
    pass


@pytest.mark.parametrize("subclass", [OwnSamples, OwnBatches, OwnSamplesAndBatches])
def test_a_subclass_changes_each_sample_once(fs: DfsFileSystem, top: str, subclass: type[FileDataset]) -> None:
    fs.pipe(contents := {f"{top}/a": b"a", f"{top}/b": b"b"})
    dataset = subclass(list(contents))
    assert [dataset[0], dataset[1]] == list(next(iter(DataLoader(dataset, 2)))) == [b"a!", b"b!"]


def test_a_checkpoint_with_a_killed_process_does_not_load_and_the_earlier_one_does(fs, top, tmp_path):
    script = [sys.executable, Path(__file__).with_name("save_checkpoints.py"), tmp_path / "group", f"dfs://{top}"]
    ranks = [subprocess.Popen([*script, rank]) for rank in "01"]
    try:
        codes = [rank.wait(2 * DEADLINE_S) for rank in ranks]
    finally:
        for rank in ranks:
            rank.kill()
    assert codes[0] != 0 and codes[1] == -signal.SIGKILL
    assert fs.ls(f"{top}/killed", detail=False) == [f"{top}/killed/__0_0.distcp"]
    state = {f"{rank}.{layer}": torch.empty(1 << 20) for rank in range(2) for layer in range(4)}
    with pytest.raises(dcp.CheckpointException):
        dcp.load(state, checkpoint_id=f"dfs://{top}/killed")
    dcp.load(state, checkpoint_id=f"dfs://{top}/complete")
    assert all((tensor == float(name)).all() for name, tensor in state.items())


def test_all_examples_of_the_manual_run(tmp_path: Path) -> None:
    assert len(examples()) == 6
    # Python's default workers import the main module again, so they need the loader's example in a file of its own.
    python("\n".join(["import multiprocessing; multiprocessing.set_start_method('fork')", *examples()]))
    (loader,) = (example for example in examples() if "DataLoader" in example)
    (tmp_path / "loader.py").write_text(loader)
    output(sys.executable, str(tmp_path / "loader.py"))
