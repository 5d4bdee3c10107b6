"""Commands, mounts, restores and mirrors that walk a versioned bucket."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from bed import Cluster, read, refused, run, unprotect
from test_versions import HISTORY, put, set_versioning, versions

HEADERS = {"ContentType": "a/b", "Metadata": {"note": "kept"}, "Tagging": "color=red"}
EMPTY = "--allow-empty-source"


def described(s3, bucket):
    """All that S3 tells about the versions of a bucket."""
    listed = s3.list_object_versions(Bucket=bucket)
    found = [(item["Key"], item["VersionId"], item["IsLatest"]) for item in listed.get("DeleteMarkers", [])]
    for item in listed.get("Versions", []):
        target = {"Bucket": bucket, "Key": item["Key"], "VersionId": item["VersionId"]}
        got, tags = s3.get_object(**target), s3.get_object_tagging(**target)["TagSet"]
        found.append(
            (target, item["IsLatest"], got["ETag"], got["ContentType"], got["Metadata"], got["Body"].read(), tags)
        )
    return found


@pytest.fixture
def path(alice, own):
    """Alice's bucket, with a version `null`, three versions of `d/k`, and a deleted key."""
    put(alice, own, "early", **HEADERS)
    set_versioning(alice, own)
    for body in b"one", b"two", b"three":
        put(alice, own, "d/k", body, **HEADERS)
    put(alice, own, "gone")
    alice.delete_object(Bucket=own, Key="gone")
    return f"/buckets/{own}"


@pytest.fixture
def as_alice(cluster, own):
    """Runs a command as the bucket's owner."""
    key = json.loads(cluster.dfs("--json", "cluster", "key", own, "--user", "1601:1601"))["cluster_file"]
    return lambda *args: run(cluster.program, "--cluster", key, *args)


def old_versions(s3, bucket):
    return [item for item in described(s3, bucket) if item[1] is False]


def test_deleting_what_a_source_lacks_leaves_the_old_versions(cluster, alice, own, path, as_alice, tmp_path):
    before, site = old_versions(alice, own), tmp_path / "site"
    unprotect(Path(f"{cluster.mount}{path}/d/k"))
    # A copy that version 0.3.0 made has such a directory.
    (site / HISTORY).mkdir(parents=True)
    for delete in [
        lambda: cluster.dfs("sync", "--delete", EMPTY, f"{site}/", f"dfs:{path}"),
        lambda: (site / HISTORY).rmdir(),
        lambda: as_alice("sync", "--delete", EMPTY, f"{site}/", f"dfs:{path}"),
        lambda: cluster.dfs("sync", "--delete-before", EMPTY, f"{site}/", f"dfs:{path}"),
        lambda: run("rsync", "-r", "--delete", f"{site}/", f"{cluster.mount}{path}"),
        lambda: cluster.dfs("rm", "-rf", f"{path}/*", f"{path}/.*"),
        lambda: cluster.dfs(
            "sync",
            "--delete",
            EMPTY,
            "--exclude",
            "kept",
            "--include",
            f"/{own}",
            "--exclude",
            "/*",
            f"{site}/",
            "dfs:/buckets",
        ),
    ]:
        cluster.dfs("touch", f"{path}/kept")
        delete()
        assert old_versions(alice, own) == before
    assert cluster.dfs("find", path).split() == [path, f"{path}/kept"]
    cluster.dfs("sync", "--delete", EMPTY, "--include", f"/{own}", "--exclude", "/*", f"{site}/", "dfs:/buckets")
    with refused("NoSuchBucket"):
        versions(alice, own)


