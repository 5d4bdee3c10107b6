"""Signatures, presigned URLs, access keys and permissions."""

import json

import pytest

from bed import keys_of, read, refused, wait_until


def test_wrong_credentials_are_refused(gateway, bucket):
    assert gateway.send("GET", f"/{bucket}") == (403, "AccessDenied")
    with refused("SignatureDoesNotMatch"):
        gateway.client({**gateway.key, "secret_key": "wrong"}).put_object(Bucket=bucket, Key="k", Body=b"x")
    with refused("InvalidAccessKeyId"):
        gateway.client({**gateway.key, "access_key": "A" * 20}).list_buckets()
    headers = gateway.sign("GET", f"/{bucket}", {"x-amz-content-sha256": "UNSIGNED-PAYLOAD"})
    assert gateway.send("GET", f"/{bucket}", b"", headers)[0] == 200
    assert gateway.send("GET", f"/{bucket}", b"", {**headers, "x-amz-request-payer": "x"}) == (403, "AccessDenied")


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_presigned_urls(gateway, s3, bucket, version):
    def url(operation, lifetime_s=60, key="a b+c"):
        return signer.generate_presigned_url(operation, {"Bucket": bucket, "Key": key}, lifetime_s)

    signer = gateway.client(signature_version=version)
    s3.put_object(Bucket=bucket, Key="secret", Body=b"secret")
    assert gateway.send("PUT", url("put_object"), b"data")[0] == 200
    assert gateway.send("PUT", url("put_object"), b"", {"x-amz-copy-source": f"{bucket}/secret"})[0] == 403
    assert gateway.send("GET", url("get_object")) == (200, b"data")
    assert gateway.send("GET", url("get_object", key="x").replace("/x?", "/secret?")) == (403, "SignatureDoesNotMatch")
    assert gateway.send("GET", url("get_object", 8 * 86_400)) == (400, "AuthorizationQueryParametersError")
    expiring = url("get_object", 1)
    wait_until("the URL expires", lambda: gateway.send("GET", expiring) == (403, "AccessDenied"))


def test_any_region_is_accepted(gateway, bucket):
    for region in "eu-west-1", "auto":
        elsewhere = gateway.client(region=region, signature_version="s3v4")
        elsewhere.create_bucket(Bucket=f"{bucket}-{region}", CreateBucketConfiguration={"LocationConstraint": region})
        assert gateway.send("GET", elsewhere.generate_presigned_url("list_objects_v2", {"Bucket": bucket}))[0] == 200
    unsigned = {"x-amz-content-sha256": "UNSIGNED-PAYLOAD"}
    assert gateway.send("GET", "/", b"", gateway.sign("GET", "/", unsigned, ""))[0] == 200
    response, error = gateway.exchange("GET", "/", b"", gateway.sign("GET", "/", unsigned, "US"))
    assert f"<Region>us-east-1</Region><RequestId>{response.headers['x-amz-request-id']}<" in error.decode()


def test_a_removed_key_stops_working(cluster, gateway):
    key = cluster.add_key("1500:1500")
    listed = cluster.dfs("--json", "s3", "key", "list")
    assert {json.loads(line)["access_key"]: json.loads(line)["uid"] for line in listed.splitlines()}[
        key["access_key"]
    ] == 1500
    assert key["secret_key"] not in listed + cluster.dfs("s3", "key", "list")
    url = gateway.client(key).generate_presigned_url("list_buckets")
    assert gateway.send("GET", url)[0] == 200
    cluster.dfs("s3", "key", "remove", key["access_key"])
    wait_until("the key is refused", lambda: gateway.send("GET", url) == (403, "InvalidAccessKeyId"))


def test_the_namenode_decides_permissions(cluster, gateway, bucket):
    owner, other = (gateway.client(cluster.add_key(f"{uid}:{uid}", "--groups", "77")) for uid in [1501, 1502])
    own = f"{bucket}-own"
    owner.create_bucket(Bucket=own)
    cluster.dfs("chmod", "755", f"/buckets/{own}")
    owner.put_object(Bucket=own, Key="k", Body=b"x")
    upload = owner.create_multipart_upload(Bucket=own, Key="m")["UploadId"]
    assert (cluster.mount / "buckets" / own / "k").stat().st_uid == 1501
    assert read(other, own, "k") == b"x"
    assert "Uploads" not in other.list_multipart_uploads(Bucket=own)
    cluster.dfs("chmod", "600", f"/buckets/{own}/k")
    for code, denied in [
        ("AccessDenied", lambda: other.put_object(Bucket=own, Key="new/k")),
        ("AccessDenied", lambda: other.delete_object(Bucket=own, Key="k")),
        ("AccessDenied", lambda: other.create_multipart_upload(Bucket=own, Key="m")),
        ("AccessDenied", lambda: other.upload_part(Bucket=own, Key="m", UploadId=upload, PartNumber=1)),
        ("AccessDenied", lambda: other.delete_bucket(Bucket=own)),
        ("AccessDenied", lambda: read(other, own, "k")),
        ("403", lambda: other.head_object(Bucket=own, Key="k")),
        ("BucketAlreadyExists", lambda: other.create_bucket(Bucket=own)),
    ]:
        with refused(code):
            denied()
    cluster.dfs("setfacl", "-m", "g:77:rwx,d:g:77:rwx", f"/buckets/{own}")
    other.put_object(Bucket=own, Key="new/k")
    owner.delete_object(Bucket=own, Key="new/k")
    with refused("AccessDenied"):
        other.copy_object(Bucket=own, Key="stolen", CopySource=f"{own}/k")
    cluster.dfs("chmod", "700", f"/buckets/{own}")
    with refused("AccessDenied"):
        keys_of(other, own)
