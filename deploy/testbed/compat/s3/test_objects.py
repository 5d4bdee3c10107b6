"""Buckets, objects, ranges, copies, deletes and conditions."""

import base64
import hashlib
import os
import zlib
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from botocore.exceptions import ClientError

from bed import MIB, keys_of, read, refused


def test_a_bucket_is_created_listed_and_deleted(s3, bucket):
    assert bucket in [item["Name"] for item in s3.list_buckets()["Buckets"]]
    assert s3.get_bucket_location(Bucket=bucket)["LocationConstraint"] is None
    with refused("BucketAlreadyOwnedByYou"):
        s3.create_bucket(Bucket=bucket)
    s3.create_bucket(Bucket=f"{bucket}-2")
    pages = s3.get_paginator("list_buckets").paginate(Prefix=bucket, PaginationConfig={"PageSize": 1})
    assert [[item["Name"] for item in page["Buckets"]] for page in pages] == [[bucket], [f"{bucket}-2"]]
    s3.put_object(Bucket=bucket, Key="a/b/c")
    with refused("BucketNotEmpty"):
        s3.delete_bucket(Bucket=bucket)
    s3.delete_object(Bucket=bucket, Key="a/b/c")
    s3.delete_bucket(Bucket=bucket)
    with refused("404"):
        s3.head_bucket(Bucket=bucket)
    with refused("NoSuchBucket"):
        s3.get_object(Bucket=bucket, Key="a")


@pytest.mark.parametrize("size", [0, 1, 2 * MIB + 17])
def test_an_object_keeps_its_bytes_etag_checksum_and_headers(either, bucket, size):
    data = os.urandom(size)
    stored = {"ContentType": "a/b", "CacheControl": "no-cache", "ContentEncoding": "gzip", "Metadata": {"x": "y z"}}
    put = either.put_object(Bucket=bucket, Key="k", Body=data, **stored)
    got = either.get_object(Bucket=bucket, Key="k")
    assert got["Body"].read() == data
    for answer in got, either.head_object(Bucket=bucket, Key="k", ChecksumMode="ENABLED"):
        assert answer["ETag"] == put["ETag"] == f'"{hashlib.md5(data).hexdigest()}"'
        assert answer["ChecksumCRC32"] == base64.b64encode(zlib.crc32(data).to_bytes(4, "big")).decode()
        assert {name: answer[name] for name in stored} == stored
        assert answer["ContentLength"] == size


def test_a_wrong_checksum_leaves_the_old_object(either, bucket):
    either.put_object(Bucket=bucket, Key="k", Body=b"old", ChecksumAlgorithm="SHA256")
    sizes = {"ContentMD5": 16, "ChecksumCRC32": 4, "ChecksumCRC32C": 4, "ChecksumCRC64NVME": 8, "ChecksumSHA1": 20}
    for name, size in sizes.items():
        with refused("BadDigest"):
            either.put_object(Bucket=bucket, Key="k", Body=b"new", **{name: base64.b64encode(bytes(size)).decode()})
    assert read(either, bucket, "k") == b"old"
    either.put_object(Bucket=bucket, Key="k", Body=b"123456789", ChecksumCRC32C="4waSgw==")
    either.put_object(Bucket=bucket, Key="k", Body=b"123456789", ChecksumCRC64NVME="rosUhgp5mIg=")


def test_ranges(s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"0123456789")
    for asked, data in {"2-4": b"234", "7-": b"789", "-2": b"89", "8-99": b"89", "-99": b"0123456789"}.items():
        assert read(s3, bucket, "k", Range=f"bytes={asked}") == data
    head = s3.head_object(Bucket=bucket, Key="k", Range="bytes=2-4")
    assert (head["ResponseMetadata"]["HTTPStatusCode"], head["ContentRange"]) == (206, "bytes 2-4/10")
    with refused("InvalidRange"):
        read(s3, bucket, "k", Range="bytes=10-")
    assert s3.get_object(Bucket=bucket, Key="k", ResponseContentType="x/y")["ContentType"] == "x/y"


def test_conditional_reads(s3, bucket):
    etag = s3.put_object(Bucket=bucket, Key="k", Body=b"x")["ETag"]
    modified = s3.head_object(Bucket=bucket, Key="k")["LastModified"]
    assert read(s3, bucket, "k", IfMatch=etag, IfModifiedSince=modified - timedelta(seconds=1)) == b"x"
    for code, condition in [
        ("304", {"IfNoneMatch": etag}),
        ("304", {"IfModifiedSince": modified}),
        ("PreconditionFailed", {"IfMatch": '"other"'}),
        ("PreconditionFailed", {"IfUnmodifiedSince": modified - timedelta(seconds=1)}),
    ]:
        with refused(code):
            read(s3, bucket, "k", **condition)


def test_conditional_writes_and_deletes(s3, bucket):
    with refused("NoSuchKey"):
        s3.put_object(Bucket=bucket, Key="k", IfMatch='"x"')
    first = s3.put_object(Bucket=bucket, Key="k", Body=b"1", IfNoneMatch="*")["ETag"]
    second = s3.put_object(Bucket=bucket, Key="k", Body=b"2", IfMatch=first)["ETag"]
    for condition in {"IfNoneMatch": "*"}, {"IfMatch": first}:
        with refused("PreconditionFailed"):
            s3.put_object(Bucket=bucket, Key="k", Body=b"3", **condition)
    with refused("PreconditionFailed"):
        s3.delete_object(Bucket=bucket, Key="k", IfMatch=first)
    assert read(s3, bucket, "k") == b"2"
    s3.delete_object(Bucket=bucket, Key="k", IfMatch=second)
    assert keys_of(s3, bucket) == []


