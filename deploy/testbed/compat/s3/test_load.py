"""Memory under load, and failures of processes during uploads."""

import base64
import os
import resource
import signal
import socket
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

from bed import MIB, Cluster, keys_of, read, wait_until

pytestmark = pytest.mark.long

# 1024 gives uploads of 1 GiB, for which the temporary directory needs 32 GiB.
UPLOAD_MIB = int(os.environ.get("DFS_TEST_UPLOAD_MIB", "64"))


def test_32_large_uploads_at_once_take_less_than_512_mib(cluster, gateway, s3, bucket):
    def upload(number):
        # Half of them come as one chunk, as some SDKs send them.
        size, path = UPLOAD_MIB * MIB, f"/{bucket}/{number}"
        head, tail, headers = b"", b"", {}
        if number % 2:
            head, tail = b"%x\r\n" % size, b"\r\n0\r\nx-amz-checksum-crc32:%s\r\n\r\n" % crc
            headers = {"x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER"}
            headers |= {"x-amz-trailer": "x-amz-checksum-crc32", "x-amz-decoded-content-length": str(size)}
        connection = own.begin_upload(path, len(head) + size + len(tail), headers)
        for data in [head, *[block] * UPLOAD_MIB, tail]:
            connection.send(data)
        return connection.getresponse().status

    block, crc = os.urandom(MIB), 0
    for _ in range(UPLOAD_MIB):
        crc = zlib.crc32(block, crc)
    crc = base64.b64encode(crc.to_bytes(4, "big"))
    with cluster.gateway(gateway.key) as own:
        assert list(ThreadPoolExecutor(32).map(upload, range(32))) == [200] * 32
        print(f"peak memory of the gateway: {own.peak_memory() // MIB} MiB")
        assert own.peak_memory() < 512 * MIB
    assert read(s3, bucket, "31", Range=f"bytes=-{MIB}") == block


def test_a_killed_gateway_leaves_no_object_and_its_space_comes_back(cluster, gateway, s3, bucket):
    before = cluster.metric("dfs_cluster_file_bytes")
    with cluster.gateway(gateway.key) as doomed:
        connection = doomed.begin_upload(f"/{bucket}/d/k", 64 * MIB)
        connection.send(bytes(4 * MIB))
        wait_until("the data is stored", lambda: cluster.metric("dfs_cluster_file_bytes") >= before + 2 * MIB)
        os.kill(doomed.pid, signal.SIGKILL)
    wait_until("the session expires", lambda: cluster.metric("dfs_cluster_file_bytes") <= before)
    assert keys_of(s3, bucket) == []


def test_an_upload_survives_the_loss_of_the_leader_and_a_datanode(tmp_path):
    cluster, data = Cluster(tmp_path), os.urandom(8 * MIB)
    try:
        gateway = cluster.up("--gateway")
        s3 = gateway.client()
        s3.create_bucket(Bucket="failover")
        connection = gateway.begin_upload("/failover/k", len(data))
        connection.send(data[: 4 * MIB])
        wait_until("the data is stored", lambda: cluster.metric("dfs_cluster_file_bytes") >= 2 * MIB)
        leader = next(node for node in cluster.started["namenodes"] if node["node"] == cluster.started["leader"])
        for node in leader, cluster.started["datanodes"][0]:
            os.kill(node["pid"], signal.SIGKILL)
        connection.send(data[4 * MIB :])
        assert connection.getresponse().status == 200
        assert read(s3, "failover", "k") == data
    finally:
        cluster.dfs("down")


def test_idle_connections_give_way_to_a_new_client(cluster, gateway):
    def is_closed(connection):
        with suppress(BlockingIOError):
            return connection.recv(1, socket.MSG_DONTWAIT) == b""

    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    with cluster.gateway(gateway.key) as crowded, ExitStack() as stack:
        idle = [stack.enter_context(socket.create_connection(tuple(crowded.host.split(":")))) for _ in range(2048)]
        assert "Buckets" in crowded.client(read_timeout=20).list_buckets()
        assert any(map(is_closed, idle))
