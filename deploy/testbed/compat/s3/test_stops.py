"""A gateway is stopped or killed while clients upload, and record each upload that it acknowledges."""

import http.client
import itertools
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from bed import Cluster, keys_of, read, wait_until


def content(key):
    return key.encode() * 1000


def upload_until_signal(cluster, credentials, bucket, stop_signal):
    """Returns the acknowledged keys, and the gateway's exit code or the number of the signal that killed it."""
    acknowledged = []

    def upload(client):
        with suppress(OSError, http.client.HTTPException):
            for number in itertools.count():
                key = f"{client}/{number}"
                if gateway.signed("PUT", f"/{bucket}/{key}", content(key))[0] != 200:
                    return
                acknowledged.append(key)

    # The gateway ends first, so that the pool does not wait for ever after a failure.
    with ThreadPoolExecutor(4) as pool, cluster.gateway(credentials) as gateway:
        clients = [pool.submit(upload, client) for client in range(4)]
        wait_until("the clients upload", lambda: len(acknowledged) >= 20 or any(client.done() for client in clients))
        assert not any(client.done() for client in clients), "an upload failed before the signal"
        os.kill(gateway.pid, stop_signal)
        flags = os.WEXITED | os.WNOHANG | os.WNOWAIT
        ended = wait_until("the gateway ends", lambda: os.waitid(os.P_PID, gateway.pid, flags))
    for client in clients:
        client.result()
    return acknowledged, ended.si_status


def test_acknowledged_uploads_survive_sigterm_and_sigkill(tmp_path, request):
    # The killed gateway's session would delay other tests on a shared cluster.
    cluster = Cluster(tmp_path)
    request.addfinalizer(lambda: cluster.dfs("down"))
    other = cluster.up("--namenodes", 1, "--datanodes", 1, "--replication", 1, "--gateway", "--test-lease-ms=6000")
    s3 = other.client()
    for stop_signal, expected_status in (signal.SIGTERM, 0), (signal.SIGKILL, signal.SIGKILL):
        bucket = stop_signal.name.lower()
        s3.create_bucket(Bucket=bucket)
        acknowledged, status = upload_until_signal(cluster, other.key, bucket, stop_signal)
        stored = keys_of(s3, bucket)
        assert set(acknowledged) <= set(stored), bucket
        # An upload that was interrupted must be whole or absent.
        assert [key for key in stored if read(s3, bucket, key) != content(key)] == [], bucket
        assert status == expected_status, bucket
