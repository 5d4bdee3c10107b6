"""What S3 reports about a version's past: its time, and protection that has ended."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from bed import MIB, Cluster, keys_of, read, refused, run, unprotect, wait_until
from test_object_lock import BYPASS, default, lock, mirror, put, retention
from test_versions import set_versioning, versions


def next_second() -> datetime:
    """S3 shows whole seconds."""
    time.sleep(1.05 - time.time() % 1)
    return datetime.now(UTC).replace(microsecond=0)


def times(s3: Any, bucket: str) -> dict[str, list[datetime]]:
    """The times of each key's versions, newest first. Listings and HeadObject must agree on them."""
    found: dict[str, list[datetime]] = {}
    for it in s3.list_object_versions(Bucket=bucket)["Versions"]:
        head = s3.head_object(Bucket=bucket, Key=it["Key"], VersionId=it["VersionId"])
        assert head["LastModified"] == it["LastModified"], it
        found.setdefault(it["Key"], []).append(it["LastModified"])
    for it in s3.list_objects_v2(Bucket=bucket).get("Contents", []):
        assert it["LastModified"] == found[it["Key"]][0], it
    return found


def lock_by_default(s3: Any, bucket: str) -> None:
    set_versioning(s3, bucket)
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=default(Days=1))


def test_a_mount_cannot_backdate_a_version(cluster: Cluster, s3: Any, bucket: str, mounted: Path) -> None:
    lock_by_default(s3, bucket)
    outside, keys = cluster.mount / bucket, ["copied", "renamed", "swapped", "linked", "d/e/k"]
    (outside / "d/e").mkdir(parents=True)
    for key in keys:
        (outside / key).write_bytes(b"later")
        os.utime(outside / key, (0, 0))
    for key in ["spare", *keys]:
        put(s3, bucket, key)
        unprotect(mounted / key)
    before, now = times(s3, bucket), next_second()
    run("cp", "-p", outside / "copied", mounted)
    (outside / "renamed").rename(mounted / "renamed")
    (mounted / "spare").rename(mounted / "swapped")
    (mounted / "linked").unlink()
    os.link(outside / "linked", mounted / "linked")
    (mounted / "d").rename(outside / "former")
    (outside / "d").rename(mounted / "d")
    after = times(s3, bucket)
    assert [key for key in keys if after[key][0] < now or after[key][1:] != before[key]] == []
    next_second()
    for key in keys:
        put(s3, bucket, key)
    assert {key: found[1:] for key, found in times(s3, bucket).items() if key in keys}.items() <= after.items()


@pytest.mark.long
def test_a_version_keeps_its_time(
    cluster: Cluster, s3: Any, bucket: str, mounted: Path, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    set_versioning(s3, bucket)
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
    path, keys, west = f"/buckets/{bucket}", ["plain", "held", "written", "d/k"], Cluster(tmp_path)
    request.addfinalizer(lambda: west.dfs("down"))
    there = west.up("--namenodes", 1, "--datanodes", 1, "--replication", 1, "--gateway").client()
    held = put(s3, bucket, "held", ObjectLockLegalHoldStatus="ON")
    for key in ["plain", "plain", "first/k"]:
        put(s3, bucket, key)
    s3.put_object(Bucket=bucket, Key="empty/")
    for key in ["written", "untouched"]:
        (mounted / key).write_bytes(b"x")
    mirror("run", cluster, west, bucket)
    next_second()
    unprotect(mounted / "first/k")
    (mounted / "first").rename(mounted / "d")
    before = times(s3, bucket)
    next_second()
    s3.put_object_legal_hold(**held, LegalHold={"Status": "OFF"})
    for key in keys:
        (mounted / key).chmod(0o640)
        os.utime(mounted / key, (0, 0))
        os.link(mounted / key, cluster.mount / bucket)
        (cluster.mount / bucket).unlink()
        s3.delete_object_tagging(Bucket=bucket, Key=key)
    assert times(s3, bucket) == before
    for key in keys:
        s3.delete_object(**put(s3, bucket, key))
    mirror("run", cluster, west, bucket)
    assert times(s3, bucket) == times(there, bucket) == before

    cluster.dfs("snapshot", "create", "s", "--dir", path)
    (mounted / "written").write_bytes(b"later")
    unprotect(mounted / "plain")
    for name in ["d", "plain"]:
        (mounted / name).rename(mounted / f"{name}-moved")
    cluster.dfs("snapshot", "restore", "s", path)
    assert times(s3, bucket) == before
    cluster.dfs("rm", "-r", path)
    cluster.dfs("snapshot", "restore", "s", path)
    assert times(s3, bucket) == before
    assert [site.head_object(**held)["ObjectLockLegalHoldStatus"] for site in [s3, there]] == ["OFF"] * 2


def test_a_refused_delete_leaves_the_lock(cluster: Cluster, s3: Any, bucket: str) -> None:
    lock_by_default(s3, bucket)
    s3.put_object(Bucket=bucket, Key="k", Body=bytes(2 * MIB))
    latest = put(s3, bucket, "k", **lock())
    cluster.dfs("quota", "set", f"/buckets/{bucket}", "--bytes", "3M")
    with refused("QuotaExceeded"):
        s3.delete_object(**latest, **BYPASS)
    assert s3.get_object_retention(**latest)["Retention"] == retention("GOVERNANCE", 2)
    cluster.dfs("quota", "set", f"/buckets/{bucket}", "--bytes", "5M")
    s3.delete_object(**latest, **BYPASS)
    assert (len(read(s3, bucket, "k")), len(versions(s3, bucket))) == (2 * MIB, 1)
    cluster.dfs("fsck")


@pytest.mark.long
def test_a_retention_stays_visible_after_its_date(cluster: Cluster, s3: Any, bucket: str) -> None:
    lock_by_default(s3, bucket)
    until = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=10)
    version = put(s3, bucket, ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until)
    wait_until("the lock ends", lambda: cluster.dfs("retain", "list", f"/buckets/{bucket}") == "")
    assert s3.get_object_retention(**version)["Retention"] == {"Mode": "COMPLIANCE", "RetainUntilDate": until}
    assert s3.head_object(**version)["ObjectLockRetainUntilDate"] == until
    s3.delete_object(**version)


