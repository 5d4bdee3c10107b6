"""Libraries that reach the cluster through fsspec."""

import os
import pickle
import re

import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
import xarray as xr
import zarr
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from tensorboard.compat.proto.event_pb2 import Event
from tensorboard.summary.writer.event_file_writer import EventFileWriter

FRAME = pd.DataFrame({"value": range(6)})
GRID = xr.Dataset({"height": (("x", "y"), np.arange(24.0).reshape(6, 4))})


@pytest.fixture(scope="module")
def datasets(tmp_path_factory):
    """The library reads these settings when it is imported."""
    os.environ.update(HF_HUB_OFFLINE="1", HF_DATASETS_OFFLINE="1", HF_HOME=str(tmp_path_factory.mktemp("hf")))
    import datasets

    return datasets


@pytest.mark.parametrize("shards", [None, (4,)])
def test_zarr_creates_updates_and_replaces_a_group(path, shards):
    url = f"dfs://{path}"
    zarr.open_group(url, mode="w").create_array("a", shape=(8,), chunks=(2,), shards=shards, dtype="i4")[:] = range(8)
    zarr.open_group(url, mode="r+")["a"][2:5] = 0
    group = zarr.open_group(url, mode="r")
    assert list(group) == ["a"] and group["a"][1:7].tolist() == [1, 0, 0, 0, 5, 6]
    assert list(zarr.open_group(url, mode="w")) == []


@pytest.mark.parametrize("is_url", [True, False])
def test_zarr_does_not_take_the_name_of_an_array_for_a_pattern(fs, path, is_url):
    group = pickle.loads(pickle.dumps(zarr.open_group(f"dfs://{path}" if is_url else fs.get_mapper(path), mode="w")))
    # zarr removes an array before it overwrites it, and removes a chunk that has only zeros.
    for name, value in ("u1", 7), ("u*", 0), ("u?", 0):
        group.create_array(name, shape=(2,), dtype="i4", overwrite=True)[:] = value
    assert group["u1"][:].tolist() == [7, 7]


def test_xarray_writes_extends_and_reads_zarr(path):
    url = f"dfs://{path}"
    GRID.chunk(x=3).to_zarr(url, consolidated=False)
    GRID.to_zarr(url, append_dim="x", consolidated=False)
    assert xr.open_zarr(url, consolidated=False).equals(xr.concat([GRID, GRID], "x"))


def test_xarray_sends_an_open_file_to_the_workers_of_dask(fs, path):
    fs.pipe(path, GRID.to_netcdf(engine="h5netcdf"))
    with fs.open(path) as file, xr.open_dataset(file, chunks={}) as opened:
        assert opened.compute(scheduler="processes", num_workers=1).equals(GRID)


@pytest.mark.parametrize("compression", [None, "gzip"])
def test_dask_writes_its_partitions_to_one_file(path, compression):
    url = f"dfs://{path}"
    dd.from_pandas(FRAME, npartitions=3).to_csv(url, single_file=True, index=False, compression=compression)
    assert dd.read_csv(url, compression=compression, blocksize=None).compute().equals(FRAME)


def test_tensorboard_reads_the_events_of_a_running_writer(path):
    writer, reader = EventFileWriter(f"dfs://{path}"), EventAccumulator(f"dfs://{path}")
    for step in range(3):
        writer.add_event(Event(step=step, summary={"value": [{"tag": "loss", "simple_value": step}]}))
        writer.flush()
        assert [scalar.value for scalar in reader.Reload().Scalars("loss")] == list(range(step + 1))
    writer.close()


def test_hugging_face_streams_the_url_that_the_error_suggests(datasets, top):
    def values(url):
        rows = datasets.load_dataset("parquet", data_files=f"{url}/*.parquet", split="train", streaming=True)
        return [row["value"] for row in rows]

    for name in "ab":
        FRAME.to_parquet(f"dfs://{top}/{name}.parquet")
    with pytest.raises(OSError, match=(hint := r"(\S+) if a library drops a slash")) as raised:
        values(f"dfs://{top}")
    assert values(re.search(hint, str(raised.value))[1]) == 2 * list(range(6))


def test_hugging_face_saves_and_loads_a_dataset(datasets, path):
    datasets.Dataset.from_pandas(FRAME).save_to_disk(f"dfs://{path}")
    assert datasets.load_from_disk(f"dfs://{path}").to_pandas().equals(FRAME)
