"""Versioning. The simulation's `versions` covers interrupted requests and lifecycle rules."""

import json
import os
import signal
import struct
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from xml.etree import ElementTree

import pytest

from bed import MIB, complete, keys_of, part, read, refused, run, start, unprotect

HISTORY = os.fsdecode(b".s3-versions\xff")


def set_versioning(s3, bucket, status="Enabled"):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})


def put(s3, bucket, key, body=b"x", **options):
    return s3.put_object(Bucket=bucket, Key=key, Body=body, **options).get("VersionId")


def versions(s3, bucket, **options):
    """The IDs of versions and markers. Pages of one item keep their order."""
    paginator = s3.get_paginator("list_object_versions")
    pages = paginator.paginate(Bucket=bucket, PaginationConfig={"PageSize": 1}, **options)
    return [item["VersionId"] for page in pages for item in page.get("Versions", page.get("DeleteMarkers", []))]


@pytest.fixture
def top(cluster, alice, own):
    """Enables versioning in alice's bucket, and returns its directory."""
    set_versioning(alice, own)
    return cluster.mount / "buckets" / own


def test_a_page_has_versions_and_markers_in_one_sequence(gateway, alice, own, top):
    expected = []
    for key in "c", "b\r<", "a":
        for _ in range(2):
            expected.insert(0, ("Version", key, put(alice, own, key)))
            expected.insert(0, ("DeleteMarker", key, alice.delete_object(Bucket=own, Key=key)["VersionId"]))
    # boto3 would sort the entries into two lists.
    page = ElementTree.fromstring(gateway.signed("GET", f"/{own}?versions=")[1])
    entries = [entry for entry in page if entry.find("{*}VersionId") is not None]
    listed = [(entry.tag.split("}")[1], entry.findtext("{*}Key"), entry.findtext("{*}VersionId")) for entry in entries]
    assert listed == expected


def test_every_gateway_follows_the_status_at_once(s3, tls, bob, bucket):
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    assert put(tls, bucket, "k", b"before") is None
    for client, status, code in (bob, "Enabled", "AccessDenied"), (s3, "On", "MalformedXML"):
        with refused(code):
            set_versioning(client, bucket, status)
    set_versioning(s3, bucket)
    kept = put(tls, bucket, "k")
    assert (versions(s3, bucket), read(s3, bucket, "k", VersionId="null")) == ([kept, "null"], b"before")
    set_versioning(s3, bucket, "Suspended")
    assert (put(tls, bucket, "k", b"after"), tls.get_bucket_versioning(Bucket=bucket)["Status"]) == (None, "Suspended")
    assert (versions(s3, bucket), read(s3, bucket, "k", VersionId="null")) == (["null", kept], b"after")


def test_a_mount_does_not_replace_an_old_version_null(s3, bucket, mounted):
    keys = ["renamed", "written", "suspended", "returned"]
    for key in keys:
        put(s3, bucket, key, b"old")
    put(s3, bucket, "for-renamed", b"new")
    os.link(mounted / "written", mounted / "for-written")
    set_versioning(s3, bucket, "Suspended")
    put(s3, bucket, "for-suspended", b"new")
    put(s3, bucket, "returned", b"new")
    (mounted / "returned").rename(mounted / "for-returned")
    put(s3, bucket, "returned", b"old")
    set_versioning(s3, bucket)
    for key in keys:
        put(s3, bucket, key)
        unprotect(mounted / key)
        (mounted / f"for-{key}").rename(mounted / key)
        if key == "written":
            (mounted / key).write_bytes(b"new")
        moved = s3.head_object(Bucket=bucket, Key=key)["VersionId"]
        assert versions(s3, bucket, Prefix=key) == [moved, "null"]
        latest = put(s3, bucket, key)
        assert versions(s3, bucket, Prefix=key) == [latest, moved, "null"]
        assert [read(s3, bucket, key, VersionId=it) for it in (moved, "null")] == [b"new", b"old"]


