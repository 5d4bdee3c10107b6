"""Versions keep their times and their ended protection through the commands that recover or move a bucket."""

import os

import pytest

from bed import Cluster, keys_of, read, unprotect
from test_object_lock import put
from test_past import next_second, times
from test_versions import set_versioning, versions


@pytest.fixture
def trash(cluster, gateway):
    cluster.dfs("trash", "keep", "1d", "--min-age", "0s")
    yield
    cluster.dfs("trash", "keep", "0", "--min-age", "10s")


def test_versions_return_from_the_trash_with_their_times(cluster, s3, bucket, mounted, trash):
    path = f"/buckets/{bucket}"
    set_versioning(s3, bucket)
    for key in "k", "k", "first/k", "d/e/k":
        put(s3, bucket, key)
        unprotect(mounted / key)
    (mounted / "empty").mkdir()
    (mounted / "written").write_bytes(b"x")
    os.link(mounted / "written", mounted / "linked")
    next_second()
    (mounted / "first").rename(mounted / "moved")
    before = times(s3, bucket)
    next_second()
    for removed, restored in ("", ""), ("/d", "/d/e/k"), ("/k", "/k"):
        cluster.dfs("rm", "-r", path + removed)
        cluster.dfs("trash", "restore", path + restored)
        assert times(s3, bucket) == before, removed


def test_the_trash_cannot_backdate_a_version(cluster, s3, bucket, mounted, trash):
    path = f"/buckets/{bucket}"
    set_versioning(s3, bucket)
    for key in "k", "other":
        put(s3, bucket, key)
        unprotect(mounted / key)
        cluster.dfs("rm", f"{path}/{key}")
    now = next_second()
    put(s3, bucket, "k")
    s3.delete_object(Bucket=bucket, Key="k")
    cluster.dfs("trash", "restore", f"{path}/k")
    cluster.dfs("trash", "restore", f"{path}/other", "--to", f"{path}/new")
    assert {key: found[0] >= now for key, found in times(s3, bucket).items()} == {"k": True, "new": True}


@pytest.mark.long
def test_a_moved_bucket_keeps_the_times_of_its_directories(tmp_path, request):
    cluster = Cluster(tmp_path)
    request.addfinalizer(lambda: cluster.dfs("down"))
    s3 = cluster.up("--namenodes", 1, "--datanodes", 1, "--replication", 1, "--groups", 2, "--gateway").client()
    s3.create_bucket(Bucket="moved")
    set_versioning(s3, "moved")
    cluster.dfs("mkdir", "-p", "/buckets/moved/made/empty")
    put(s3, "moved", "d/k")
    marker = s3.delete_object(Bucket="moved", Key="d/k")["VersionId"]
    next_second()
    # The version is then older than its directory.
    s3.delete_object(Bucket="moved", Key="d/k", VersionId=marker)
    before = times(s3, "moved")
    next_second()
    cluster.dfs("junction", "move", "/buckets/moved", "--group", 1)
    assert times(s3, "moved") == before


@pytest.mark.parametrize("has_history", [False, True])
def test_a_restore_keeps_a_later_legal_hold_off(cluster, s3, bucket, has_history):
    path = f"/buckets/{bucket}"
    cluster.dfs("mkdir", f"{path}/dir")
    held = [put(s3, bucket, "plain"), {"Bucket": bucket, "Key": "dir/", "VersionId": "null"}]
    set_versioning(s3, bucket)
    later = []
    if has_history:
        held += [put(s3, bucket, key) for key in ["current", "long" * 60, "replaced", "old", "promoted"]]
        later = [put(s3, bucket, key) for key in ["old", "promoted"]]
    before = versions(s3, bucket), times(s3, bucket)
    cluster.dfs("snapshot", "create", "s", "--dir", path)
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
    for version in later[1:]:
        s3.delete_object(**version)
    for version in [*held, put(s3, bucket, "new")]:
        for status in "ON", "OFF":
            s3.put_object_legal_hold(**version, LegalHold={"Status": status})
    for _ in range(2):
        put(s3, bucket, "replaced")
        cluster.dfs("snapshot", "restore", "s", path)
        assert [it["Key"] for it in held if s3.head_object(**it).get("ObjectLockLegalHoldStatus") != "OFF"] == []
        assert (versions(s3, bucket), times(s3, bucket)) == before
    assert cluster.dfs("snapshot", "restore", "s", path, "--dry-run") == ""


def test_an_undo_reverts_a_delete_by_id_and_keeps_the_previous_version(cluster, alice, own, request):
    cluster.dfs("config", "set", "change-feed-hours", 1)
    request.addfinalizer(lambda: cluster.dfs("config", "set", "change-feed-hours", "off"))
    path, keys = f"/buckets/{own}", ["d/k", "edited", "long" * 60, "twice"]
    set_versioning(alice, own)
    first = [put(alice, own, key) for key in [*keys, "deleted"]]
    later = [(key, alice.put_object(Bucket=own, Key=key, Body=b"good")["VersionId"]) for key in [*keys, "twice"]]
    later.append(("deleted", alice.delete_object(Bucket=own, Key="deleted")["VersionId"]))
    before = [alice.head_object(**it)["LastModified"] for it in first]
    cluster.dfs("snapshot", "create", "s", "--dir", path)
    for key, version in reversed(later):
        alice.delete_object(Bucket=own, Key=key, VersionId=version)
    cluster.dfs("chmod", "400", f"{path}/edited")

    assert "0 conflicts" in cluster.dfs("undo", f"{path}/d", "--snapshot", "s", "--by", "user:1601")
    said = cluster.dfs("undo", path, "--snapshot", "s", "--by", "user:1601")
    assert keys_of(alice, own) == keys, said
    assert [key for key in keys if read(alice, own, key) != b"good"] == ["edited"], said
    assert [alice.head_object(**it)["LastModified"] for it in first] == before
    assert [versions(alice, own).count(it["VersionId"]) for it in first] == [1] * len(first)
