"""A bucket that is a junction to another metadata group."""

import os
import signal

import pytest

from bed import MIB, Cluster, complete, keys_of, part, read, refused, start


def test_a_bucket_in_another_group_has_uploads_versions_and_copies_and_fails_alone(tmp_path):
    def buckets():
        return [[bucket["Name"] for bucket in user.list_buckets()["Buckets"]] for user in (s3, stranger)]

    cluster, data = Cluster(tmp_path), os.urandom(5 * MIB)
    try:
        gateway = cluster.up("--namenodes", 1, "--datanodes", 1, "--replication", 1, "--groups", 2, "--gateway")
        s3 = gateway.client(cluster.add_key(f"{os.getuid()}:{os.getgid()}"))
        stranger = gateway.client(cluster.add_key("1602:1602"))
        s3.create_bucket(Bucket="near")
        cluster.dfs("junction", "add", "/buckets/far", "--group", 1)
        cluster.dfs("chmod", 700, "/buckets/far")
        cluster.dfs("quota", "set", "/buckets/far", "--bytes", "1G", "--no-wait")
        s3.put_bucket_versioning(Bucket="far", VersioningConfiguration={"Status": "Enabled"})
        first = s3.put_object(Bucket="far", Key="d/k", Body=data)["VersionId"]
        s3.copy_object(Bucket="near", Key="copy", CopySource="far/d/k")

        upload = start(s3, "far")
        assert [found["Key"] for found in s3.list_multipart_uploads(Bucket="far")["Uploads"]] == ["d/k"]
        assert ".uploads" not in cluster.dfs("ls", "-a", "/buckets")
        copied = s3.upload_part_copy(**upload, PartNumber=1, CopySource="near/copy")["CopyPartResult"]
        complete(s3, upload, [{"PartNumber": 1, "ETag": copied["ETag"]}, part(s3, upload, 2, b"end")])
        assert (read(s3, "far", "d/k"), read(s3, "far", "d/k", VersionId=first)) == (data + b"end", data)
        assert keys_of(s3, "far") == ["d/k"]

        cluster.dfs("snapshot", "create", "s", "--dir", "/buckets")
        s3.put_object(Bucket="far", Key="d/k", Body=b"later")
        with pytest.raises(AssertionError, match="through S3"):
            cluster.dfs("rm", "/buckets/far/d/k")
        cluster.dfs("snapshot", "restore", "s", "/buckets")
        assert read(s3, "far", "d/k") == data + b"end"

        cluster.dfs("junction", "add", "/buckets/near/inner", "--group", 1)
        with refused("InvalidRequest"):
            s3.put_object(Bucket="near", Key="inner/k", Body=b"")
        cluster.dfs("mv", "/buckets/near/inner", "/buckets/empty")
        s3.delete_bucket(Bucket="empty")

        cluster.dfs("junction", "add", "/buckets/removed", "--group", 1)
        s3.put_bucket_versioning(Bucket="removed", VersioningConfiguration={"Status": "Enabled"})
        for key in "k", "k", "d/k":
            s3.put_object(Bucket="removed", Key=key)
        cluster.dfs("rm", "-r", "/buckets/removed")

        assert buckets() == [["far", "near"], []]
        os.kill(int((tmp_path / "data/nn1-g1.pid").read_text().split()[0]), signal.SIGKILL)
        assert buckets() == [["far", "near"], []]
        assert read(s3, "near", "copy") == data
    finally:
        cluster.dfs("down")