@pytest.mark.parametrize("is_suspended", [False, True])
def test_a_restored_file_does_not_replace_an_old_version_null(cluster, s3, bucket, mounted, is_suspended):
    if is_suspended:
        set_versioning(s3, bucket, "Suspended")
    put(s3, bucket, "k", b"returned")
    (mounted / "k").rename(mounted / "away")
    put(s3, bucket, "k", b"old")
    set_versioning(s3, bucket)
    put(s3, bucket, "k")
    unprotect(mounted / "k")
    (mounted / "away").rename(mounted / "k")
    cluster.dfs("snapshot", "create", "s", "--dir", f"/buckets/{bucket}")
    (mounted / "k").unlink()
    cluster.dfs("snapshot", "restore", "s", f"/buckets/{bucket}")
    assert read(s3, bucket, "k", VersionId="null") == b"old"
    put(s3, bucket, "k")
    assert [read(s3, bucket, "k", VersionId=it) for it in versions(s3, bucket)] == [b"x", b"returned", b"old"]


def test_a_version_keeps_its_metadata_and_returns_with_it(gateway, alice, own, top):
    def head(**options):
        return {**alice.head_object(**target, **options), "ResponseMetadata": None}

    target = {"Bucket": own, "Key": "d/k"}
    first = put(alice, own, "d/k", b"first", Metadata={"a": "b"}, ContentType="a/b", Tagging="t=1")
    (top / "d/k").chmod(0o640)
    before, upload = head(), start(alice, own)
    second = complete(alice, upload, [part(alice, upload, 1, b"second")])["VersionId"]
    copied = alice.copy_object(**target, CopySource={**target, "VersionId": first})
    assert (copied["CopySourceVersionId"], read(alice, own, "d/k"), head(VersionId=first)) == (first, b"first", before)
    tags = [{"Key": "t", "Value": "2"}]
    assert alice.put_object_tagging(**target, VersionId=first, Tagging={"TagSet": tags})["VersionId"] == first
    assert alice.get_object_tagging(**target)["TagSet"] != tags
    marker = alice.delete_object(**target)["VersionId"]
    assert alice.list_objects_v2(Bucket=own, Delimiter="/")["KeyCount"] == 0
    assert versions(alice, own) == [marker, copied["VersionId"], second, first]
    for version, code in (marker, "MethodNotAllowed"), ("0" * 32, "NoSuchVersion"), ("3", "InvalidArgument"):
        with refused(code):
            read(alice, own, "d/k", VersionId=version)
    response, _ = gateway.exchange("GET", alice.generate_presigned_url("get_object", target))
    assert (response.status, response.headers["x-amz-delete-marker"]) == (404, "true")
    for version in versions(alice, own)[:-1]:
        assert alice.delete_object(**target, VersionId=version).get("DeleteMarker", False) == (version == marker)
    assert (head(), alice.get_object_tagging(**target)["TagSet"]) == (before, tags)
    assert ((top / "d/k").stat().st_mode & 0o777, (top / "d/k").stat().st_uid) == (0o640, 1601)


def test_a_bucket_can_be_emptied_while_it_is_listed(alice, own, top):
    for key in "a", "a/b", "l" * 250:
        put(alice, own, key)
        put(alice, own, key)
        alice.delete_object(Bucket=own, Key=key)
    with refused("BucketNotEmpty"):
        alice.delete_bucket(Bucket=own)
    put(alice, own, "a/b")
    for page in alice.get_paginator("list_object_versions").paginate(Bucket=own, PaginationConfig={"PageSize": 2}):
        items = page.get("Versions", []) + page.get("DeleteMarkers", [])
        batch = [{"Key": item["Key"], "VersionId": item["VersionId"]} for item in items]
        assert "Errors" not in alice.delete_objects(Bucket=own, Delete={"Objects": batch})
    alice.delete_bucket(Bucket=own)
    assert not top.exists()


def test_racing_gateways_keep_every_version(s3, tls, own, top):
    ids = list(ThreadPoolExecutor(6).map(lambda size: put([s3, tls][size % 2], own, "k", bytes(size)), range(12)))
    assert [len(read(s3, own, "k", VersionId=version)) for version in ids] == list(range(12))
    with refused("PreconditionFailed"):
        put(s3, own, "k", IfNoneMatch="*")
    assert (versions(s3, own), len(os.listdir(top / HISTORY))) == (sorted(ids, reverse=True), 11)


