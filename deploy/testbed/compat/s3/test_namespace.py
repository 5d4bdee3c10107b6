"""An object is the same file for a mount, and the gateway is a process like the others."""

import json
import os
import re
import shutil
import urllib.request
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import IncompleteReadError, ResponseStreamingError

from bed import MIB, Cluster, complete, keys_of, part, read, refused, run, start


def test_a_mount_and_the_gateway_see_the_same_file(s3, bucket, mounted):
    etag = s3.put_object(Bucket=bucket, Key="d/k", Body=b"from S3")["ETag"]
    assert (mounted / "d/k").read_bytes() == b"from S3"
    (mounted / "d/k").rename(mounted / "d/moved")
    assert s3.head_object(Bucket=bucket, Key="d/moved")["ETag"] == etag
    shutil.copy2(mounted / "d/moved", mounted / "copy")
    (mounted / "copy").write_bytes(b"from FS")
    with (mounted / "d/moved").open("r+b") as file:
        file.write(b"FROM")
    changed = s3.get_object(Bucket=bucket, Key="d/moved")
    assert changed["Body"].read() == b"FROM S3"
    assert changed["ETag"].endswith('-1"') and "ChecksumCRC32" not in changed
    assert s3.head_object(Bucket=bucket, Key="copy")["ETag"] not in [etag, changed["ETag"]]
    with refused("PreconditionFailed"):
        s3.put_object(Bucket=bucket, Key="d/moved", IfMatch=etag)
    s3.put_object(Bucket=bucket, Key="d/moved", Body=b"again", IfMatch=changed["ETag"])
    assert (mounted / "d/moved").read_bytes() == b"again"


def test_an_object_that_is_restored_from_a_snapshot_keeps_its_metadata(cluster, s3, bucket):
    stored = {"ContentType": "a/b", "ContentEncoding": "gzip", "Metadata": {"x": "y"}}
    s3.put_object(Bucket=bucket, Key="d/put", Body=b"data", **stored)
    s3.put_object(Bucket=bucket, Key="d/empty", **stored)
    s3.copy_object(Bucket=bucket, Key="d/copied", CopySource=f"{bucket}/d/put")
    upload = start(s3, bucket, "d/joined", **stored)
    complete(s3, upload, [part(s3, upload, 1, b"data")])
    cluster.dfs("snapshot", "create", bucket)
    cluster.dfs("cp", "-a", f"/.snapshots/{bucket}/buckets/{bucket}/d", f"/buckets/{bucket}/restored")
    cluster.dfs("snapshot", "remove", bucket)
    for name in "put", "empty", "copied", "joined":
        original, restored = (s3.head_object(Bucket=bucket, Key=f"{top}/{name}") for top in ["d", "restored"])
        assert {field: restored.get(field) for field in [*stored, "ETag"]} == {**stored, "ETag": original["ETag"]}, name


@pytest.mark.parametrize("program", ["dfs", "cp", "tar"])
def test_a_copy_never_has_the_etag_of_other_content(cluster, s3, bucket, mounted, tmp_path, program):
    def copy(source, target):
        if program == "tar":
            run("tar", "--xattrs", "-cf", tmp_path / "archive", "-C", mounted, source)
            run("tar", "--xattrs", "-xf", tmp_path / "archive", "-C", mounted, f"--transform=s/.*/{target}/")
        elif program == "cp":
            run("cp", "-a", mounted / source, mounted / target)
        else:
            cluster.dfs("cp", "-a", f"/buckets/{bucket}/{source}", f"/buckets/{bucket}/{target}")

    def change_but_keep_the_time(name):
        before = (mounted / name).stat()
        with (mounted / name).open("r+b") as file:
            file.write(b"DATA")
        os.utime(mounted / name, ns=(before.st_atime_ns, before.st_mtime_ns))

    def with_the_etag():
        return [key for key in keys_of(s3, bucket) if s3.head_object(Bucket=bucket, Key=key)["ETag"] == etag]

    etag = s3.put_object(Bucket=bucket, Key="original", Body=b"data")["ETag"]
    for source, target in ("original", "changed"), ("changed", "valid"):
        copy(source, target)
    assert with_the_etag() == ["changed", "original", "valid"]
    assert os.getxattr(mounted / "valid", "user.dfs.s3") == os.getxattr(mounted / "original", "user.dfs.s3")
    for name in "original", "changed":
        change_but_keep_the_time(name)
        copy(name, f"of-{name}")
    assert with_the_etag() == ["valid"]


