"""Host names, headers and parameters as programs send them."""

from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit
from xml.etree import ElementTree

import pytest
from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from bed import REGION, Gateway, keys_of, read, refused


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_a_virtual_hosted_request_reaches_the_bucket_in_its_host_name(gateway, s3, bucket, own, version):
    def send(method, operation, body=b"", **arguments):
        url = urlsplit(signer.generate_presigned_url(operation, {"Bucket": bucket, **arguments}))
        assert url.hostname == f"{bucket}.localhost"
        return gateway.send(method, f"{url.path}?{url.query}", body, {"host": url.netloc})

    named = Gateway(gateway.url.replace("127.0.0.1", "localhost"), "", 0, gateway.key)
    signer = named.client(signature_version=version, s3={"addressing_style": "virtual"})
    assert send("PUT", "put_object", b"data", Key=f"{own}/A b")[0] == 200
    assert (keys_of(s3, bucket), keys_of(s3, own)) == ([f"{own}/A b"], [])
    assert own.encode() in send("GET", "list_objects")[1]


def test_an_unknown_host_name_that_may_name_a_bucket_is_refused(cluster, gateway, s3, bucket, own):
    def put(through, host):
        return through.signed("PUT", f"/{own}/{host}", b"", {"host": host})[0]

    assert put(gateway, "misspelt.files.test") == 400
    with cluster.gateway(gateway.key, "--s3-domain", "files.test") as named:
        hosts = [f"{bucket}.files.test", "files.test", "missing.files.test", "other.test"]
        assert [put(named, host) for host in hosts] == [200, 200, 404, 400]
    assert keys_of(s3, own) == ["files.test"]
    assert keys_of(s3, bucket) == [f"{own}/{bucket}.files.test"]


def test_headers_that_promise_nothing_are_accepted(gateway, s3, own):
    s3.put_object(Bucket=own, Key="k", ExpectedBucketOwner="1601")
    headers = {"x-amz-object-annotation-directive": "EXCLUDE", "x-amz-bucket-region": REGION, "x-amz-future": "1"}
    assert gateway.signed("PUT", f"/{own}/copy", b"", {"x-amz-copy-source": f"{own}/k", **headers})[0] == 200
    for wrong in "ExpectedBucketOwner", "ExpectedSourceBucketOwner":
        with refused("AccessDenied"):
            s3.copy_object(Bucket=own, Key="other", CopySource=f"{own}/k", **{wrong: "1602"})
    s3.delete_object(Bucket=own, Key="k", BypassGovernanceRetention=True)
    assert keys_of(s3, own) == ["copy"]


def test_a_misplaced_subresource_deletes_nothing(gateway, s3, bucket):
    assert gateway.signed("DELETE", f"/{bucket}?versioning=") == (501, "NotImplemented")
    s3.put_object(Bucket=bucket, Key="k")
    assert gateway.signed("DELETE", f"/{bucket}/k?acl=") == (501, "NotImplemented")
    assert keys_of(s3, bucket) == ["k"]


def test_a_presigned_url_carries_headers_as_parameters(gateway, s3, bucket):
    def put(query):
        request = AWSRequest("PUT", f"{gateway.url}/{bucket}/k?{query}")
        credentials = Credentials(gateway.key["access_key"], gateway.key["secret_key"])
        S3SigV4QueryAuth(credentials, "s3", REGION).add_auth(request)
        return gateway.send("PUT", request.url, b"123456789")

    assert put("x-amz-checksum-crc32=y%2FQ5Jg%3D%3D")[0] == 200
    assert put("x-amz-checksum-crc32=BBBBBA%3D%3D") == (400, "BadDigest")
    assert put("x-amz-server-side-encryption=AES256") == (501, "NotImplemented")
    assert put("x-amz-checksum-crc32=AAAAAA%3D%3D&x-amz-acl=private&x-amz-meta-a=b")[0] == 200
    assert s3.head_object(Bucket=bucket, Key="k")["Metadata"] == {"a": "b"}


def test_a_version_2_signature_covers_what_matters(gateway, bucket):
    old, name = gateway.client(signature_version="s3"), f"{bucket}-2"
    old.create_bucket(Bucket=name)
    url = old.generate_presigned_url("put_object", {"Bucket": name, "Key": "k", "Metadata": {"a": "b"}})
    assert gateway.send("PUT", url, b"data")[0] == 200
    assert gateway.send("PUT", f"{url}&x-amz-acl=public-read") == (403, "SignatureDoesNotMatch")
    assert gateway.send("PUT", f"{url}&acl&acl") == (400, "InvalidArgument")
    assert (read(old, name, "k"), old.head_object(Bucket=name, Key="k")["Metadata"]) == (b"data", {"a": "b"})


def test_unusual_dates_and_ranges_are_served(gateway, s3, bucket):
    assert gateway.signed("PUT", f"/{bucket}/k", b"0123", {"expires": "0", "cache-control": "no-cache"})[0] == 200
    url = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "k"})
    for headers in {"range": "bytes=0-0,2-3"}, {"range": "lines=1"}, {"if-modified-since": "yesterday"}:
        assert gateway.send("GET", url, b"", headers) == (200, b"0123")
    response, _ = gateway.exchange("GET", url, b"", {"if-modified-since": "Fri, 1 Jan 2100 00:00:00 GMT"})
    assert (response.status, response.headers["cache-control"], response.headers["expires"]) == (304, "no-cache", "0")


