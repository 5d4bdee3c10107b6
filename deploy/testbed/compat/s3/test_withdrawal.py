"""Access through S3 ends when another protocol or the user database takes away its basis."""

import copy
import ctypes
import json
import os

import pytest

from bed import complete, part, read, refused, start, unprotect, wait_until


def put(s3, bucket, key="d/k"):
    return s3.put_object(Bucket=bucket, Key=key, Body=b"x")["VersionId"]


@pytest.fixture
def top(cluster, alice, own):
    """The directory of a versioned bucket that all users can read."""
    alice.put_bucket_versioning(Bucket=own, VersioningConfiguration={"Status": "Enabled"})
    cluster.dfs("chmod", "755", f"/buckets/{own}")
    return cluster.mount / "buckets" / own


@pytest.mark.parametrize("change", ["unlink", "tree", "move", "recreate", "replace", "marker"])
def test_old_versions_stay_closed_without_their_private_file(cluster, alice, bob, own, top, change):
    old, file = put(alice, own), top / "d/k"
    if change == "marker":
        alice.delete_object(Bucket=own, Key="d/k")
    for key in "d/k", "other", "other":
        put(alice, own, key)
    assert read(bob, own, "d/k", VersionId=old) == b"x"
    file.chmod(0o600)
    unprotect(file, top / "other")
    if change == "tree":
        cluster.dfs("rm", "-r", f"/buckets/{own}/d")
    elif change == "move":
        (top / "d").rename(top / "moved")
    elif change == "replace":
        (top / "other").rename(file)
    else:
        file.unlink()
    if change == "recreate":
        file.write_bytes(b"open")
        file.chmod(0o644)
        os.chown(file, 1601, 1601)
    for _ in range(2):
        assert read(alice, own, "d/k", VersionId=old) == b"x"
        with refused("AccessDenied"):
            read(bob, own, "d/k", VersionId=old)
        assert read(bob, own, "d/k", VersionId=put(alice, own)) == b"x"


def test_old_versions_stay_open_through_changes_that_lose_no_permissions(cluster, alice, bob, own, top):
    old, second, third = (put(alice, own) for _ in range(3))
    file = top / "d/k"
    cluster.dfs("snapshot", "create", "s", "--dir", f"/buckets/{own}")
    for change in [
        lambda: (unprotect(file), file.unlink(), cluster.dfs("snapshot", "restore", "s", f"/buckets/{own}")),
        lambda: alice.delete_object(Bucket=own, Key="d/k", VersionId=third),
        lambda: (put(alice, own), alice.delete_object(Bucket=own, Key="d/k", VersionId=second)),
        lambda: (unprotect(file), file.write_bytes(b"in place")),
        lambda: ((top / "d").rename(top / "e"), (top / "e").rename(top / "d")),
        lambda: alice.delete_object(Bucket=own, Key="d/k"),
        lambda: alice.delete_object(Bucket=own, Key="d/k", VersionId=put(alice, own)),
    ]:
        change()
        assert read(bob, own, "d/k", VersionId=old) == b"x"


@pytest.mark.parametrize("change", ["write", "truncate", "allocate", "clone"])
def test_an_acl_covers_only_the_content_that_was_shared(gateway, s3, bucket, mounted, change):
    upload = start(s3, bucket, "k", ACL="public-read")
    complete(s3, upload, [part(s3, upload, 1, b"public")])
    s3.put_object(Bucket=bucket, Key="source", Body=os.urandom(1 << 20))
    os.utime(mounted / "k")
    assert gateway.send("GET", f"/{bucket}/k") == (200, b"public")
    with (mounted / "k").open("r+b", buffering=0) as file, (mounted / "source").open("rb") as source:
        if change == "write":
            file.write(b"secret")
        elif change == "truncate":
            file.truncate(3)
        elif change == "allocate":
            os.posix_fallocate(file.fileno(), 0, 100)
        else:
            # Some builds of Python lack `os.copy_file_range`.
            length = ctypes.c_size_t(1 << 20)
            assert ctypes.CDLL(None).copy_file_range(source.fileno(), None, file.fileno(), None, length, 0) > 0
        os.fsync(file)
        assert gateway.send("GET", f"/{bucket}/k") == (403, "AccessDenied")
    assert len(s3.get_object_acl(Bucket=bucket, Key="k")["Grants"]) == 1
    s3.put_object_acl(Bucket=bucket, Key="k", ACL="public-read")
    assert gateway.send("GET", f"/{bucket}/k")[0] == 200


def test_a_key_follows_the_groups_of_its_user(cluster, s3, bucket, tmp_path):
    # This machine has a user database of its own.
    machine, users, groups, program = copy.copy(cluster), tmp_path / "passwd", tmp_path / "group", tmp_path / "dfs"
    script = f'mount --bind {users} /etc/passwd && mount --bind {groups} /etc/group && exec "$@"'
    program.write_text(f"#!/bin/sh\nexec unshare -m --propagation slave sh -c '{script}' - {cluster.program} \"$@\"\n")
    program.chmod(0o755)
    machine.program = str(program)
    users.write_text("member:x:1700:1700::/:/bin/false\n")
    groups.write_text("team:x:1777:member\n")
    key, fixed = machine.add_key("member"), machine.add_key("member", "--groups", "team")
    s3.put_object(Bucket=bucket, Key="k")
    cluster.dfs("setfacl", "-m", "g:1777:rx", f"/buckets/{bucket}")
    with machine.gateway(key) as gateway:

        def expect(status):
            listed = map(json.loads, machine.dfs("--json", "s3", "key", "list").splitlines())
            assert (key["access_key"] in [it["access_key"] for it in listed if 1777 in it["groups"]]) == (status == 200)
            wait_until(f"the status is {status}", lambda: gateway.signed("GET", f"/{bucket}/k")[0] == status)
            assert read(gateway.client(fixed), bucket, "k") == b""

        expect(200)
        for file, text, status in (groups, "", 403), (groups, "team:x:1777:member\n", 200), (users, "", 403):
            file.write_text(text)
            expect(status)


def test_the_versions_of_a_closed_directory_stay_closed_after_its_removal(alice, bob, own, top):
    key = {"Bucket": own, "Key": "d/"}
    versions = [alice.put_object(**key, Metadata={"s": "secret"})["VersionId"] for _ in range(2)]
    assert read(bob, own, "d/", VersionId=versions[0]) == b""
    (top / "d").chmod(0o700)
    for change in (top / "d").rmdir, (top / "d").mkdir:
        change()
        for version in versions:
            assert alice.head_object(**key, VersionId=version)["Metadata"] == {"s": "secret"}
            with refused("AccessDenied"):
                read(bob, own, "d/", VersionId=version)