def test_an_overwritten_object_passes_on_its_attributes_and_goes_to_the_trash(cluster, s3, bucket, mounted):
    s3.put_object(Bucket=bucket, Key="k", Body=b"old")
    os.setxattr(mounted / "k", "user.origin", b"camera")
    cluster.dfs("trash", "keep", "1d", "--min-age", "0s")
    try:
        s3.put_object(Bucket=bucket, Key="k", Body=b"new")
        cluster.dfs("trash", "restore", f"/buckets/{bucket}/k", "--to", f"/buckets/{bucket}/old")
    finally:
        cluster.dfs("trash", "keep", "0", "--min-age", "10s")
    assert (read(s3, bucket, "old"), os.getxattr(mounted / "k", "user.origin")) == (b"old", b"camera")


def test_the_attributes_of_version_0_2_0_keep_their_meaning(cluster, s3, bucket, mounted):
    def put(path, value):
        os.setxattr(path, "user.dfs.s3", (value if isinstance(value, str) else json.dumps(value)).encode())

    for name in "emptied", "folder", "implicit":
        (mounted / name).mkdir()
        (mounted / name).chmod(0o755)
        put(mounted / name, {"inode": 0, "version": 0, "etag": "f"} if name == "folder" else "implicit")
    s3.put_object(Bucket=bucket, Key="implicit/k", Body=b"1234")
    current = json.loads(os.getxattr(mounted / "implicit/k", "user.dfs.s3"))
    record = {"inode": current["inode"], "version": current["version"], "etag": "e-2", "upload": "u", "parts": [[2, 2]]}
    record |= {"checksum": {"algorithm": "CRC32", "value": "c-2"}, "headers": {"x-amz-meta-a": "b"}}
    put(mounted / "implicit/k", record)
    head = s3.head_object(Bucket=bucket, Key="implicit/k", ChecksumMode="ENABLED")
    assert (head["ETag"], head["ChecksumCRC32"], head["Metadata"]) == ('"e-2"', "c-2", {"a": "b"})
    assert read(s3, bucket, "implicit/k", PartNumber=2) == b"34"
    for field in "inode", "version":
        put(mounted / "implicit/k", {**record, field: record[field] + 1})
        assert s3.head_object(Bucket=bucket, Key="implicit/k")["ETag"].endswith('-1"')
    s3.delete_object(Bucket=bucket, Key="implicit/k")
    assert not (mounted / "implicit").exists()

    upload = start(s3, bucket, "folder/k")
    [directory] = (cluster.mount / "buckets/.uploads").glob(f"*-{upload['UploadId']}")
    put(directory, '{"key":"folder/k","uid":0,"headers":{"content-type":"a/b"},"algorithm":null,"composite":true}')
    complete(s3, upload, [part(s3, upload, 1, b"x")])
    assert s3.head_object(Bucket=bucket, Key="folder/k")["ContentType"] == "a/b"
    assert keys_of(s3, bucket) == ["folder/", "folder/k"]


def test_a_bucket_is_deleted_with_the_empty_directories_of_a_mount(s3, bucket, mounted):
    (mounted / "a/b/c").mkdir(parents=True)
    (mounted / "empty").mkdir()
    (mounted / "a/b/c/file").touch()
    with refused("BucketNotEmpty"):
        s3.delete_bucket(Bucket=bucket)
    assert (mounted / "empty").exists()
    s3.delete_object(Bucket=bucket, Key="a/b/c/file")
    s3.delete_bucket(Bucket=bucket)
    assert not mounted.exists()