def test_keys_survive_xml_in_both_directions(gateway, s3, bucket):
    for key in "Icon\r", "a", "a<&":
        s3.put_object(Bucket=bucket, Key=key)
    batch = b"<Delete><Object><Key>a<![CDATA[<&]]></Key></Object></Delete>"
    assert gateway.signed("POST", f"/{bucket}?delete=", batch)[0] == 200
    listing = ElementTree.fromstring(gateway.signed("GET", f"/{bucket}")[1])
    assert [key.text for key in listing.iterfind(".//{*}Key")] == ["Icon\r", "a"]


def test_the_rest_of_a_body_that_is_too_long_does_not_begin_the_next_request(gateway, bucket):
    md5_of_bar = "N7UdGUp1E+RbVvZSTy1R8g=="
    connection = gateway.begin_upload(f"/{bucket}/k", 2, {"content-md5": md5_of_bar})
    connection.send(b"bar")
    response = connection.getresponse()
    assert (response.status, response.getheader("connection")) == (400, "close")
    assert b"BadDigest" in response.read()


def test_parameters_that_begin_with_x_are_ignored(gateway: Gateway, s3: Any, bucket: str) -> None:
    marked = f"/{bucket}/k?x-purpose=SnapshotData"
    assert gateway.signed("PUT", marked, b"data")[0] == 200
    assert gateway.signed("POST", f"{marked}&uploads=")[0] == 200
    assert gateway.signed("PUT", f"{marked}&x-amz-object-lock-new=ON") == (501, "NotImplemented")
    assert gateway.signed("GET", marked) == (200, b"data")
    assert gateway.signed("DELETE", marked)[0] == 204
    assert keys_of(s3, bucket) == []


def test_an_empty_object_can_be_read_by_ranges(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="_SUCCESS")
    assert read(s3, bucket, "_SUCCESS", Range="bytes=-8") == read(s3, bucket, "_SUCCESS", PartNumber=1) == b""
    error = error_of(s3.get_object, Bucket=bucket, Key="_SUCCESS", Range="bytes=0-7")
    assert error == {"Code": "InvalidRange", "RangeRequested": "bytes=0-7", "ActualObjectSize": "0"}


def error_of(call: Callable[..., Any], **arguments: Any) -> dict[str, str]:
    with pytest.raises(ClientError) as raised:
        call(**arguments)
    headers = raised.value.response["ResponseMetadata"]["HTTPHeaders"]
    assert headers["content-type"] == "application/xml"
    assert not any(name.startswith("x-dfs") for name in headers)
    return {name: value for name, value in raised.value.response["Error"].items() if name != "Message"}


def test_errors_name_their_subject(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=b"data")
    get, put, copy, source = s3.get_object, s3.put_object, s3.copy_object, f"{bucket}/k"
    for call, arguments, code, elements in [
        (get, {"Key": "<é&"}, "NoSuchKey", {"Key": "<é&"}),
        (get, {"Key": "\x01"}, "NoSuchKey", {}),
        (get, {"Bucket": "missing"}, "NoSuchBucket", {"BucketName": "missing"}),
        (get, {"PartNumber": 2}, "InvalidPartNumber", {"PartNumberRequested": "2", "ActualPartCount": "1"}),
        (get, {"IfMatch": "other"}, "PreconditionFailed", {"Condition": "If-Match"}),
        (put, {"IfNoneMatch": "*"}, "PreconditionFailed", {"Condition": "If-None-Match"}),
        (put, {"StorageClass": "GLACIER"}, "NotImplemented", {"Header": "x-amz-storage-class"}),
        (s3.list_parts, {"UploadId": "gone"}, "NoSuchUpload", {"UploadId": "gone"}),
        (copy, {"CopySource": f"{bucket}/source"}, "NoSuchKey", {"Key": "source"}),
        (copy, {"CopySource": "missing/k"}, "NoSuchBucket", {"BucketName": "missing"}),
        (
            copy,
            {"CopySource": source, "CopySourceIfMatch": "other"},
            "PreconditionFailed",
            {"Condition": "x-amz-copy-source-If-Match"},
        ),
    ]:
        assert error_of(call, **{"Bucket": bucket, "Key": "k", **arguments}) == {"Code": code, **elements}


def test_a_conflict_of_a_file_and_a_folder_names_the_remedy_for_rclone(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="docs/index")
    for key in "docs", "docs/index/page":
        with pytest.raises(ClientError, match="--delete-before"):
            s3.put_object(Bucket=bucket, Key=key)


def test_a_new_bucket_gets_its_tags(s3: Any, bucket: str) -> None:
    name, tags = f"{bucket}-2", [{"Key": "cost", "Value": "<1&"}, {"Key": "team", "Value": "ml"}]
    with refused("InvalidTag"):
        s3.create_bucket(Bucket=name, CreateBucketConfiguration={"Tags": tags * 2})
    s3.create_bucket(Bucket=name, CreateBucketConfiguration={"LocationConstraint": "eu-west-1", "Tags": tags})
    with refused("BucketAlreadyOwnedByYou"):
        s3.create_bucket(Bucket=name, CreateBucketConfiguration={"Tags": tags[:1]})
    assert s3.get_bucket_tagging(Bucket=name)["TagSet"] == tags


def test_the_checksum_of_a_retention_or_legal_hold_is_verified(gateway: Gateway, bucket: str) -> None:
    md5_of_nothing = {"content-md5": "1B2M2Y8AsgTpgAmY7PhCfg=="}
    for name, xml in ("retention", b"<Retention/>"), ("legal-hold", b"<LegalHold><Status>ON</Status></LegalHold>"):
        assert gateway.signed("PUT", f"/{bucket}/k?{name}=", xml, md5_of_nothing) == (400, "BadDigest")
