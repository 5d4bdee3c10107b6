"""Private buckets, bucket policies and S3 ACLs."""

import json

import pytest

from bed import complete, keys_of, part, read, refused, start, wait_until

DENIED = (403, "AccessDenied")


def policy(bucket, principal="*", prefix=""):
    allow, arn = {"Effect": "Allow", "Principal": principal}, f"arn:aws:s3:::{bucket}"
    get = {**allow, "Action": "s3:GetObject", "Resource": f"{arn}/{prefix}*"}
    condition = {"StringLike": {"s3:prefix": f"{prefix}*"}}
    listing = {**allow, "Action": ["s3:ListBucket"], "Resource": [arn], "Condition": condition}
    return json.dumps({"Version": "2012-10-17", "Statement": [get, listing]})


def test_a_new_bucket_is_private(cluster, gateway, alice, bob, own):
    with refused("AccessDenied"):
        keys_of(bob, own)
    alice.create_bucket(Bucket=(readable := f"{own}-2"), ACL="private")
    cluster.dfs("chmod", 755, f"/buckets/{readable}")
    alice.put_object(Bucket=readable, Key="k", Body=b"x")
    assert (read(bob, readable, "k"), gateway.send("GET", f"/{readable}/k")) == (b"x", DENIED)
    alice.put_bucket_acl(Bucket=readable, ACL="private")
    with refused("AccessDenied"):
        read(bob, readable, "k")


def test_a_policy_makes_only_its_prefix_public(gateway, tls, alice, bob, own):
    for key in "public/k", "secret":
        alice.put_object(Bucket=own, Key=key, Body=b"x")
    alice.put_bucket_policy(Bucket=own, Policy=policy(own, prefix="public/"))
    assert alice.get_bucket_policy(Bucket=own)["Policy"] == policy(own, prefix="public/")
    assert alice.get_bucket_policy_status(Bucket=own)["PolicyStatus"]["IsPublic"]
    assert gateway.send("GET", f"/{own}/public/k") == (200, b"x")
    assert gateway.send("GET", f"/{own}/public/k?response-content-type=text/html") == (400, "InvalidRequest")
    assert (read(bob, own, "public/k"), keys_of(bob, own, Prefix="public/")) == (b"x", ["public/k"])
    for path in "/secret", "/missing", "", "?prefix=s", "?policy", "?uploads", "?acl", "/public/k?tagging":
        assert gateway.send("GET", f"/{own}{path}") == DENIED, path
    assert gateway.send("PUT", f"/{own}/public/k") == gateway.send("DELETE", f"/{own}/public/k") == DENIED
    with refused("AccessDenied"):
        read(bob, own, "secret")
    tls.delete_bucket_policy(Bucket=own)
    wait_until("the other gateway refuses", lambda: gateway.send("GET", f"/{own}/public/k") == DENIED)


def test_a_grant_does_not_override_the_permissions_of_files(gateway, s3, bucket, mounted):
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket))
    for key, closed in ("a", "a"), ("d/b", "d"), ("c", ""):
        s3.put_object(Bucket=bucket, Key=key)
        assert gateway.send("GET", f"/{bucket}/{key}")[0] == 200
        (mounted / closed).chmod(0o700)
        assert gateway.send("GET", f"/{bucket}/{key}") == DENIED


def test_a_policy_lets_one_user_read(gateway, s3, alice, bob, bucket, own):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket, {"AWS": "arn:aws:iam::1601:root"}))
    for code, text in ("MalformedPolicy", "{"), ("NotImplemented", policy(bucket).replace("GetObject", "PutObject")):
        with refused(code):
            s3.put_bucket_policy(Bucket=bucket, Policy=text)
    alice.head_bucket(Bucket=bucket)
    alice.copy_object(Bucket=own, Key="k", CopySource=f"{bucket}/k")
    assert (read(alice, own, "k"), gateway.send("GET", f"/{bucket}/k")) == (b"x", DENIED)
    with refused("AccessDenied"):
        read(bob, bucket, "k")


def test_an_acl_shares_one_object_or_the_listing(gateway, alice, bob, own):
    def public():
        return [key for key in keys_of(alice, own) if gateway.send("GET", f"/{own}/{key}") != DENIED]

    alice.put_object(Bucket=own, Key="all", ACL="public-read")
    alice.put_object(Bucket=own, Key="signed", ACL="authenticated-read")
    alice.copy_object(Bucket=own, Key="copy", CopySource=f"{own}/all")
    upload = start(alice, own, "parts", ACL="public-read")
    complete(alice, upload, [part(alice, upload, 1, b"x")])
    assert (public(), read(bob, own, "signed")) == (["all", "parts"], b"")
    assert gateway.send("GET", f"/{own}/missing") == gateway.send("GET", f"/{own}") == DENIED
    grants = alice.get_object_acl(Bucket=own, Key="all")["Grants"]
    alice.put_object_acl(Bucket=own, Key="copy", AccessControlPolicy={"Grants": grants})
    alice.put_object_acl(Bucket=own, Key="parts", ACL="private")
    alice.put_object(Bucket=own, Key="all")
    alice.put_bucket_acl(Bucket=own, ACL="public-read")
    assert (public(), gateway.send("GET", f"/{own}")[0]) == (["copy"], 200)