def test_an_old_version_is_as_private_as_its_object(alice, bob, own, top):
    top.chmod(0o777)
    ids = {key: put(alice, own, key) for key in ("open", "file", "later", "gone/k", "closed/k")}
    for name in "file", "gone":
        (top / name).chmod(0o700)
    markers = {key: alice.delete_object(Bucket=own, Key=key)["VersionId"] for key in ("open", "file", "gone/k")}
    (top / "gone").rmdir()
    for key in "later", "closed/k":
        put(alice, own, key)
        (top / key.split("/")[0]).chmod(0o700)
    assert read(bob, own, "open", VersionId=ids["open"]) == b"x"
    for key in ids.keys() - {"open"}:
        assert read(alice, own, key, VersionId=ids[key]) == b"x"
        with refused("AccessDenied"):
            read(bob, own, key, VersionId=ids[key])
    assert versions(bob, own, Prefix="g") == []
    assert versions(bob, own, Prefix="later") == versions(alice, own, Prefix="later")
    assert bob.list_object_versions(Bucket=own, Prefix="file")["Versions"][0]["ETag"].endswith('-1"')
    alice.delete_object(Bucket=own, Key="later")
    for denied in [
        lambda: versions(bob, own, Prefix="c"),
        lambda: read(bob, own, "later", VersionId=ids["later"]),
        lambda: bob.delete_object(Bucket=own, Key="open", VersionId=ids["open"]),
        lambda: bob.delete_object_tagging(Bucket=own, Key="open", VersionId=ids["open"]),
    ]:
        with refused("AccessDenied"):
            denied()
    alice.delete_object(Bucket=own, Key="gone/k", VersionId=markers["gone/k"])
    with refused("AccessDenied"):
        read(bob, own, "gone/k")
    for path, status in ("gone/k", 0), (f"{HISTORY}/{max(os.listdir(top / HISTORY))}", 1):
        assert subprocess.run(["cat", path], cwd=top, user=1601, capture_output=True, check=False).returncode == status


def test_a_grant_covers_old_versions_only_if_it_names_them(gateway, alice, own, top):
    old, _ = put(alice, own, "k"), put(alice, own, "k")
    grant = {"Effect": "Allow", "Principal": "*", "Resource": [f"arn:aws:s3:::{own}", f"arn:aws:s3:::{own}/*"]}
    for actions, status in ("s3:GetObject s3:ListBucket", 403), ("s3:GetObjectVersion s3:ListBucketVersions", 200):
        alice.put_bucket_policy(Bucket=own, Policy=json.dumps({"Statement": {**grant, "Action": actions.split()}}))
        assert [gateway.send("GET", f"/{own}{path}")[0] for path in (f"/k?versionId={old}", "?versions")] == [
            status
        ] * 2


def test_a_mount_changes_only_the_current_version(cluster, alice, own, top):
    first = put(alice, own, "k", b"first")
    unprotect(top / "k")
    with (top / "k").open("r+b") as stale:
        lost = put(alice, own, "k")
        stale.write(b"stale")
    unprotect(top / "k")
    (top / "k").write_bytes(b"mount")
    written = alice.head_object(Bucket=own, Key="k")["VersionId"]
    put(alice, own, "k")
    unprotect(top / "k")
    (top / "k").unlink()
    assert (versions(alice, own), keys_of(alice, own)) == ([written, first], [])
    assert written != lost
    assert [read(alice, own, "k", VersionId=version) for version in (written, first)] == [b"mount", b"first"]
    cluster.dfs("cp", "-a", f"/buckets/{own}", f"/buckets/{own}-copy")
    set_versioning(alice, f"{own}-copy")
    cluster.dfs("cp", "-a", f"/buckets/{own}", f"/buckets/{own}-named")
    cluster.dfs("cp", "-a", f"/buckets/{own}/{HISTORY}", f"/buckets/{own}-named")
    with refused("InvalidBucketState"):
        set_versioning(alice, f"{own}-named")
    (top / HISTORY).chmod(0o755)
    with refused("InvalidBucketState"):
        put(alice, own, "k")


