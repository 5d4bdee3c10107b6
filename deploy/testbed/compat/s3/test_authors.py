"""The change feed names the user who signed a request, whichever rights the gateway used."""

import json

import pytest

from bed import complete, keys_of, part, read, start


@pytest.fixture
def undo(cluster, own):
    cluster.dfs("config", "set", "change-feed-hours", 1)
    yield lambda uid: cluster.dfs("undo", f"/buckets/{own}", "--snapshot", "s", "--by", f"user:{uid}")
    cluster.dfs("config", "set", "change-feed-hours", "off")


def test_a_write_by_a_grant_belongs_to_the_guest(cluster, alice, bob, own, undo):
    grant = {"Effect": "Allow", "Principal": {"AWS": "1602"}, "Resource": f"arn:aws:s3:::{own}/*"}
    policy = {"Statement": {**grant, "Action": ["s3:PutObject", "s3:DeleteObject"]}}
    alice.put_bucket_policy(Bucket=own, Policy=json.dumps(policy))
    alice.put_bucket_versioning(Bucket=own, VersioningConfiguration={"Status": "Enabled"})
    for key in "k", "deleted":
        alice.put_object(Bucket=own, Key=key, Body=b"good")
    cluster.dfs("snapshot", "create", "s", "--dir", f"/buckets/{own}")
    bob.put_object(Bucket=own, Key="mine", Body=b"guest")
    bob.delete_object(Bucket=own, Key="deleted")
    upload = start(bob, own)
    complete(bob, upload, [part(bob, upload, 1, b"guest")])
    alice.put_object(Bucket=own, Key="k", Body=b"bad")

    assert "0 conflicts" in undo(1601)
    assert (keys_of(alice, own), read(alice, own, "k")) == (["d/k", "k", "mine"], b"good")
    assert "0 conflicts" in undo(1602)
    assert keys_of(alice, own) == ["deleted", "k"]


def test_an_overwrite_that_keeps_the_owner_has_one_author(cluster, alice, bob, own, undo):
    cluster.dfs("setfacl", "-m", "g:77:rwx,d:g:77:rwx,d:o::rx", f"/buckets/{own}")
    alice.put_object(Bucket=own, Key="k", Body=b"good")
    cluster.dfs("snapshot", "create", "s", "--dir", f"/buckets/{own}")
    bob.put_object(Bucket=own, Key="k", Body=b"bad")
    assert "0 conflicts" in undo(1602)
    assert read(alice, own, "k") == b"good"