def test_a_writer_cannot_share_or_configure_the_bucket_of_another_user(cluster, alice, bob, own):
    cluster.dfs("chmod", "777", f"/buckets/{own}")
    for denied in [
        lambda: bob.put_bucket_policy(Bucket=own, Policy=policy(own)),
        lambda: bob.put_bucket_acl(Bucket=own, ACL="public-read"),
        lambda: bob.put_object(Bucket=own, Key="k", ACL="public-read"),
        lambda: bob.delete_bucket_cors(Bucket=own),
    ]:
        with refused("AccessDenied"):
            denied()
    alice.put_object(Bucket=own, Key="k", ACL="authenticated-read")
    with refused("AccessDenied"):
        bob.put_object_acl(Bucket=own, Key="k", ACL="public-read")


def test_a_public_access_block_suspends_and_refuses_grants(gateway, s3, bucket):
    grants = [
        lambda: s3.put_object(Bucket=bucket, Key="k", ACL="public-read"),
        lambda: s3.put_bucket_acl(Bucket=bucket, ACL="public-read"),
        lambda: s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket)),
    ]
    for grant in grants:
        grant()
    block = dict.fromkeys(["BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"], True)
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=block)
    assert s3.get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"] == block
    assert gateway.send("GET", f"/{bucket}/k") == gateway.send("GET", f"/{bucket}") == DENIED
    for grant in grants:
        with refused("AccessDenied"):
            grant()
    s3.delete_public_access_block(Bucket=bucket)
    assert gateway.send("GET", f"/{bucket}/k")[0] == 200
    s3.create_bucket(Bucket=f"{bucket}-2", ObjectOwnership="BucketOwnerEnforced")
    with refused("AccessDenied"):
        s3.put_object(Bucket=f"{bucket}-2", Key="k", ACL="public-read")


def statement(bucket, effect, action, keys="*", user="1602"):
    resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/{keys}"]
    return {"Effect": effect, "Principal": {"AWS": user}, "Action": action, "Resource": resources}


def set_policy(s3, bucket, *statements):
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": statements}))


def test_a_policy_lets_one_user_write_below_a_prefix(cluster, s3, alice, bob, bucket, mounted):
    set_policy(s3, bucket, statement(bucket, "Allow", "s3:PutObject", "d/*"))
    for key in "d/private", "d/closed/k", "d/foreign", "d/folder/":
        bob.put_object(Bucket=bucket, Key=key)
    upload = start(bob, bucket)
    complete(bob, upload, [part(bob, upload, 1, b"x")])
    assert (mounted / "d/k").stat().st_uid == mounted.stat().st_uid
    for call in bob.get_object, bob.delete_object, alice.put_object:
        with refused("AccessDenied"):
            call(Bucket=bucket, Key="d/k")
    set_policy(s3, bucket, statement(bucket, "Allow", "s3:*", "d/*"))
    bob.copy_object(Bucket=bucket, Key="d/copy", CopySource=f"{bucket}/d/k")
    bob.delete_object(Bucket=bucket, Key="d/k")
    assert (read(bob, bucket, "d/copy"), keys_of(bob, bucket, Prefix="d/k")) == (b"x", [])
    for name in "private", "closed":
        (mounted / "d" / name).chmod(0o700)
    cluster.dfs("chown", "1601", f"/buckets/{bucket}/d/foreign")
    for key in "outside", "d/private", "d/closed/k", "d/foreign":
        for call in bob.put_object, bob.delete_object:
            with refused("AccessDenied"):
                call(Bucket=bucket, Key=key)
    with refused("AccessDenied"):
        bob.put_object(Bucket=bucket, Key="d/k", ACL="public-read")
    with refused("AccessDenied"):
        bob.delete_bucket_policy(Bucket=bucket)


def test_a_policy_denies_a_user_the_whole_bucket(cluster, s3, alice, bob, bucket, mounted):
    mounted.chmod(0o777)
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="public-read")
    for _ in range(2):
        set_policy(s3, bucket, statement(bucket, "Allow", "s3:*"), statement(bucket, "Deny", "s3:*"))
    assert "user:1602:---" in cluster.dfs("getfacl", f"/buckets/{bucket}")
    for call in bob.get_object, bob.put_object:
        with refused("AccessDenied"):
            call(Bucket=bucket, Key="k")
    cluster.dfs("setfacl", "-m", "u:1601:rx", f"/buckets/{bucket}")
    for narrower in ["s3:PutObject"], ["s3:*", "d/*"], *(["s3:*", "*", user] for user in ("*", "0", "1601")):
        with refused("NotImplemented"):
            set_policy(s3, bucket, statement(bucket, "Deny", *narrower))
    assert read(alice, bucket, "k") == b"x"
    s3.delete_bucket_policy(Bucket=bucket)
    assert read(bob, bucket, "k") == b"x"


