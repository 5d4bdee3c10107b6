import duckdb
import pandas as pd
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest

from bed import examples, python

FRAME = pd.DataFrame({"part": [1, 1, 2], "value": [10, 20, 30]})


@pytest.mark.parametrize("suffix", ["parquet", "csv", "csv.gz", "csv.zip", "json", "pickle", "feather"])
def test_pandas_writes_and_reads_urls(path, suffix):
    url, kind = f"dfs://{path}.{suffix}", suffix.split(".")[0]
    getattr(FRAME, f"to_{kind}")(url)
    assert getattr(pd, f"read_{kind}")(url)[["part", "value"]].equals(FRAME)


def test_a_failure_of_pandas_keeps_the_old_file(fs, path):
    class Unprintable:
        def __str__(self):
            raise KeyError

    fs.pipe(path, b"old")
    with pytest.raises(KeyError):
        pd.DataFrame({"value": [1, Unprintable()]}).to_csv(f"dfs://{path}", chunksize=1)
    assert fs.cat(path) == b"old"


def test_pyarrow_writes_and_reads_a_partitioned_dataset(fs, top):
    pq.write_to_dataset(pa.table(FRAME), top, ["part"], filesystem=fs)
    table = ds.dataset(top, filesystem=fs, partitioning="hive").to_table(filter=ds.field("part") == 1)
    assert table["value"].to_pylist() == [10, 20]
    assert pq.read_table(f"fsspec+dfs://{top}").num_rows == len(pd.read_parquet(f"dfs://{top}")) == 3


def test_duckdb_writes_replaces_and_queries_files(fs, top):
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
        database.register_filesystem(fs)
        for name, rows in (("a", 5), ("b", 100), ("a", 1000)):
            database.sql(f"COPY (FROM range({rows})) TO 'dfs://{top}/{name}.parquet'")
        assert database.sql(f"SELECT count(*) FROM 'dfs://{top}/*.parquet'").fetchall() == [(1100,)]


def test_duckdb_overwrites_a_partitioned_directory(fs, top):
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
        database.register_filesystem(fs)
        for part in (1, 2):
            database.sql(f"COPY (SELECT {part} a, 0 b) TO 'dfs://{top}' (PARTITION_BY a, OVERWRITE)")
    assert fs.find(top) == [f"{top}/a=2/data_0.csv"]


def test_the_examples_of_the_manual_run():
    blocks = [block for block in examples() if "torch" not in block]
    assert len(blocks) == 4
    python("\n".join(blocks))