def test_old_versions_share_extents_and_count_against_the_quota(cluster, alice, own, top):
    def chunks():
        return [item["chunk"] for item in json.loads(cluster.dfs("--json", "info", f"/buckets/{own}/k"))["extents"]]

    cluster.dfs("quota", "set", f"/buckets/{own}", "--bytes", "2500K")
    old, before = put(alice, own, "k", os.urandom(MIB)), chunks()
    marker = alice.delete_object(Bucket=own, Key="k")["VersionId"]
    with refused("QuotaExceeded"):
        put(alice, own, "other", bytes(2 * MIB))
    cluster.dfs("quota", "set", f"/buckets/{own}", "--bytes", "1K")
    alice.delete_object(Bucket=own, Key="k", VersionId=marker)
    assert chunks() == before
    with refused("QuotaExceeded"):
        alice.delete_object(Bucket=own, Key="k")
    assert versions(alice, own) == [old]
    alice.delete_object(Bucket=own, Key="k", VersionId=old)
    assert os.listdir(top / HISTORY) == versions(alice, own) == []


def test_old_versions_count_against_the_quota_of_their_directory(cluster, alice, own, top):
    put(alice, own, "d/", b"")
    cluster.dfs("quota", "set", f"/buckets/{own}/d", "--bytes", "100K")
    old = put(alice, own, "d/e/k", bytes(40_000))
    marker = alice.delete_object(Bucket=own, Key="d/e/k")["VersionId"]
    with refused("QuotaExceeded"):
        put(alice, own, "d/e/k", bytes(70_000))
    with pytest.raises(OSError, match="quota"):
        (top / "d/file").write_bytes(bytes(70_000))
    (top / "d/file").unlink()
    # A new quota above makes the leader assign the whole history again.
    cluster.dfs("quota", "set", f"/buckets/{own}", "--bytes", "1M")
    with refused("QuotaExceeded"):
        put(alice, own, "d/other", bytes(70_000))
    cluster.dfs("fsck")
    alice.delete_object(Bucket=own, Key="d/e/k", VersionId=marker)
    assert read(alice, own, "d/e/k", VersionId=old) == bytes(40_000)
    # As an ordinary file again, it takes its usage with it.
    unprotect(top / "d/e/k")
    (top / "d/e/k").rename(top / "moved")
    put(alice, own, "d/other", bytes(70_000))
    cluster.dfs("fsck")


@pytest.mark.long
def test_a_slow_completion_names_its_version(cluster, alice, own, top):
    def signal_namenodes(number):
        for node in cluster.started["namenodes"]:
            os.kill(node["pid"], number)

    upload = start(alice, own)
    parts = [part(alice, upload, 1, b"x")]
    signal_namenodes(signal.SIGSTOP)
    try:
        completion = ThreadPoolExecutor(1).submit(complete, alice, upload, parts)
        # Without versioning, the gateway sends its headers after 10 s.
        time.sleep(11)
    finally:
        signal_namenodes(signal.SIGCONT)
    assert [completion.result().get("VersionId")] == versions(alice, own)


@pytest.mark.parametrize("change", ["copy", "rollback", "upload", "takeover"])
def test_a_private_object_keeps_its_old_versions_closed(alice, bob, own, top, change):
    top.chmod(0o777)
    ids = [put(alice, own, "k") for _ in range(3)]
    assert read(bob, own, "k", VersionId=ids[0]) == b"x"
    (top / "k").chmod(0o600)
    closed = [("k", version) for version in ids[:2]]
    if change == "copy":
        copy = alice.copy_object(Bucket=own, Key="copy", CopySource={"Bucket": own, "Key": "k", "VersionId": ids[0]})
        closed.append(("copy", copy["VersionId"]))
    elif change == "rollback":
        alice.delete_object(Bucket=own, Key="k", VersionId=ids[2])
    elif change == "takeover":
        put(bob, own, "k")
        (top / "k").chmod(0o644)
    else:
        alice.delete_object(Bucket=own, Key="k")
        put(alice, own, "k")
    for key, version in closed:
        assert read(alice, own, key, VersionId=version) == b"x"
        with refused("AccessDenied"):
            read(bob, own, key, VersionId=version)


