"""Multipart uploads."""

import base64
import hashlib
import io
import os
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from boto3.s3.transfer import TransferConfig
from botocore.exceptions import ClientError

from bed import MIB, complete, keys_of, part, read, refused, start, wait_until

FIRST, LAST = os.urandom(5 * MIB), os.urandom(70_000)


def test_the_transfer_manager_uploads_copies_and_downloads(either, bucket):
    config = TransferConfig(multipart_threshold=5 * MIB, multipart_chunksize=5 * MIB)
    either.upload_fileobj(io.BytesIO(FIRST + LAST), bucket, "k", Config=config)
    either.copy({"Bucket": bucket, "Key": "k"}, bucket, "copy", Config=config)
    either.download_fileobj(bucket, "copy", back := io.BytesIO(), Config=config)
    assert back.getvalue() == FIRST + LAST
    etag = hashlib.md5(hashlib.md5(FIRST).digest() + hashlib.md5(LAST).digest()).hexdigest()
    assert [item["ETag"] for item in either.list_objects(Bucket=bucket)["Contents"]] == [f'"{etag}-2"'] * 2
    crc = zlib.crc32(b"".join(zlib.crc32(data).to_bytes(4, "big") for data in [FIRST, LAST]))
    head = either.head_object(Bucket=bucket, Key="k", ChecksumMode="ENABLED")
    assert head["ChecksumCRC32"] == base64.b64encode(crc.to_bytes(4, "big")).decode() + "-2"


def test_two_gateways_share_an_upload_and_completion_writes_no_data(cluster, s3, tls, bucket):
    upload = start(s3, bucket, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT", Metadata={"a": "b"})
    part(s3, upload, 7, b"replaced")
    parts = [part(tls, upload, 3, FIRST), part(s3, upload, 7, LAST)]
    pages = tls.get_paginator("list_parts").paginate(**upload, PaginationConfig={"PageSize": 1})
    assert [item["Size"] for page in pages for item in page["Parts"]] == [len(FIRST), len(LAST)]
    assert keys_of(s3, bucket) == []
    with refused("BadDigest"):
        complete(s3, upload, parts, ChecksumCRC32="AAAAAA==")
    crc = base64.b64encode(zlib.crc32(FIRST + LAST).to_bytes(4, "big")).decode()
    written = cluster.metric("dfs_datanode_written_bytes_total", "datanodes")
    etag = complete(s3, upload, parts, ChecksumCRC32=crc, IfNoneMatch="*")["ETag"]
    # Compaction may copy the small files of other tests meanwhile.
    assert cluster.metric("dfs_datanode_written_bytes_total", "datanodes") < written + len(FIRST)
    assert complete(tls, upload, parts, IfNoneMatch="*")["ETag"] == etag, "a repeated request gets the same answer"
    wait_until("the parts are gone", lambda: upload["UploadId"] not in cluster.dfs("ls", "/buckets/.uploads"))
    assert read(tls, bucket, "d/k") == FIRST + LAST
    second = s3.get_object(Bucket=bucket, Key="d/k", PartNumber=2)
    assert (second["Body"].read(), second["PartsCount"], second["Metadata"]) == (LAST, 2, {"a": "b"})


def test_a_refused_completion_keeps_the_upload(s3, bucket):
    upload = start(s3, bucket)
    one, two = part(s3, upload, 1, b"1"), part(s3, upload, 2, b"2")
    s3.put_object(Bucket=bucket, Key="d/k")
    for code, parts, options in [
        ("EntityTooSmall", [one, two], {}),
        ("InvalidPartOrder", [two, one], {}),
        ("InvalidPart", [{**one, "ETag": two["ETag"]}], {}),
        ("InvalidPart", [{**one, "PartNumber": 3}], {}),
        ("MalformedXML", [], {}),
        ("PreconditionFailed", [one], {"IfNoneMatch": "*"}),
    ]:
        with refused(code):
            complete(s3, upload, parts, **options)
    with refused("InvalidArgument"):
        part(s3, upload, 10_001, b"x")
    complete(s3, upload, [two])
    assert read(s3, bucket, "d/k") == b"2"


def test_uploads_are_listed_and_aborted(s3, bucket):
    uploads = [start(s3, bucket, key) for key in ["b", "a/1", "b", "a/2"]]
    pages = s3.get_paginator("list_multipart_uploads").paginate(Bucket=bucket, PaginationConfig={"PageSize": 1})
    listed = [item["UploadId"] for page in pages for item in page["Uploads"]]
    assert listed == [uploads[at]["UploadId"] for at in [1, 3, 0, 2]]
    assert s3.list_multipart_uploads(Bucket=bucket, Delimiter="/")["CommonPrefixes"] == [{"Prefix": "a/"}]
    for upload in uploads:
        s3.abort_multipart_upload(**upload)
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)
    for upload in uploads[0], {**uploads[0], "UploadId": "../.."}:
        with refused("NoSuchUpload"):
            part(s3, upload, 1, b"x")


def test_either_the_abort_or_the_completion_of_an_upload_succeeds(s3: Any, tls: Any, bucket: str) -> None:
    with ThreadPoolExecutor(1) as pool:
        for delay_ms in range(0, 30, 2):
            s3.put_object(Bucket=bucket, Key="k", Body=b"old")
            upload = start(s3, bucket, "k")
            completion = pool.submit(complete, s3, upload, [part(s3, upload, 1, b"new")])
            time.sleep(delay_ms / 1000)
            try:
                tls.abort_multipart_upload(**upload)
                expected = b"old"
            except ClientError as error:
                assert error.response["Error"]["Code"] == "NoSuchUpload"
                expected = b"new"
            seen, is_completed = read(s3, bucket, "k"), completion.exception() is None
            assert (seen, read(s3, bucket, "k"), is_completed) == (expected, expected, expected == b"new")


@pytest.mark.long
def test_an_abandoned_upload_expires(cluster, gateway):
    with cluster.gateway(gateway.key, "--s3-root", "/other/root", "--s3-upload-expiry", "5s") as other:
        s3 = other.client()
        s3.create_bucket(Bucket="expiring")
        part(s3, start(s3, "expiring"), 1, LAST)
        wait_until("the upload is gone", lambda: cluster.dfs("ls", "/other/root/.uploads") == "")
