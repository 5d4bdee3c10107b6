"""Other S3 clients: rclone, s5cmd, s3fs, Delta Lake, AWS's connector for PyTorch, LanceDB and Icechunk."""

import os
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from bed import FILES, REGION, Gateway, keys_of, run

pytestmark = pytest.mark.long


def settings(gateway):
    return {
        "AWS_ACCESS_KEY_ID": gateway.key["access_key"],
        "AWS_SECRET_ACCESS_KEY": gateway.key["secret_key"],
        "AWS_REGION": REGION,
        "AWS_ENDPOINT_URL": gateway.url,
    }


@pytest.mark.parametrize("which", ["gateway", "tls_gateway"])
def test_rclone(request, s3, bucket, tree, mounted, which):
    gateway = request.getfixturevalue(which)
    flags = ["--config", os.devnull, "--s3-provider", "Other", "--s3-endpoint", gateway.url, "--s3-region", REGION]
    flags += ["--s3-access-key-id", gateway.key["access_key"], "--s3-secret-access-key", gateway.key["secret_key"]]
    flags += ["--s3-upload-cutoff", "5M", "--retries", 1, "--low-level-retries", 1]
    flags += ["--ca-cert", gateway.ca] if gateway.ca else []
    run("rclone", *flags, "sync", tree, f":s3:{bucket}/first")
    run("rclone", *flags, "check", tree, f":s3:{bucket}/first")
    run("rclone", *flags, "move", f":s3:{bucket}/first", f":s3:{bucket}/second")
    run("rclone", *flags, "check", "--download", tree, f":s3:{bucket}/second")
    assert keys_of(s3, bucket) == sorted(f"second/{name}" for name in FILES)
    run("diff", "-r", tree, mounted / "second")
    (tree / "d-x").unlink()
    (tree / "d-x").mkdir()
    (tree / "d-x/index").touch()
    run("rclone", *flags, "sync", "--delete-before", tree, f":s3:{bucket}/second")
    run("diff", "-r", tree, mounted / "second")
    run("rclone", *flags, "purge", f":s3:{bucket}")
    assert not mounted.exists()


def test_s5cmd(gateway, s3, bucket, tree):
    def s5cmd(*args):
        return run("s5cmd", "--endpoint-url", gateway.url, "-r", 0, *args, env={**os.environ, **settings(gateway)})

    s5cmd("cp", "--part-size", 5, f"{tree}/", f"s3://{bucket}/first/")
    assert s5cmd("sync", "--size-only", f"{tree}/", f"s3://{bucket}/first/") == ""
    s5cmd("mv", f"s3://{bucket}/first/*", f"s3://{bucket}/second/")
    s5cmd("cp", "--part-size", 5, f"s3://{bucket}/second/*", f"{tree}-back/")
    run("diff", "-r", tree, f"{tree}-back")
    s5cmd("rm", f"s3://{bucket}/*")
    s5cmd("rb", f"s3://{bucket}")


def test_s3fs(gateway, s3, bucket, tree):
    import s3fs

    key, secret = gateway.key["access_key"], gateway.key["secret_key"]
    fs = s3fs.S3FileSystem(key=key, secret=secret, endpoint_url=gateway.url, client_kwargs={"region_name": REGION})
    fs.put(str(tree), f"{bucket}/t", recursive=True)
    assert fs.du(f"{bucket}/t", total=False) == {f"{bucket}/t/{name}": size for name, size in FILES.items()}
    assert fs.glob(f"{bucket}/t/d/*") == [f"{bucket}/t/d/e", f"{bucket}/t/d/é"]
    with fs.open(f"{bucket}/t/d/e/large", "ab") as file:
        file.write(b"appended")
    with fs.open(f"{bucket}/t/d/e/large") as file:
        file.seek(-10, os.SEEK_END)
        assert file.read() == (tree / "d/e/large").read_bytes()[-2:] + b"appended"
    # Not `mv`, which also copies each directory as if it were an object, and fails on the 404.
    fs.cp(f"{bucket}/t/d", f"{bucket}/moved", recursive=True)
    assert keys_of(s3, bucket, Prefix="moved") == ["moved/e/large", "moved/é"]
    assert fs.cat(f"{bucket}/moved/é") == (tree / "d/é").read_bytes()
    fs.rm([f"{bucket}/t", f"{bucket}/moved"], recursive=True)
    assert keys_of(s3, bucket) == []