def test_recursive_commands_leave_the_history_alone(cluster, alice, own, path, as_alice, tmp_path):
    for command in ("chmod", "-R", "a+rX"), ("chown", "-R", "1601"), ("setfacl", "-R", "-m", "u:1602:rX"):
        cluster.dfs(*command, path)
        put(alice, own, "d/k")
    run("chmod", "-R", "a+rX", f"{cluster.mount}{path}")
    put(alice, own, "d/k")
    for command in ("chmod", "-R", "go="), ("du",), ("ls", "-Ra"), ("getfacl", "-R"):
        as_alice(*command, path)
    as_alice("get", path, tmp_path / "copy")
    assert sorted(os.listdir(tmp_path / "copy")) == ["d", "early"]
    as_alice("clone", path, f"{path}-clone")
    assert json.loads(cluster.dfs("--json", "clone", path, f"{path}-root"))["left_out"] == 1
    for copy in "clone", "root":
        set_versioning(alice, f"{own}-{copy}")
        assert alice.head_object(Bucket=f"{own}-{copy}", Key="early")["Metadata"] == HEADERS["Metadata"]


def test_only_root_renames_a_history(cluster, alice, own, path, as_alice):
    before, top = described(alice, own), cluster.mount / path[1:]
    with pytest.raises(AssertionError, match="only root may rename"):
        as_alice("mv", f"{path}/{HISTORY}", f"{path}/mine")
    assert subprocess.run(["mv", HISTORY, "mine"], cwd=top, user=1601, capture_output=True, check=False).returncode == 1
    (top / HISTORY).rename(top / "aside")
    (top / "aside").rename(top / HISTORY)
    assert described(alice, own) == before


