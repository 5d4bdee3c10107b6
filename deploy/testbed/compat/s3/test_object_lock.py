"""Object lock."""

import json
import os
import subprocess
import urllib.request
import uuid
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

import pytest
from botocore.exceptions import ClientError

from bed import Cluster, Gateway, complete, keys_of, part, read, refused, reserved_port, start, unprotect, wait_until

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
    unprotect(*(mounted / key for key in ["written", "removed", "forged"]))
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
    unprotect(*(top / version["Key"] for version in hidden))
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


@pytest.mark.long
def test_a_mirror_keeps_locked_versions_and_refuses_locked_files(
    cluster: Cluster, s3: Any, vault: str, remote: Remote
) -> None:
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
    unsent = put(s3, vault, "unsent", **lock("COMPLIANCE"))
    west.dfs("mirror", "promote", f"/buckets/{vault}")
    cluster.dfs("retain", "hold", "audit", f"/buckets/{vault}/plain")
    put(there, vault, "plain")
    require_refusal("failback", "reset")
    cluster.dfs("retain", "release", "audit", f"/buckets/{vault}/plain")
    mirror("failback", west, cluster, vault)
    assert ids(s3, vault) == [*ids(there, vault), unsent["VersionId"]]
    require_protected(s3, unsent, **BYPASS)

    # A lock permits that its version gets other permissions and becomes noncurrent.
    west.dfs("chmod", "600", f"/buckets/{vault}/d/k")
    put(there, vault)
    mirror("run", west, cluster, vault)
    assert ids(s3, vault) == [*ids(there, vault), unsent["VersionId"]]
    there.delete_object(**sent)
    mirror("run", west, cluster, vault)
    require_protected(s3, sent)


def test_retain_refuses_to_leave_old_versions_unprotected(cluster: Cluster, s3: Any, vault: str, bucket: str) -> None:
    path, plain = f"/buckets/{vault}", f"/buckets/{bucket}"
    for name in [vault, vault, bucket]:
        put(s3, name)
    for action in [["hold", "audit"], ["lock", "--for=1d"]]:
        for directory in [path, f"{path}/d"]:
            with pytest.raises(AssertionError, match="cannot protect the old S3 versions"):
                cluster.dfs("retain", *action, "-R", plain, directory)
    assert cluster.dfs("retain", "list", plain, path) == ""
    assert cluster.dfs("retain", "hold", "audit", "-R", "--skip-versions", path) == f"{path}/d/k: hold audit\n"


def test_retain_warns_of_the_versions_that_it_cannot_list(cluster: Cluster, alice: Any, vault: str) -> None:
    put(alice, vault, **lock())
    owner = json.loads(cluster.dfs("--json", "cluster", "key", vault, "--user", "1601:1601"))["cluster_file"]
    command = [cluster.program, "--cluster", owner, "retain", "list", f"/buckets/{vault}"]
    said = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stderr
    assert "S3 versions" in said
    assert "no locked file" not in said


def test_a_legal_hold_covers_the_buffered_writes_of_a_mount(cluster: Cluster, s3: Any, vault: str) -> None:
    with (cluster.mount / "buckets" / vault / "k").open("wb", buffering=0) as file:
        file.write(DATA)
        s3.put_object_legal_hold(Bucket=vault, Key="k", LegalHold={"Status": "ON"})
    (held,) = ids(s3, vault)
    require_protected(s3, {"Bucket": vault, "Key": "k", "VersionId": held})


@pytest.fixture
def webhdfs(cluster: Cluster, gateway: Gateway) -> Iterator[str]:
    with reserved_port() as port, cluster.gateway(gateway.key, "--webhdfs", port, "--hdfs-superuser=hdfs"):
        yield f"http://127.0.0.1:{port}/webhdfs/v1"


def test_a_locked_version_survives_hdfs(cluster: Cluster, webhdfs: str, s3: Any, vault: str) -> None:
    def hdfs(method: str, path: str, query: str) -> None:
        url = f"{webhdfs}/buckets/{vault}{path}?user.name=hdfs&op={query}"
        if query.startswith(("CREATE", "APPEND")):
            with urllib.request.urlopen(urllib.request.Request(f"{url}&noredirect=true", method=method)) as reply:
                url = json.load(reply)["Location"]
        urllib.request.urlopen(urllib.request.Request(url, b"garbage", method=method)).close()

    changes = [
        ("DELETE", "DELETE&recursive=true"),
        ("PUT", f"RENAME&destination=/buckets/{vault}-moved"),
        ("PUT", "CREATE&overwrite=true"),
        ("POST", "APPEND"),
        ("POST", "TRUNCATE&newlength=1"),
    ]
    versions = [put(s3, vault, str(number), **lock()) for number in range(len(changes))]
    for method, query in changes[:2]:
        with pytest.raises(HTTPError, match="403"):
            hdfs(method, "", query)
    for version, (method, query) in zip(versions, changes, strict=True):
        with pytest.raises(HTTPError, match="403"):
            hdfs(method, f"/{version['Key']}", query)
        unprotect(cluster.mount / "buckets" / vault / version["Key"])
        hdfs(method, f"/{version['Key']}", query)
        require_protected(s3, version)
    assert [read(s3, vault, key) for key in keys_of(s3, vault)] == [b"garbage", DATA + b"garbage", DATA[:1]]


@pytest.mark.long
def test_versions_can_be_deleted_in_a_full_cluster(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    full = Cluster(tmp_path)
    request.addfinalizer(lambda: full.dfs("down"))
    s3 = full.up("--namenodes", 1, "--datanodes", 1, "--replication", 1, "--gateway", "--fs", "xfs:400M").client()
    s3.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
    versions = []
    for options in [{}, lock()]:
        for body in [b"small", DATA, b"latest"]:
            versions.append((s3.put_object(Bucket="vault", Key="k", Body=body, **options)["VersionId"], body))
    with (tmp_path / "data/dn1/ballast").open("wb") as ballast:
        space = os.fstatvfs(ballast.fileno())
        os.posix_fallocate(ballast.fileno(), 0, space.f_bavail * space.f_frsize - (8 << 20))

    # A new gateway has no open chunk that could take more data.
    def is_full() -> bool:
        with full.gateway(full.started["gateway"]) as probe:
            try:
                probe.client().put_object(Bucket="vault", Key="probe", Body=b"x")
            except ClientError as error:
                return error.response["Error"]["Code"] == "InsufficientStorage"
        return False

    wait_until("the cluster is full", is_full)
    with full.gateway(full.started["gateway"]) as second:
        s3 = second.client()
        for version, body in reversed(versions):
            assert read(s3, "vault", "k") == body
            s3.delete_object(Bucket="vault", Key="k", VersionId=version, **BYPASS)
        assert ids(s3, "vault", "k") == []