def test_two_delta_lake_writers_race_through_two_gateways(cluster, gateway, bucket, mounted):
    import pyarrow
    from deltalake import CommitProperties, DeltaTable, write_deltalake

    def options(through):
        return {**settings(through), "AWS_ALLOW_HTTP": "true", "conditional_put": "etag"}

    def append(through, rows):
        for row in rows:
            data, patient = pyarrow.table({"row": [row]}), CommitProperties(max_commit_retries=100)
            write_deltalake(uri, data, mode="append", storage_options=options(through), commit_properties=patient)

    uri = f"s3://{bucket}/table"
    append(gateway, [0])
    with cluster.gateway(gateway.key) as second:
        list(ThreadPoolExecutor(2).map(append, [gateway, second], [range(1, 11), range(11, 21)]))
    for table in DeltaTable(uri, storage_options=options(gateway)), DeltaTable(mounted / "table"):
        assert table.version() == 20
        assert sorted(table.to_pyarrow_table()["row"].to_pylist()) == list(range(21))


def test_the_client_of_the_connector_for_pytorch(
    monkeypatch: pytest.MonkeyPatch, gateway: Gateway, bucket: str, tree: Path, mounted: Path
) -> None:
    from s3torchconnectorclient._mountpoint_s3_client import MountpointS3Client

    for name, value in settings(gateway).items():
        monkeypatch.setenv(name, value)
    client = MountpointS3Client(REGION, endpoint=gateway.url, force_path_style=True, max_attempts=1)
    for name in FILES:
        data, writer = (tree / name).read_bytes(), client.put_object(bucket, name)
        writer.write(data)
        writer.close()
        assert b"".join(client.get_object(bucket, name)) == data
    run("diff", "-r", tree, mounted)
    (mounted / "_SUCCESS").touch()
    assert b"".join(client.get_object(bucket, "_SUCCESS")) == b""
    listed = {item.key: item.size for page in client.list_objects(bucket) for item in page.object_info}
    assert listed == {**FILES, "_SUCCESS": 0}


def test_lancedb_drops_a_table_that_a_mount_wrote(gateway: Gateway, s3: Any, bucket: str, mounted: Path) -> None:
    import lancedb

    lancedb.connect(mounted / "db").create_table("items", [{"row": 1}])
    options = {name.lower(): value for name, value in settings(gateway).items()} | {"allow_http": "true"}
    database = lancedb.connect(f"s3://{bucket}/db", storage_options=options)
    table = database.open_table("items")
    table.add([{"row": 2}])
    assert sorted(table.to_arrow()["row"].to_pylist()) == [1, 2]
    database.drop_table("items")
    assert database.list_tables().tables == []
    assert keys_of(s3, bucket, Prefix="db/items") == []


def test_icechunk_deletes_a_branch_that_a_mount_wrote(gateway: Gateway, bucket: str, mounted: Path) -> None:
    import icechunk
    import zarr

    local = icechunk.Repository.create(icechunk.local_filesystem_storage(str(mounted / "repository")))
    session = local.writable_session("main")
    zarr.create_array(session.store, name="a", shape=(4,), dtype="i4")[:] = [1, 2, 3, 4]
    local.create_branch("trial", session.commit("first"))
    storage = icechunk.s3_storage(
        bucket=bucket,
        prefix="repository",
        region=REGION,
        endpoint_url=gateway.url,
        access_key_id=gateway.key["access_key"],
        secret_access_key=gateway.key["secret_key"],
        allow_http=True,
        force_path_style=True,
    )
    remote = icechunk.Repository.open(storage)
    session = remote.writable_session("main")
    zarr.open_array(session.store, path="a")[0] = 5
    session.commit("second")
    remote.delete_branch("trial")
    assert remote.list_branches() == {"main"}
    remote.garbage_collect(datetime.now(UTC))
    assert zarr.open_array(remote.readonly_session("main").store, path="a", mode="r")[:].tolist() == [5, 2, 3, 4]


def test_zarr_replaces_an_array_that_a_mount_wrote(gateway: Gateway, bucket: str, mounted: Path) -> None:
    import zarr

    zarr.create_array(mounted / "a", shape=(2, 2), chunks=(1, 1), dtype="i4")[:] = 1
    options = {
        "key": gateway.key["access_key"],
        "secret": gateway.key["secret_key"],
        "endpoint_url": gateway.url,
        "client_kwargs": {"region_name": REGION},
    }
    uri = f"s3://{bucket}/a"
    zarr.create_array(uri, shape=(2,), chunks=(1,), dtype="i4", overwrite=True, storage_options=options)[:] = [2, 3]
    assert zarr.open_array(mounted / "a", mode="r")[:].tolist() == [2, 3]
