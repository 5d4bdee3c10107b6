"""Host names, headers and parameters as programs send them."""

from urllib.parse import urlsplit
from xml.etree import ElementTree

import pytest
from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from bed import REGION, Gateway, keys_of, read, refused, wait_until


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
    cluster.dfs("config", "set", "s3-strict-hosts", "off")
    wait_until("the gateway follows the setting", lambda: put(gateway, "unlisted.test") == 200)
    assert put(gateway, f"{bucket}.files.test") == 400
    for method, path in ("GET", "/?list-type=2"), ("DELETE", f"/{bucket}?x-id=DeleteObject"):
        assert gateway.signed(method, path, b"", {"host": "misspelt.files.test"}) == (400, "InvalidRequest")
    assert gateway.signed("GET", "/?x-id=ListBuckets", b"", {"host": "files.test"})[0] == 200
    cluster.dfs("config", "set", "s3-strict-hosts", "on")
    with cluster.gateway(gateway.key, "--s3-domain", "files.test") as named:
        hosts = [f"{bucket}.files.test", "files.test", "missing.files.test", "other.test"]
        assert [put(named, host) for host in hosts] == [200, 200, 404, 400]
    assert keys_of(s3, own) == ["files.test", "unlisted.test"]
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