def test_the_addresses_that_up_prints_serve_the_same_files_over_each_protocol(cluster, gateway, s3, bucket):
    printed = cluster.dfs("up")
    assert f"aws --endpoint-url {gateway.url} s3 mb" in printed
    [rpc], [listing] = re.findall(r"hadoop fs -ls hdfs://(\S+)/", printed), re.findall(r"curl '(\S+)'", printed)
    assert b'"buckets"' in urllib.request.urlopen(listing).read()

    def rclone(verb, key, **options):
        flags = ["--config=", "--retries=1", f"--hdfs-namenode={rpc}", "--hdfs-username=nobody"]
        return run("rclone", *flags, verb, f":hdfs:/buckets/{bucket}/{key}", **options)

    cluster.dfs("chmod", "777", f"/buckets/{bucket}")
    s3.put_object(Bucket=bucket, Key="s3", Body=b"from S3")
    assert rclone("cat", "s3") == "from S3"
    download = listing.replace("?op=LISTSTATUS", f"buckets/{bucket}/s3?op=OPEN")
    assert urllib.request.urlopen(download).read() == b"from S3"
    rclone("rcat", "hdfs", input="from HDFS")
    assert read(s3, bucket, "hdfs") == b"from HDFS"


def test_files_and_directories_of_a_mount_are_listed(s3, bucket, mounted):
    (mounted / "tree/empty").mkdir(parents=True)
    (mounted / "tree/file").write_bytes(b"x")
    os.utime(mounted / "tree/file", (0, 1 << 40))
    (mounted / os.fsdecode(b"latin-\xe9")).touch()
    assert keys_of(s3, bucket) == ["tree/empty/", "tree/file"]
    for key in "tree/empty/", "tree/file":
        s3.delete_object(Bucket=bucket, Key=key)
    assert keys_of(s3, bucket) == []
    assert (mounted / "tree").is_dir(), "the gateway prunes only the directories that it made"


@pytest.mark.parametrize("status", [None, "Enabled"])
def test_a_tree_of_a_mount_is_deleted_by_its_files(s3: Any, bucket: str, mounted: Path, status: str | None) -> None:
    if status:
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})
    files = ["array/c/0/0", "array/c/0/1", "array/c/1/0", "table.lance/_versions/1.manifest", "table.lance/data/x"]
    for key in files:
        (mounted / key).parent.mkdir(parents=True, exist_ok=True)
        (mounted / key).touch()
    (mounted / "inbox/empty").mkdir(parents=True)
    (mounted / "inbox/empty").chmod(0o4755)
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in files]})
    assert keys_of(s3, bucket) == ["inbox/empty/"]
    assert s3.list_objects_v2(Bucket=bucket, Delimiter="/")["CommonPrefixes"] == [{"Prefix": "inbox/"}]
    with refused("NoSuchKey"):
        read(s3, bucket, "table.lance/data/")
    with refused("ExistingObjectIsDirectory"):
        s3.put_object(Bucket=bucket, Key="inbox")
    s3.put_object(Bucket=bucket, Key="array/c/0", Body=b"chunk")
    upload = start(s3, bucket, "table.lance")
    complete(s3, upload, [part(s3, upload, 1, b"x")])
    assert keys_of(s3, bucket) == ["array/c/0", "inbox/empty/", "table.lance"]
    assert (mounted / "array/c/1").is_dir()


def test_a_version_returns_in_place_of_a_directory_without_keys(s3: Any, bucket: str, mounted: Path) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket=bucket, Key="k", Body=b"old")
    marker = s3.delete_object(Bucket=bucket, Key="k")["VersionId"]
    (mounted / "k").mkdir()
    (mounted / "k/file").touch()
    s3.delete_object(Bucket=bucket, Key="k/file")
    s3.delete_object(Bucket=bucket, Key="k", VersionId=marker)
    assert read(s3, bucket, "k") == b"old"