def test_the_sticky_bit_protects_an_old_version_null(s3, alice, bob, bucket, mounted):
    mounted.chmod(0o1777)
    put(alice, bucket, "k")
    set_versioning(s3, bucket)
    alice.delete_object(Bucket=bucket, Key="k")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
    for call in bob.delete_object, bob.put_object:
        with refused("AccessDenied"):
            call(Bucket=bucket, Key="k")
    assert read(alice, bucket, "k", VersionId="null") == b"x"
    put(alice, bucket, "k", b"new")


@pytest.mark.parametrize("options", [{}, {"ObjectLockLegalHoldStatus": "ON"}])
def test_a_file_that_returns_to_its_key_is_a_new_version(alice, own, top, options):
    if options:
        alice.put_object_lock_configuration(Bucket=own, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
    ids = [put(alice, own, "k", **options)]
    for _ in range(2):
        os.link(top / "k", top / "link")
        marker = alice.delete_object(Bucket=own, Key="k")["VersionId"]
        (top / "link").rename(top / "k")
        returned = alice.head_object(Bucket=own, Key="k")["VersionId"]
        assert returned not in ids
        ids = [returned, marker, *ids]
        assert versions(alice, own) == ids
    alice.delete_object(Bucket=own, Key="k", VersionId=ids.pop(2))
    assert versions(alice, own) == ids
    unprotect(top / "k")
    (top / "k").write_bytes(b"mount")
    assert read(alice, own, "k", VersionId=ids[-1]) == b"x"


def test_a_former_file_does_not_open_later_versions(cluster, alice, bob, own, top):
    top.chmod(0o755)
    for _ in range(2):
        put(alice, own, "k")
    cluster.dfs("snapshot", "create", "s", "--dir", f"/buckets/{own}")
    secret, _ = put(alice, own, "k", b"secret"), put(alice, own, "k", b"latest")
    (top / "k").chmod(0o600)
    cluster.dfs("snapshot", "restore", "s", f"/buckets/{own}/k")
    assert read(alice, own, "k", VersionId=secret) == b"secret"
    with refused("AccessDenied"):
        read(bob, own, "k", VersionId=secret)


@pytest.mark.parametrize("has_returned", [True, False])
@pytest.mark.parametrize("status", ["Enabled", "Suspended"])
def test_pending_entries_are_kept_only_if_their_file_has_returned(cluster, alice, own, top, status, has_returned):
    set_versioning(alice, own, status)
    first = put(alice, own, "k") or "null"
    set_versioning(alice, own)
    record = json.loads(os.getxattr(top / "k", "user.dfs.s3"))
    secs, nanos = map(int, run("stat", "-c", "%.9W", top / "k").split("."))
    pending = [record["inode"], {"secs": secs, "nanos": nanos}, record["version"]]
    # The key's file appears never to have left if it is back before the entries change, with its old time.
    stamp = struct.pack("<5q", record["inode"], record["version"], secs, 0, 0)
    os.link(top / "k", top / "link")
    marker = alice.delete_object(Bucket=own, Key="k")["VersionId"]
    if not has_returned:
        (top / "link").rename(top / "k")
        cluster.dfs("setfattr", "-n", "trusted.dfs.s3.time", "-v", f"0x{stamp.hex()}", f"/buckets/{own}/k")
    # Version 0.4.0 and an interrupted gateway leave the entries like this.
    for name in os.listdir(top / HISTORY):
        attribute = ["-n", "trusted.dfs.s3.version", f"/buckets/{own}/{HISTORY}/{name}"]
        entry = json.loads(cluster.dfs("getfattr", "--only-values", *attribute))
        cluster.dfs("setfattr", "--raw", "-v", json.dumps({**entry, "pending": pending}), *attribute)
    if has_returned:
        (top / "link").rename(top / "k")
    current = alice.head_object(Bucket=own, Key="k")["VersionId"]
    expected = [current, marker, first] if has_returned else [first]
    assert (versions(alice, own), current != first) == (expected, has_returned)
    assert read(alice, own, "k", VersionId=first) == b"x"
    alice.delete_object_tagging(Bucket=own, Key="k")
    assert versions(alice, own) == expected
    unprotect(top / "k")
    (top / "k").write_bytes(b"mount")
    assert versions(alice, own)[1:] == expected[1:]


@pytest.mark.parametrize("options", [{}, {"ObjectLockLegalHoldStatus": "ON"}])
def test_the_file_of_a_deleted_version_does_not_open_earlier_versions(alice, bob, own, top, options):
    if options:
        alice.put_object_lock_configuration(Bucket=own, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
    top.chmod(0o755)
    for key in "put-delete", "delete", "delete-put":
        first, _ = (put(alice, own, key, **options) for _ in range(2))
        deleted = put(alice, own, key)
        os.link(top / key, top / "link")
        for step in key.split("-"):
            if step == "put":
                put(alice, own, key)
            else:
                alice.delete_object(Bucket=own, Key=key, VersionId=deleted)
        assert read(bob, own, key, VersionId=first) == b"x"
        (top / key).chmod(0o600)
        unprotect(top / key)
        (top / "link").rename(top / key)
        with refused("AccessDenied"):
            read(bob, own, key, VersionId=first)


def test_old_versions_stay_readable_while_versioning_is_suspended(alice, bob, own, top):
    top.chmod(0o755)
    first = put(alice, own, "k")
    set_versioning(alice, own, "Suspended")
    for call in alice.put_object, alice.put_object, alice.delete_object, alice.put_object:
        call(Bucket=own, Key="k")
        assert read(bob, own, "k", VersionId=first) == b"x"


def move(file, target):
    """Moves a current version with its record, as a mount can until the upgrade to 0.7.0 is finalized."""
    record = os.getxattr(file, "user.dfs.s3")
    unprotect(file)
    file.rename(target)
    os.setxattr(target, "user.dfs.s3", record)


@pytest.mark.parametrize("source", ["other key", "other bucket", "former file"])
def test_another_upload_does_not_open_the_versions_of_an_earlier_release(cluster, alice, bob, own, top, source):
    top.chmod(0o755)
    first = put(alice, own, "k")
    os.link(top / "k", top / "former file")
    second = put(alice, own, "k")
    put(alice, own, "other key")
    put(alice, own, "k")
    # Version 0.4.0 wrote neither the mark nor these fields.
    cluster.dfs("setfattr", "-x", "trusted.dfs.s3.guard", f"/buckets/{own}/k")
    for name in os.listdir(top / HISTORY):
        attribute = ["-n", "trusted.dfs.s3.version", f"/buckets/{own}/{HISTORY}/{name}"]
        entry = json.loads(cluster.dfs("getfattr", "--only-values", *attribute))
        del entry["has_successor"], entry["successor"]
        cluster.dfs("setfattr", "--raw", "-v", json.dumps(entry), *attribute)
    if source == "other bucket":
        alice.create_bucket(Bucket=f"{own}-other")
        set_versioning(alice, f"{own}-other")
        put(alice, f"{own}-other", "k")
        move(top.parent / f"{own}-other/k", top / source)
    unprotect(top / "k")
    (top / "k").write_bytes(b"mount")
    assert read(bob, own, "k", VersionId=first) == b"x"
    (top / "k").rename(top / "away")
    move(top / source, top / "k")
    assert read(alice, own, "k", VersionId=second) == b"x"
    with refused("AccessDenied"):
        read(bob, own, "k", VersionId=second)
    unprotect(top / "k")
    (top / "away").rename(top / "k")
    alice.delete_object(Bucket=own, Key="k", VersionId=second)
    assert read(bob, own, "k", VersionId=first) == b"x"
