"""Malformed and interrupted requests get S3's own error and change nothing."""

import base64
import hashlib
import hmac
import os
import socket

import pytest

from bed import MIB, REGION, keys_of, read, wait_until

CHUNKED = {
    "x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
    "x-amz-trailer": "x-amz-checksum-crc32",
    "x-amz-decoded-content-length": "9",
    "content-encoding": "aws-chunked",
}
TRAILER = b"0\r\nx-amz-checksum-crc32:y/Q5Jg==\r\n\r\n"


def test_a_key_cannot_leave_its_bucket(gateway, s3, bucket):
    for key in ["../x", "a/../../x", "%2E%2E/x", "a//b", "/a", "./a", "a%00b"]:
        for method in "PUT", "GET", "DELETE":
            path = f"/{bucket}/{key}"
            headers = gateway.sign(method, path.replace("%2E", "."), {"x-amz-content-sha256": "UNSIGNED-PAYLOAD"})
            assert gateway.send(method, path, b"", headers) == (400, "InvalidArgument"), (method, key)
    assert gateway.signed("PUT", f"/{bucket}/k", b"", {"x-amz-copy-source": f"{bucket}/../x"})[0] == 400
    assert gateway.signed("GET", "/.uploads") == (400, "InvalidBucketName")
    for key in "x" * 256, "x/" * 600:
        assert gateway.signed("PUT", f"/{bucket}/{key}") == (400, "KeyTooLongError")
    assert keys_of(s3, bucket) == []


def test_oversized_and_malformed_requests(gateway, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k")
    delete, xml = f"/{bucket}?delete=", b"<Delete><Object><Key>k</Key></Object></Delete>"
    assert gateway.signed("POST", delete, xml[:-5]) == (400, "MalformedXML")
    assert gateway.signed("POST", delete, b"<Delete>" + b"<a>" * 100_000) == (400, "MalformedXML")
    assert gateway.signed("POST", delete, xml + b" " * 4 * MIB) == (400, "MaxMessageLengthExceeded")
    assert gateway.signed("POST", delete, xml, {"content-md5": base64.b64encode(bytes(16)).decode()})[1] == "BadDigest"
    assert gateway.signed("POST", delete, xml, {"x-amz-content-sha256": "0" * 64}) == (400, "IncompleteBody")
    path = f"/{bucket}/new"
    assert gateway.signed("PUT", path, b"x", {"x-amz-content-sha256": "0" * 64}) == (400, "XAmzContentSHA256Mismatch")
    assert gateway.signed("PUT", path, b"", {"x-amz-meta-a": "x" * 3000}) == (400, "MetadataTooLarge")
    assert gateway.send("GET", path, b"", {"padding": "x" * 20_000}) == (400, "RequestHeaderSectionTooLarge")
    assert gateway.send("GET", path, b"", {"padding": "x" * 100_000})[0] == 431
    assert b"EntityTooLarge" in gateway.begin_upload(path, 6 << 30).getresponse().read()
    form = {"content-type": "multipart/form-data; boundary=b"}
    assert gateway.send("POST", f"/{bucket}", b"--b--", form) == (400, "MalformedPOSTRequest")
    with socket.create_connection(tuple(gateway.host.split(":"))) as connection:
        connection.sendall(b"\x00\xff not HTTP\r\n\r\n")
        assert connection.recv(100).startswith(b"HTTP/1.1 400")
    assert keys_of(s3, bucket) == ["k"]


def test_broken_chunked_bodies(gateway, s3, bucket):
    for code, body in [
        ("BadDigest", b"9\r\n123456780\r\n" + TRAILER),
        ("IncompleteBody", b"9\r\n123456789\r\n"),
        ("IncompleteBody", b"9\r\n123456789\r\n0\r\n\r\n"),
        ("IncompleteBody", b"8\r\n12345678\r\n" + TRAILER),
        ("IncompleteBody", b"a\r\n1234567890\r\n" + TRAILER),
        ("IncompleteBody", b"ffffffff\r\n123"),
        ("IncompleteBody", b"zz\r\n"),
    ]:
        assert gateway.signed("PUT", f"/{bucket}/d/k", body, CHUNKED) == (400, code), body
    assert keys_of(s3, bucket) == []
    assert gateway.signed("PUT", f"/{bucket}/d/k", b"4\r\n1234\r\n5\r\n56789\r\n" + TRAILER, CHUNKED)[0] == 200


def test_each_signed_chunk_is_verified(gateway, s3, bucket):
    """The Java SDK and minio-go send such bodies over plain HTTP."""
    data, path = os.urandom(200_000), f"/{bucket}/k"
    headers = {"x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD", "x-amz-decoded-content-length": "200000"}
    headers = gateway.sign("PUT", path, headers)
    date, signature, body = headers["X-Amz-Date"], headers["Authorization"][-64:], b""
    scope, key = f"{date[:8]}/{REGION}/s3/aws4_request", f"AWS4{gateway.key['secret_key']}".encode()
    for word in scope.split("/"):
        key = hmac.digest(key, word.encode(), "sha256")
    for chunk in data[:131_072], data[131_072:], b"":
        hashes = [hashlib.sha256(content).hexdigest() for content in [b"", chunk]]
        text = "\n".join(["AWS4-HMAC-SHA256-PAYLOAD", date, scope, signature, *hashes])
        signature = hmac.digest(key, text.encode(), "sha256").hex()
        body += f"{len(chunk):x};chunk-signature={signature}\r\n".encode() + chunk + b"\r\n"
    assert gateway.send("PUT", path, body.replace(data[-9:], bytes(9)), headers) == (403, "SignatureDoesNotMatch")
    assert gateway.send("PUT", path, body, headers)[0] == 200
    assert read(s3, bucket, "k") == data


def test_an_interrupted_upload_leaves_nothing_and_its_space_comes_back(cluster, gateway, s3, bucket):
    def stored():
        return cluster.metric("dfs_cluster_file_bytes")

    before = stored()
    connection = gateway.begin_upload(f"/{bucket}/a/b/k", 64 * MIB)
    connection.send(bytes(4 * MIB))
    wait_until("the data is stored", lambda: stored() >= before + 2 * MIB)
    assert keys_of(s3, bucket) == []
    connection.close()
    wait_until("the data is freed", lambda: stored() <= before)
    s3.delete_bucket(Bucket=bucket)


@pytest.mark.long
def test_a_stalled_upload_times_out(gateway, bucket):
    connection = gateway.begin_upload(f"/{bucket}/k", 10)
    connection.send(b"half")
    assert b"RequestTimeout" in connection.getresponse().read()