@pytest.mark.parametrize(("header", "status"), [("if-none-match", 412), ("if-match", 409)])
def test_a_condition_is_checked_again_when_the_upload_ends(gateway, s3, tls, bucket, header, status):
    value = s3.put_object(Bucket=bucket, Key="k")["ETag"] if header == "if-match" else "*"
    slow = gateway.begin_upload(f"/{bucket}/k", 4, {header: value, "expect": "100-continue"})
    assert slow.sock.recv(100).startswith(b"HTTP/1.1 100")
    tls.put_object(Bucket=bucket, Key="k", Body=b"fast")
    slow.send(b"slow")
    assert slow.getresponse().status == status
    assert read(s3, bucket, "k") == b"fast"


def test_one_of_many_writers_on_two_gateways_creates_a_key(s3, tls, bucket):
    def create(number):
        try:
            [s3, tls][number % 2].put_object(Bucket=bucket, Key="a/b/k", Body=bytes([number]), IfNoneMatch="*")
        except ClientError as error:
            return error.response["Error"]["Code"]
        return "created"

    outcomes = list(ThreadPoolExecutor(12).map(create, range(12)))
    assert sorted(outcomes) == ["PreconditionFailed"] * 11 + ["created"]
    assert read(s3, bucket, "a/b/k") == bytes([outcomes.index("created")])


def test_uploads_race_with_the_pruning_of_their_directory(s3, tls, bucket):
    def churn(number):
        client, key = [s3, tls][number % 2], f"a/b/{number}"
        for _ in range(8):
            client.put_object(Bucket=bucket, Key=key, Body=b"x")
            assert read(client, bucket, key) == b"x"
            client.delete_object(Bucket=bucket, Key=key)

    with ThreadPoolExecutor(3) as pool:
        writers = [pool.submit(churn, number) for number in range(3)]
        while not all(writer.done() for writer in writers):
            assert set(keys_of(s3, bucket)) <= {"a/b/0", "a/b/1", "a/b/2"}
    for writer in writers:
        writer.result()
    assert keys_of(s3, bucket) == []


def test_copy(s3, bucket):
    data, source = os.urandom(100_000), {"Bucket": bucket, "Key": "from +%é"}
    etag = s3.put_object(**source, Body=data, Metadata={"a": "1"})["ETag"]
    assert s3.copy_object(Bucket=bucket, Key="d/to", CopySource=source)["CopyObjectResult"]["ETag"] == etag
    with refused("InvalidRequest"):
        s3.copy_object(**source, CopySource=source)
    with refused("PreconditionFailed"):
        s3.copy_object(Bucket=bucket, Key="x", CopySource=source, CopySourceIfNoneMatch=etag)
    s3.copy_object(**source, CopySource=source, MetadataDirective="REPLACE", Metadata={"b": "2"})
    assert s3.head_object(**source)["Metadata"] == {"b": "2"}
    result = s3.copy_object(Bucket=bucket, Key="x", CopySource=source, ChecksumAlgorithm="SHA256")["CopyObjectResult"]
    assert base64.b64decode(result["ChecksumSHA256"]) == hashlib.sha256(data).digest()
    s3.delete_object(**source)
    assert (read(s3, bucket, "d/to"), s3.head_object(Bucket=bucket, Key="d/to")["Metadata"]) == (data, {"a": "1"})


def test_a_batch_delete_reports_each_key(either, bucket):
    keys = ["a/", "a/b/", "a/b/1", "a/b/2", "c"]
    for key in keys:
        either.put_object(Bucket=bucket, Key=key)
    named = [{"Key": key} for key in [*keys, "missing", "../x"]]
    result = either.delete_objects(Bucket=bucket, Delete={"Objects": named})
    assert [item["Key"] for item in result["Deleted"]] == [*keys, "missing"]
    assert [(item["Key"], item["Code"]) for item in result["Errors"]] == [("../x", "InvalidArgument")]
    either.delete_bucket(Bucket=bucket)


def test_a_file_and_a_directory_cannot_share_a_name(s3, bucket):
    s3.put_object(Bucket=bucket, Key="a/b")
    with refused("ExistingObjectIsDirectory"):
        s3.put_object(Bucket=bucket, Key="a")
    with refused("ObjectParentIsFile"):
        s3.put_object(Bucket=bucket, Key="a/b/c")
    for key in "a", "a/", "a/b/", "a/b/c":
        with refused("NoSuchKey"):
            read(s3, bucket, key)
        s3.delete_object(Bucket=bucket, Key=key)
    assert keys_of(s3, bucket) == ["a/b"]


def test_a_directory_object_outlives_its_contents(s3, bucket):
    for key in "d/", "d/e/f":
        s3.put_object(Bucket=bucket, Key=key)
    assert keys_of(s3, bucket) == ["d/", "d/e/f"]
    s3.delete_object(Bucket=bucket, Key="d/e/f")
    assert (keys_of(s3, bucket), read(s3, bucket, "d/")) == (["d/"], b"")
    with refused("InvalidArgument"):
        s3.put_object(Bucket=bucket, Key="d/", Body=b"x")


def test_unsupported_features_are_refused(gateway, s3, bucket):
    for feature in [
        {"ACL": "public-read-write"},
        {"ServerSideEncryption": "AES256"},
        {"StorageClass": "GLACIER"},
        {"GrantRead": "id=7"},
        {"WriteOffsetBytes": 0},
        {"IfNoneMatch": '"etag"'},
    ]:
        with refused("NotImplemented"):
            s3.put_object(Bucket=bucket, Key="k", Body=b"x", **feature)
    with refused("NotImplemented"):
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled", "MFADelete": "Enabled"})
    assert gateway.signed("PUT", f"/{bucket}/k?renameObject=") == (501, "NotImplemented")
    assert keys_of(s3, bucket) == []
