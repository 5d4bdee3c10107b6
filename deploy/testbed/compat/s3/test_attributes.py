"""GetObjectAttributes, and requests for encryption at rest."""

from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from bed import MIB, Cluster, complete, keys_of, part, refused, run, start
from test_versions import set_versioning

ALL = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"]
AES = {"ServerSideEncryption": "AES256"}


def test_the_attributes_of_a_version_and_its_parts(s3: Any, bob: Any, bucket: str) -> None:
    key = {"Bucket": bucket, "Key": "d/k"}
    set_versioning(s3, bucket)
    first, upload = s3.put_object(**key, Body=b"abc", ChecksumAlgorithm="SHA256"), start(s3, bucket)
    complete(s3, upload, [part(s3, upload, 1, bytes(5 * MIB)), part(s3, upload, 2, b"x")])
    got = s3.get_object_attributes(**key, VersionId=first["VersionId"], ObjectAttributes=ALL)
    assert (got["ETag"], got["ObjectSize"], got["StorageClass"]) == (first["ETag"].strip('"'), 3, "STANDARD")
    assert (got["Checksum"]["ChecksumSHA256"], got["VersionId"]) == (first["ChecksumSHA256"], first["VersionId"])
    assert "ObjectParts" not in got
    for marker, size in enumerate([5 * MIB, 1]):
        got = s3.get_object_attributes(**key, ObjectAttributes=["ObjectParts"], MaxParts=1, PartNumberMarker=marker)
        page = got["ObjectParts"]
        assert (page["TotalPartsCount"], page["IsTruncated"], "ETag" in got) == (2, marker == 0, False)
        assert page["Parts"] == [{"PartNumber": marker + 1, "Size": size}]
    for client, names, code in [(bob, ALL, "AccessDenied"), (s3, ["Colour"], "InvalidArgument")]:
        with refused(code):
            client.get_object_attributes(**key, ObjectAttributes=names)


def test_aes256_needs_every_volume_to_be_encrypted(tmp_path: Path) -> None:
    image, site = tmp_path / "image", Cluster(tmp_path / "disk")
    config, key = site.home / "data/dn1/datanode.toml", {"Bucket": "vault", "Key": "k"}
    site.home.mkdir()
    run("mkfs.ext4", "-q", "-O", "encrypt", "-J", "size=8", image, "4G")
    with ExitStack() as stack:
        run("mount", "-o", "loop", image, site.home)
        stack.callback(run, "umount", "--lazy", site.home)
        stack.callback(site.dfs, "down")
        s3 = site.up("--namenodes", 1, "--datanodes", 1, "--replication", 1, "--gateway").client()
        s3.create_bucket(Bucket="vault")
        with pytest.raises(ClientError, match="encrypted at rest, but datanode"):
            s3.put_object(**key, Body=b"x", **AES)
        assert keys_of(s3, "vault") == []

        # At its start, a datanode encrypts a volume without chunks.
        site.dfs("down")
        plain = config.read_text()
        config.write_text(f'{plain}\n[encryption]\nwrap_command = "base64"\nunwrap_command = "base64 -d"\n')
        s3 = site.up("--gateway").client()
        upload = start(s3, "vault", **AES)
        for response in [
            s3.put_object(**key, Body=b"x", **AES),
            s3.copy_object(**key, CopySource=key, **AES),
            complete(s3, upload, [part(s3, upload, 1, b"x")]),
            s3.head_object(**key),
        ]:
            assert response.items() >= AES.items()
        with refused("NotImplemented"):
            s3.put_object(**key, ServerSideEncryption="aws:kms")