@pytest.mark.parametrize("change", [["chmod", "705"], ["setfacl", "-b"], ["setfacl", "-m", "u:1602:rwx"]])
def test_the_permissions_of_the_directory_do_not_cancel_a_denial(cluster, s3, alice, bob, bucket, mounted, change):
    mounted.chmod(0o755)
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    set_policy(s3, bucket, statement(bucket, "Deny", "s3:*"))
    with pytest.raises(AssertionError, match="policy denies"):
        cluster.dfs(*change, f"/buckets/{bucket}")
    bob.create_bucket(Bucket=f"{bucket}-2")
    for denied in [
        lambda: read(bob, bucket, "k"),
        lambda: keys_of(bob, bucket),
        lambda: bob.copy_object(Bucket=f"{bucket}-2", Key="k", CopySource=f"{bucket}/k"),
    ]:
        with refused("AccessDenied"):
            denied()
    assert read(alice, bucket, "k") == b"x"


@pytest.mark.parametrize("change", [["setfacl", "-m", "g:77:rwx,d:g:77:rwx,d:o::rx"], ["chmod", "755"], ["chmod", "705"]])
def test_opening_a_closed_bucket_to_users_does_not_make_it_public_again(cluster, gateway, alice, bob, own, change):
    alice.put_bucket_policy(Bucket=own, Policy=policy(own))
    cluster.dfs("chmod", "700", f"/buckets/{own}")
    alice.put_object(Bucket=own, Key="k", Body=b"x")
    cluster.dfs(*change, f"/buckets/{own}")
    assert (gateway.send("GET", f"/{own}/k"), read(bob, own, "k")) == (DENIED, b"x")
    alice.put_bucket_policy(Bucket=own, Policy=policy(own))
    assert gateway.send("GET", f"/{own}/k") == (200, b"x")


def test_a_new_grant_on_a_closed_bucket_does_not_bring_back_the_others(cluster, gateway, alice, bob, own):
    def statuses():
        return [gateway.send("GET", f"/{own}{path}")[0] for path in ("", "/shared", "/public/k")]

    alice.put_object(Bucket=own, Key="public/k")
    alice.put_object(Bucket=own, Key="shared", ACL="public-read")
    alice.put_bucket_acl(Bucket=own, ACL="public-read")
    alice.put_bucket_policy(Bucket=own, Policy=policy(own, prefix="public/"))
    assert statuses() == [200, 200, 200]
    cluster.dfs("chmod", "700", f"/buckets/{own}")
    with refused("InvalidBucketState"):
        alice.put_bucket_acl(Bucket=own, ACL="public-read")
    alice.put_bucket_policy(Bucket=own, Policy=policy(own, {"AWS": "1602"}))
    assert (statuses(), read(bob, own, "shared")) == ([403, 403, 403], b"")
    assert len(alice.get_object_acl(Bucket=own, Key="shared")["Grants"]) == 1
    alice.put_object_acl(Bucket=own, Key="shared", ACL="public-read")
    assert statuses() == [403, 200, 403]


@pytest.mark.parametrize("closed", ["700", "711"])
def test_a_bucket_without_an_acl_does_not_become_public_again(cluster, gateway, alice, own, closed):
    alice.put_bucket_acl(Bucket=own, ACL="public-read")
    for change in ("setfacl", "-b"), ("chmod", "755"):
        cluster.dfs(*change, f"/buckets/{own}")
    assert gateway.send("GET", f"/{own}")[0] == 403
    alice.put_bucket_acl(Bucket=own, ACL="public-read")
    for change in ("setfacl", "-b"), ("chmod", closed), ("chmod", "755"):
        cluster.dfs(*change, f"/buckets/{own}")
    assert gateway.send("GET", f"/{own}")[0] == 403
    alice.put_bucket_acl(Bucket=own, ACL="public-read")
    assert gateway.send("GET", f"/{own}")[0] == 200


@pytest.mark.parametrize("command", [("sync", "-a"), ("put", "-p")])
def test_a_copy_into_a_bucket_lifts_no_denial_and_revives_no_grant(cluster, gateway, s3, bucket, tmp_path, command):
    path = f"dfs:/buckets/{bucket}"
    tmp_path.chmod(0o755)
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    public = statement(bucket, "Allow", "s3:GetObject", "*", "*")
    set_policy(s3, bucket, public, statement(bucket, "Deny", "s3:*"))
    cluster.dfs(*command, f"{tmp_path}/.", path)
    assert "user:1602:---" in cluster.dfs("getfacl", path)
    assert gateway.send("GET", f"/{bucket}/k") == (200, b"x")
    set_policy(s3, bucket, public)
    cluster.dfs("chmod", "700", path)
    cluster.dfs(*command, f"{tmp_path}/.", path)
    assert gateway.send("GET", f"/{bucket}/k") == DENIED