def test_a_lifted_legal_hold_is_off(s3: Any, bucket: str) -> None:
    lock_by_default(s3, bucket)
    version = put(s3, bucket)
    assert "ObjectLockLegalHoldStatus" not in s3.head_object(**version)
    for status in ["ON", "OFF", "ON"]:
        s3.put_object_legal_hold(**version, LegalHold={"Status": status})
        assert s3.head_object(**version)["ObjectLockLegalHoldStatus"] == status


def test_a_key_that_ends_in_a_slash_has_versions_and_locks(cluster: Cluster, alice: Any, bob: Any, own: str) -> None:
    key = {"Bucket": own, "Key": "a/d/"}
    alice.put_object(**key, Metadata={"n": "0"})
    lock_by_default(alice, own)
    alice.put_object_retention(**key, Retention=retention("GOVERNANCE", 1))
    ids = ["null", *(alice.put_object(**key, Metadata={"n": n})["VersionId"] for n in "12")]
    assert [it["IsLatest"] for it in alice.list_object_versions(Bucket=own)["Versions"]] == [True, False, False]
    cluster.dfs("chmod", "755", f"/buckets/{own}")
    for call in [bob.put_object, bob.delete_object]:
        with refused("AccessDenied"):
            call(**key)
    marker = alice.delete_object(**key)["VersionId"]
    assert (versions(alice, own), keys_of(alice, own)) == ([marker, *reversed(ids)], [])
    alice.delete_object(**key, VersionId=marker)
    for number, version in reversed(list(enumerate(ids))):
        with refused("AccessDenied"):
            alice.delete_object(**key, VersionId=version)
        head = alice.head_object(**key)
        assert (head["VersionId"], head["Metadata"], keys_of(alice, own)) == (version, {"n": str(number)}, ["a/d/"])
        assert (read(alice, own, "a/d/"), versions(alice, own)) == (b"", ids[number::-1])
        alice.delete_object(**key, VersionId=version, **BYPASS)
    cluster.dfs("config", "set", "s3-object-lock", "off")
    try:
        with refused("AccessDenied"):
            alice.put_object(**key)
    finally:
        cluster.dfs("config", "set", "s3-object-lock", "on")
    alice.delete_bucket(Bucket=own)


def test_a_directory_has_one_version_null(s3: Any, bucket: str, mounted: Path) -> None:
    key = {"Bucket": bucket, "Key": "d/"}
    set_versioning(s3, bucket)
    (mounted / "d").mkdir()
    kept = s3.put_object(**key)["VersionId"]
    assert versions(s3, bucket) == [kept, "null"]
    set_versioning(s3, bucket, "Suspended")
    for call in [s3.put_object, s3.put_object, s3.delete_object]:
        call(**key)
        assert versions(s3, bucket) == ["null", kept]
    (mounted / "d").mkdir()
    listed = versions(s3, bucket)
    assert listed == [s3.head_object(**key)["VersionId"], "null", kept]
    for version in listed:
        s3.delete_object(**key, VersionId=version)
    s3.delete_bucket(Bucket=bucket)


def test_locked_versions_are_listed_in_order_during_uploads(s3: Any, bucket: str) -> None:
    lock_by_default(s3, bucket)
    listings = []
    with ThreadPoolExecutor(1) as pool:
        uploads = pool.submit(lambda: [s3.put_object(Bucket=bucket, Key="k")["VersionId"] for _ in range(30)])
        while not uploads.done():
            listings.append(versions(s3, bucket))
    for listed in listings:
        assert listed == sorted(listed, key=uploads.result().index, reverse=True)