def test_an_upload_does_not_replace_a_directory_with_narrower_permissions(s3: Any, bucket: str, mounted: Path) -> None:
    s3.put_object(Bucket=bucket, Key="a/b/k")
    assert [(mounted / name).stat().st_mode & 0o7777 for name in ["a", "a/b"]] == [0o755, 0o755]
    (mounted / "a/b").chmod(0o700)
    s3.delete_object(Bucket=bucket, Key="a/b/k")
    assert s3.list_objects_v2(Bucket=bucket, Delimiter="/")["KeyCount"] == 0
    with refused("ExistingObjectIsDirectory"):
        s3.put_object(Bucket=bucket, Key="a")
    assert (mounted / "a/b").is_dir()


def test_symlinks_are_not_followed(s3, bucket, mounted):
    outside = mounted.with_name(f"{bucket}-outside")
    outside.mkdir()
    (outside / "secret").write_bytes(b"secret")
    (mounted / "dir").symlink_to(f"../{outside.name}")
    (mounted / "file").symlink_to(f"../{outside.name}/secret")
    mounted.with_name(f"{bucket}-link").symlink_to(outside.name)
    assert keys_of(s3, bucket) == keys_of(s3, bucket, Prefix="dir/") == []
    for key, conflict in [("file", "ExistingObjectIsDirectory"), ("dir/secret", "ObjectParentIsFile")]:
        with refused("NoSuchKey"):
            read(s3, bucket, key)
        with refused("NoSuchKey"):
            s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/{key}")
        with refused(conflict):
            s3.put_object(Bucket=bucket, Key=key, Body=b"changed")
        s3.delete_object(Bucket=bucket, Key=key)
    with refused("NoSuchBucket"):
        read(s3, f"{bucket}-link", "secret")
    assert (outside / "secret").read_bytes() == b"secret"


def test_the_manual_lists_exactly_the_exported_metrics(gateway, bucket):
    page, manual = gateway.page("/metrics"), (Path(__file__).parents[4] / "docs/s3.md").read_text()
    assert set(re.findall(r"# TYPE (dfs_s3_\w+)", page)) == set(re.findall(r"dfs_s3_\w+", manual))
    assert 'dfs_s3_request_duration_seconds_count{op="CreateBucket"}' in page and 'role="gateway"' in page
    assert gateway.page("/healthz") == "ok\n"


@pytest.mark.long
def test_down_stops_the_gateway_and_up_starts_it_with_the_same_key(tmp_path):
    cluster = Cluster(tmp_path)
    try:
        first = cluster.up("--namenodes", 1, "--datanodes", 1, "--replication", 1, "--gateway")
        first.client().create_bucket(Bucket="kept")
        first.client().put_object(Bucket="kept", Key="k", Body=b"x")
        cluster.dfs("down")
        assert not first.is_ready()
        assert first.key["secret_key"] in cluster.dfs("up")
        assert read(first.client(), "kept", "k") == b"x"
    finally:
        cluster.dfs("down")


def test_a_download_ends_instead_of_mixing_two_versions(s3, bucket, mounted):
    # More than the sockets can buffer.
    size = 32 * MIB
    s3.put_object(Bucket=bucket, Key="k", Body=bytes(size))
    body = s3.get_object(Bucket=bucket, Key="k")["Body"]
    with (mounted / "k").open("r+b") as file:
        for offset in 0, size - 1:
            os.pwrite(file.fileno(), b"x", offset)
    # Another download makes the gateway load the new extents.
    assert read(s3, bucket, "k", Range="bytes=-1") == b"x"
    with pytest.raises((IncompleteReadError, ResponseStreamingError)):
        body.read()