def test_a_restore_returns_old_versions_and_can_be_undone(cluster, alice, own, path):
    def restore(name):
        return json.loads(cluster.dfs("--json", "snapshot", "restore", name, path))

    grant = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{own}/*"}
    alice.put_bucket_policy(Bucket=own, Policy=json.dumps({"Statement": grant}))
    first, ids = described(alice, own), versions(alice, own, Prefix="d/k")
    cluster.dfs("snapshot", "create", "first", "--dir", path)
    for version in ids[0], ids[2]:
        alice.delete_object(Bucket=own, Key="d/k", VersionId=version)
    for key in "d/k", "early", "gone":
        put(alice, own, key, b"later")
    alice.delete_bucket_policy(Bucket=own)
    second = described(alice, own)
    back = json.loads(cluster.dfs("--json", "undo", path, "--to", "0s"))["undo_snapshot"]
    assert (described(alice, own), restore("first")["changes"]) == (first, 0)
    with refused("NoSuchBucketPolicy"):
        alice.get_bucket_policy(Bucket=own)
    restore(back)
    assert described(alice, own) == second

    cluster.dfs("rm", "-r", path)
    restore("first")
    assert described(alice, own) == first
    assert "s3:GetObject" in alice.get_bucket_policy(Bucket=own)["Policy"]
    for item in alice.list_object_versions(Bucket=own, Prefix="d/k")["Versions"]:
        alice.delete_object(Bucket=own, Key="d/k", VersionId=item["VersionId"])
    assert versions(alice, own, Prefix="d/k") == []


def test_an_owner_restores_objects_with_their_headers(cluster, alice, own, path, as_alice):
    def head(key):
        got, tags = alice.head_object(Bucket=own, Key=key), alice.get_object_tagging(Bucket=own, Key=key)["TagSet"]
        return got["ETag"], got["ContentType"], got["Metadata"], tags

    cluster.dfs("chmod", "444", f"{path}/early")
    before, old = [head("early"), head("d/k")], versions(alice, own, Prefix="d/k")
    as_alice("snapshot", "create", "first", "--dir", path)
    (cluster.mount / path[1:] / "early").write_bytes(b"rewritten in place")
    put(alice, own, "d/k", b"four")
    assert json.loads(as_alice("--json", "snapshot", "restore", "first", path))["left_out"] == 1
    assert [head("early"), head("d/k")] == before
    assert (read(alice, own, "d/k"), versions(alice, own, Prefix="d/k")[1:]) == (b"three", old)
    assert versions(alice, own, Prefix="d/k")[0] not in old


@pytest.mark.parametrize("has_subtree_keys", [False, True])
@pytest.mark.long
def test_a_promoted_bucket_has_its_versions_and_settings(cluster, alice, own, path, tmp_path, has_subtree_keys):
    def settings(s3):
        return s3.get_bucket_versioning(Bucket=own)["Status"], s3.get_bucket_lifecycle_configuration(Bucket=own)[
            "Rules"
        ]

    def mirror(verb):
        if not has_subtree_keys:
            return west.dfs("mirror", verb, "--from", cluster.file, path, path)
        return run(west.program, "--cluster", keys[1], "mirror", verb, "--from", keys[0], "/", "/")

    rule = {"ID": "r", "Status": "Enabled", "Filter": {"Prefix": "logs/"}, "Expiration": {"Days": 30}}
    alice.put_bucket_lifecycle_configuration(Bucket=own, LifecycleConfiguration={"Rules": [rule]})
    west = Cluster(tmp_path)
    try:
        there = west.up("--namenodes", 1, "--datanodes", 1, "--replication", 1, "--gateway").client(
            west.add_key("1601:1601")
        )
        west.dfs("mkdir", "-p", path)
        made = (site.dfs("--json", "cluster", "key", own, "--subtree", path) for site in (cluster, west))
        keys = [json.loads(key)["cluster_file"] for key in made]
        mirror("run")
        put(alice, own, "d/k", b"four")
        oldest = {"Bucket": own, "Key": "d/k", "VersionId": versions(alice, own, Prefix="d/k")[-1]}
        alice.put_object_tagging(**oldest, Tagging={"TagSet": [{"Key": "late", "Value": "tag"}]})
        mirror("run")
        assert (described(there, own), settings(there)) == (described(alice, own), settings(alice))

        # A change of the settings alone closes and reopens the target's directory, which has the guest in its ACL.
        grant = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{own}/*"}
        alice.put_bucket_policy(Bucket=own, Policy=json.dumps({"Statement": [grant]}))
        mirror("run")
        alice.delete_bucket_policy(Bucket=own)
        mirror("run")
        assert west.dfs("getfacl", path) == cluster.dfs("getfacl", path)

        # Version 0.3.0 left a target without these attributes.
        west.dfs("setfattr", "-x", "trusted.dfs.s3.mirrored", path)
        west.dfs("setfattr", "-x", "trusted.dfs.s3.version", f"{path}/{HISTORY}/*")
        mirror("run")
        assert described(there, own) == described(alice, own)

        there.delete_object(Bucket=own, Key="d/k", VersionId=versions(there, own, Prefix="d/k")[0])
        west.dfs("mirror", "promote", path)
        assert described(there, own) == described(alice, own)
        old = versions(there, own, Prefix="d/k")
        assert [put(there, own, "d/k"), *old] == versions(there, own, Prefix="d/k")

        cluster.dfs("mirror", "failback", "--from", west.file, path, path)
        cluster.dfs("mirror", "promote", path)
        assert (described(alice, own), settings(alice)) == (described(there, own), settings(there))
    finally:
        west.dfs("down")


def test_the_trash_returns_old_versions_into_a_new_history(cluster, alice, own, path, as_alice):
    long_key = "k" * 250
    for _ in range(2):
        put(alice, own, long_key)
    before = versions(alice, own)
    cluster.dfs("trash", "keep", "1d")
    try:
        cluster.dfs("rm", "-r", path)
        with pytest.raises(AssertionError, match="belong to other users"):
            as_alice("trash", "restore", path)
        later = [put(alice, own, key) for key in ("d/k", long_key)]
        cluster.dfs("trash", "restore", path)
    finally:
        cluster.dfs("trash", "keep", "0")
    assert [version for version in versions(alice, own) if version not in later] == before
    bodies = [read(alice, own, "d/k", VersionId=version) for version in versions(alice, own, Prefix="d/")]
    assert bodies == [b"x", b"three", b"two", b"one"]
