"""What other protocols, gateways and users must neither lose nor expose."""

import json
import uuid
from pathlib import Path
from typing import Any

from bed import Cluster, Gateway, complete, part, read, start, wait_until


def test_headers_and_tags_outlast_a_write_through_a_mount(s3: Any, bucket: str, mounted: Path) -> None:
    def described(**version: str) -> tuple[Any, ...]:
        head = s3.head_object(Bucket=bucket, Key="k", **version)
        return head["ContentType"], head["Metadata"], s3.get_object_tagging(Bucket=bucket, Key="k", **version)["TagSet"]

    put = s3.put_object(Bucket=bucket, Key="k", Body=b"a", ContentType="a/b", Metadata={"m": "1"}, Tagging="t=2")
    before = described()
    (mounted / "k").write_bytes(b"changed")
    assert described() == before
    assert s3.head_object(Bucket=bucket, Key="k")["ETag"] != put["ETag"]
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket=bucket, Key="k")
    assert described(VersionId="null") == before


def test_an_upload_keeps_the_expiry_of_its_gateway(cluster: Cluster, gateway: Gateway, s3: Any, bucket: str) -> None:
    upload = start(s3, bucket)
    parts = [part(s3, upload, 1, b"kept")]
    with cluster.gateway(gateway.key, "--s3-upload-expiry", "1s") as other:
        short = start(other.client(), bucket)["UploadId"]
        wait_until("the later upload expires", lambda: short not in cluster.dfs("ls", "/buckets/.uploads"))
    complete(s3, upload, parts)
    assert read(s3, bucket, "d/k") == b"kept"


def test_a_key_lists_only_the_buckets_that_it_can_use(cluster: Cluster, s3: Any, alice: Any, bob: Any) -> None:
    def listed(client: Any) -> list[str]:
        pages = client.get_paginator("list_buckets").paginate(Prefix=prefix, PaginationConfig={"PageSize": 2})
        return [item["Name"].removeprefix(prefix) for page in pages for item in page["Buckets"]]

    def policy(name: str, effect: str, action: str, uid: int) -> None:
        resources = [f"arn:aws:s3:::{prefix}{name}{keys}" for keys in ("", "/*")]
        statement = {"Effect": effect, "Principal": {"AWS": str(uid)}, "Action": action, "Resource": resources}
        alice.put_bucket_policy(Bucket=prefix + name, Policy=json.dumps({"Statement": statement}))

    prefix, names = uuid.uuid4().hex, ["acl", "denied", "foreign", "granted", "open", "private"]
    for name in names:
        alice.create_bucket(Bucket=prefix + name, ACL="authenticated-read" if name == "acl" else "private")
    cluster.dfs("chmod", "755", f"/buckets/{prefix}open", f"/buckets/{prefix}denied")
    policy("denied", "Deny", "s3:*", 1602)
    policy("foreign", "Allow", "s3:GetObject", 1603)
    policy("granted", "Allow", "s3:GetObject", 1602)
    assert [listed(s3), listed(alice), listed(bob)] == [names, names, ["acl", "granted", "open"]]


def test_a_restore_by_root_makes_no_object_public(cluster: Cluster, gateway: Gateway, s3: Any, bucket: str) -> None:
    def restore() -> int:
        return json.loads(cluster.dfs("--json", "snapshot", "restore", "old", f"/buckets/{bucket}"))["changes"]

    keys = ["always", "closed", "deleted", "replaced", "later"]
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=b"old", ACL="private" if key == "later" else "public-read")
    cluster.dfs("snapshot", "create", "old", "--dir", f"/buckets/{bucket}")
    cluster.dfs("touch", f"/buckets/{bucket}/always")
    s3.put_object_acl(Bucket=bucket, Key="closed", ACL="private")
    s3.put_object_acl(Bucket=bucket, Key="later", ACL="public-read")
    s3.delete_object(Bucket=bucket, Key="deleted")
    s3.put_object(Bucket=bucket, Key="replaced", Body=b"new")
    restore()
    assert [key for key in keys if gateway.send("GET", f"/{bucket}/{key}")[0] == 200] == ["always"]
    assert ({read(s3, bucket, key) for key in keys}, restore()) == ({b"old"}, 0)
