"""Object lock."""

import json
import os
import uuid
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any

import pytest

from bed import Cluster, complete, keys_of, part, read, refused, start

NOW = datetime.now(timezone.utc).replace(microsecond=0)
DAY = timedelta(days=1)
DATA = os.urandom(10_000)
BYPASS = {"BypassGovernanceRetention": True}


@pytest.fixture
def vault(alice: Any) -> str:
    name = f"l-{uuid.uuid4().hex}"
    alice.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    return name


def lock(mode: str = "GOVERNANCE", days: int = 2) -> dict[str, Any]:
    return {"ObjectLockMode": mode, "ObjectLockRetainUntilDate": NOW + days * DAY}


def retention(mode: str, days: int) -> dict[str, Any]:
    return {"Mode": mode, "RetainUntilDate": NOW + days * DAY}


def default(**rule: Any) -> dict[str, Any]:
    return {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", **rule}}}


def put(s3: Any, bucket: str, key: str = "d/k", **options: Any) -> dict[str, str]:
    created = s3.put_object(Bucket=bucket, Key=key, Body=DATA, **options)
    return {"Bucket": bucket, "Key": key, "VersionId": created.get("VersionId", "null")}


def ids(s3: Any, bucket: str) -> list[str]:
    return [version["VersionId"] for version in s3.list_object_versions(Bucket=bucket).get("Versions", [])]


def require_protected(s3: Any, version: dict[str, str], **options: Any) -> None:
    with refused("AccessDenied"):
        s3.delete_object(**version, **options)
    assert s3.get_object(**version)["Body"].read() == DATA
    assert ids(s3, version["Bucket"]).count(version["VersionId"]) == 1


def test_only_a_governance_lock_can_be_weakened(s3: Any, vault: str) -> None:
    version = put(s3, vault, **lock())
    assert s3.head_object(**version).items() >= lock().items()
    for wanted in [retention("GOVERNANCE", 1), {}, retention("COMPLIANCE", 2)]:
        s3.put_object_retention(**version, Retention=retention("GOVERNANCE", 2))
        with refused("AccessDenied"):
            s3.put_object_retention(**version, Retention=wanted)
        s3.put_object_retention(**version, Retention=wanted, **BYPASS)
        assert s3.head_object(**version).get("ObjectLockRetainUntilDate") == wanted.get("RetainUntilDate")
    for wanted in [retention("COMPLIANCE", 1), retention("GOVERNANCE", 3), {}]:
        with refused("AccessDenied"):
            s3.put_object_retention(**version, Retention=wanted, **BYPASS)
    s3.put_object_retention(**version, Retention=retention("COMPLIANCE", 3))
    assert s3.get_object_retention(**version)["Retention"] == retention("COMPLIANCE", 3)
    require_protected(s3, version, **BYPASS)


def test_a_legal_hold_outlasts_a_bypass(alice: Any, vault: str) -> None:
    old, current = put(alice, vault), put(alice, vault)
    for version in [old, current]:
        alice.put_object_legal_hold(**version, LegalHold={"Status": "ON"})
        alice.put_object_retention(**version, Retention=retention("GOVERNANCE", 1))
    for version in [current, old]:
        assert alice.get_object_legal_hold(**version)["LegalHold"] == {"Status": "ON"}
        require_protected(alice, version, **BYPASS)
        alice.put_object_legal_hold(**version, LegalHold={"Status": "OFF"})
        require_protected(alice, version)
        assert read(alice, vault, "d/k") == DATA
        alice.delete_object(**version, **BYPASS)
    alice.delete_bucket(Bucket=vault)


def test_every_kind_of_upload_gets_its_own_lock_or_the_default(alice: Any, vault: str) -> None:
    alice.put_object_lock_configuration(Bucket=vault, ObjectLockConfiguration=default(Years=1))
    assert alice.get_object_lock_configuration(Bucket=vault)["ObjectLockConfiguration"] == default(Years=1)
    for options, days in [(lock(), 2), ({}, 366)]:
        put(alice, vault, "put", **options)
        alice.copy_object(Bucket=vault, Key="copy", CopySource=f"{vault}/put", **options)
        upload = start(alice, vault, "parts", **options)
        complete(alice, upload, [part(alice, upload, 1, DATA)])
        for key in ["put", "copy", "parts"]:
            head = alice.head_object(Bucket=vault, Key=key)
            assert round((head["ObjectLockRetainUntilDate"] - NOW) / DAY) == days
            require_protected(alice, {"Bucket": vault, "Key": key, "VersionId": head["VersionId"]})


def test_a_refused_lock_leaves_no_object(cluster: Cluster, alice: Any, vault: str, own: str) -> None:
    for options in [lock(days=-1), lock(days=400), lock("STRICT"), {"ObjectLockMode": "GOVERNANCE"}]:
        with refused("InvalidArgument"):
            put(alice, vault, **options)
    with refused("InvalidRequest"):
        put(alice, own, **lock())
    with refused("InvalidBucketState"):
        alice.put_object_lock_configuration(Bucket=own, ObjectLockConfiguration=default(Days=1))
    with refused("InvalidBucketState"):
        alice.put_bucket_versioning(Bucket=vault, VersioningConfiguration={"Status": "Suspended"})
    alice.put_object_lock_configuration(Bucket=vault, ObjectLockConfiguration=default(Days=1))
    cluster.dfs("config", "set", "s3-object-lock", "off")
    with refused("AccessDenied"):
        put(alice, vault)
    cluster.dfs("config", "set", "s3-object-lock", "on")
    cluster.dfs("quota", "set", f"/buckets/{vault}", "--bytes", len(DATA) * 3 // 2)
    with refused("QuotaExceeded"):
        put(alice, vault)
    assert keys_of(alice, own) == ids(alice, vault) == []


def test_a_locked_version_survives_a_mount_and_a_restore(cluster: Cluster, s3: Any, bucket: str, mounted: Path) -> None:
    path, versions = f"/buckets/{bucket}", [put(s3, bucket, "older")]
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    cluster.dfs("snapshot", "create", "before", "--dir", path)
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=default(Days=1))
    s3.put_object_retention(**versions[0], Retention=retention("GOVERNANCE", 1))
    versions += [put(s3, bucket, key) for key in ["written", "removed", "forged"]]
    for key in ["older", "written", "forged"]:
        (mounted / key).write_bytes(b"garbage")
    record = json.loads(os.getxattr(mounted / "forged", "user.dfs.s3"))
    record["version"] += 2
    cluster.dfs("setfattr", "-n", "user.dfs.s3", "-v", json.dumps(record), f"{path}/forged")
    (mounted / "removed").unlink()
    history = mounted / os.fsdecode(b".s3-versions\xff")
    for entry in [mounted, history, *history.iterdir()]:
        with pytest.raises(PermissionError):
            entry.rename(cluster.mount / "moved")
    for version in versions:
        require_protected(s3, version)
    versions.append(put(s3, bucket, "older"))
    cluster.dfs("snapshot", "restore", "before", path)
    assert keys_of(s3, bucket) == ["older"]
    for version in versions:
        require_protected(s3, version)
    cluster.dfs("retain", "unlock", "-R", path)
    cluster.dfs("rm", "-r", path)


def test_tags_and_permissions_follow_a_locked_version(cluster: Cluster, alice: Any, bob: Any, vault: str) -> None:
    cluster.dfs("chmod", "755", f"/buckets/{vault}")
    version, tags = put(alice, vault, **lock(), Tagging="a=1"), [{"Key": "b", "Value": "2"}]
    assert bob.get_object(**version)["Body"].read() == DATA
    cluster.dfs("chmod", "600", f"/buckets/{vault}/d/k")
    marker = alice.delete_object(Bucket=vault, Key="d/k")["VersionId"]
    with refused("AccessDenied"):
        bob.get_object(**version)
    alice.put_object_tagging(**version, Tagging={"TagSet": tags})
    alice.delete_object(Bucket=vault, Key="d/k", VersionId=marker)
    assert alice.get_object_tagging(Bucket=vault, Key="d/k")["TagSet"] == tags
    assert ids(alice, vault) == [version["VersionId"]]
    with refused("AccessDenied"):
        read(bob, vault, "d/k")
    require_protected(alice, version)


def test_another_user_needs_a_grant_for_each_action(alice: Any, bob: Any, vault: str) -> None:
    actions = ["s3:PutObject", "s3:DeleteObjectVersion"]
    statement = {"Effect": "Allow", "Principal": {"AWS": "1602"}, "Resource": f"arn:aws:s3:::{vault}/*"}
    version = put(alice, vault, **lock(), ObjectLockLegalHoldStatus="ON")

    def grant(*more: str) -> None:
        actions.extend(more)
        alice.put_bucket_policy(Bucket=vault, Policy=json.dumps({"Statement": {**statement, "Action": actions}}))

    grant()
    for action, request in [
        ("s3:PutObjectRetention", lambda: put(bob, vault, "other", **lock())),
        ("s3:GetObjectRetention", lambda: bob.get_object_retention(**version)),
        ("s3:PutObjectLegalHold", lambda: bob.put_object_legal_hold(**version, LegalHold={"Status": "OFF"})),
        ("s3:BypassGovernanceRetention", lambda: bob.delete_object(**version, **BYPASS)),
    ]:
        with refused("AccessDenied"):
            request()
        grant(action)
        request()
    assert keys_of(alice, vault) == ["other"]
