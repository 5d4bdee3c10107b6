"""Other S3 clients: rclone, s5cmd, s3fs and Delta Lake."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from bed import FILES, REGION, keys_of, run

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
