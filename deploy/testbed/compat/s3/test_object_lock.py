"""Object lock."""

import json
import os
import subprocess
import uuid
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from bed import Cluster, complete, keys_of, part, read, refused, start

NOW = datetime.now(UTC).replace(microsecond=0)
DAY = timedelta(days=1)
DATA = os.urandom(10_000)
BYPASS = {"BypassGovernanceRetention": True}

# A second cluster and its S3 client.
Remote = tuple[Cluster, Any]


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


def ids(s3: Any, bucket: str, prefix: str = "") -> list[str]:
    return [it["VersionId"] for it in s3.list_object_versions(Bucket=bucket, Prefix=prefix).get("Versions", [])]


def require_protected(s3: Any, version: dict[str, str], **options: Any) -> None:
    with refused("AccessDenied"):
        s3.delete_object(**version, **options)
    assert s3.get_object(**version)["Body"].read() == DATA
    assert ids(s3, version["Bucket"], version["Key"]).count(version["VersionId"]) == 1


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


def test_a_version_is_private_once_a_mount_removes_its_file(cluster: Cluster, alice: Any, bob: Any, vault: str) -> None:
    top = cluster.mount / "buckets" / vault
    top.chmod(0o777)
    grant = {"Effect": "Allow", "Principal": "*", "Resource": f"arn:aws:s3:::{vault}/removed"}
    alice.put_bucket_policy(Bucket=vault, Policy=json.dumps({"Statement": {**grant, "Action": "s3:GetObjectVersion"}}))
    hidden = [put(alice, vault, key, **lock()) for key in ["d/k", "removed", "removed", "promoted"]]
    hidden.append(put(alice, vault, "held"))
    alice.put_object_legal_hold(**hidden[-1], LegalHold={"Status": "ON"})
    alice.delete_object(**put(alice, vault, "promoted"))
    with refused("AccessDenied"):
        put(bob, vault, "d/k")
    (top / "d").chmod(0o700)
    (top / "d").rename(top / "moved")
    for key in ["removed", "promoted", "held"]:
        (top / key).chmod(0o600)
        (top / key).unlink()
    assert "Versions" not in bob.list_object_versions(Bucket=vault, Prefix="d/")
    for version in hidden:
        with refused("AccessDenied"):
            bob.get_object(**version)
        require_protected(alice, version)
    for version in hidden[1:]:
        bob.delete_object(**put(bob, vault, version["Key"]))
        with refused("AccessDenied"):
            bob.get_object(**version)
    shared = put(alice, vault, "shared", **lock())
    alice.delete_object(Bucket=vault, Key="shared")
    assert bob.get_object(**shared)["Body"].read() == DATA


def test_a_restore_makes_a_locked_version_current_again(cluster: Cluster, alice: Any, vault: str) -> None:
    path = f"/buckets/{vault}"
    cluster.dfs("snapshot", "create", "empty", "--dir", path)
    versions = [put(alice, vault, key, **lock()) for key in ["d/k", "k" * 250]] + [put(alice, vault, "late")]
    cluster.dfs("snapshot", "create", "full", "--dir", path)
    alice.put_object_retention(**versions[-1], Retention=retention("GOVERNANCE", 2))
    later = put(alice, vault, **lock())
    before = sorted(ids(alice, vault))
    for snapshots in [["full"], ["empty", "full"]]:
        for snapshot in snapshots:
            cluster.dfs("snapshot", "restore", snapshot, path)
        assert sorted(ids(alice, vault)) == before
        for version in versions:
            head = alice.head_object(Bucket=vault, Key=version["Key"])
            assert head.items() >= {"VersionId": version["VersionId"], **lock()}.items()
        require_protected(alice, later)


@pytest.fixture(scope="module")
def remote(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Remote]:
    west = Cluster(tmp_path_factory.mktemp("west"))
    try:
        yield west, west.up("--namenodes", 1, "--datanodes", 1, "--replication", 1, "--gateway").client()
    finally:
        west.dfs("down")


def mirror(verb: str, source: Cluster, target: Cluster, bucket: str) -> None:
    path = f"/buckets/{bucket}"
    target.dfs("mkdir", "-p", path)
    target.dfs("mirror", verb, "--from", source.file, path, path)


def test_a_mirror_keeps_the_id_of_a_promoted_version(cluster: Cluster, s3: Any, vault: str, remote: Remote) -> None:
    west, there = remote
    version = put(s3, vault, **lock())
    for _ in range(2):
        s3.delete_object(**put(s3, vault))
        mirror("run", cluster, west, vault)
        assert ids(there, vault) == [version["VersionId"]]


def test_a_mirror_checks_locks_before_its_first_change(cluster: Cluster, s3: Any, vault: str, remote: Remote) -> None:
    west, there = remote

    def require_refusal(*verbs: str) -> None:
        def state() -> object:
            return ids(s3, vault), keys_of(s3, vault), set(os.listdir(cluster.mount / f"buckets/{vault}/.snapshots"))

        before = state()
        for verb in verbs:
            with pytest.raises(AssertionError, match="would change or remove locked data"):
                mirror(verb, west, cluster, vault)
        assert state() == before

    sent, _ = put(s3, vault, **lock()), put(s3, vault, "plain")
    mirror("run", cluster, west, vault)
    put(s3, vault)
    unsent = put(s3, vault, "unsent", **lock())
    west.dfs("mirror", "promote", f"/buckets/{vault}")
    require_refusal("failback", "reset")
    s3.delete_object(**unsent, **BYPASS)
    cluster.dfs("retain", "hold", "audit", f"/buckets/{vault}/plain")
    put(there, vault, "plain")
    require_refusal("failback", "reset")
    cluster.dfs("retain", "release", "audit", f"/buckets/{vault}/plain")
    mirror("failback", west, cluster, vault)
    assert ids(s3, vault) == ids(there, vault)

    # A lock permits that its version gets other permissions and becomes noncurrent.
    west.dfs("chmod", "600", f"/buckets/{vault}/d/k")
    put(there, vault)
    mirror("run", west, cluster, vault)
    assert ids(s3, vault) == ids(there, vault)
    there.delete_object(**sent)
    require_refusal("run")
    require_protected(s3, sent)


@pytest.mark.parametrize("verb", ["hold", "list"])
def test_retain_warns_of_the_versions_that_it_skips(cluster: Cluster, alice: Any, vault: str, verb: str) -> None:
    put(alice, vault, **lock())
    owner = json.loads(cluster.dfs("--json", "cluster", "key", vault, "--user", "1601:1601"))["cluster_file"]
    key, options = (cluster.file, ["audit", "-R"]) if verb == "hold" else (owner, [])
    command = [cluster.program, "--cluster", key, "retain", verb, *options, f"/buckets/{vault}"]
    said = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stderr
    assert "S3 versions" in said
    assert "no locked file" not in said


def test_a_legal_hold_covers_the_buffered_writes_of_a_mount(cluster: Cluster, s3: Any, vault: str) -> None:
    with (cluster.mount / "buckets" / vault / "k").open("wb", buffering=0) as file:
        file.write(DATA)
        s3.put_object_legal_hold(Bucket=vault, Key="k", LegalHold={"Status": "ON"})
    (held,) = ids(s3, vault)
    require_protected(s3, {"Bucket": vault, "Key": "k", "VersionId": held})
