"""Kills each server together with its mount while clients write, and checks what it acknowledged."""

import hashlib
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from processes import Mount, wait_until, with_descendants
from servers import Cassandra, Etcd, Kafka, PostgreSQL, RabbitMQ, Redis, Server, ZooKeeper

CRASHES = 2
WRITERS = 3
# Acknowledged before each crash. Together they fill more than one log segment of 1 MiB.
RECORDS = 300


def value_of(key: str) -> bytes:
    """Incompressible, and of a length that is not a multiple of a page."""
    return hashlib.shake_128(key.encode()).digest(5000)


def write_until_crash(server: Server, mount: Mount, prefix: str) -> list[str]:
    """Returns the keys that the server acknowledged, including any that it acknowledged after the mount's death."""
    acknowledged: list[str] = []
    crashing = threading.Event()

    def write(writer: int) -> None:
        try:
            with server.connect() as client:
                for number in itertools.count():
                    key = f"{prefix}-{writer}-{number}"
                    server.put(client, key, value_of(key))
                    acknowledged.append(key)
        except Exception:
            if not crashing.is_set():
                raise

    assert server.process
    with ThreadPoolExecutor(WRITERS) as threads:
        writers = [threads.submit(write, writer) for writer in range(WRITERS)]
        try:
            wait_until("enough is written", lambda: len(acknowledged) >= RECORDS or any(w.done() for w in writers))
        finally:
            processes = with_descendants(server.process.pid)
            crashing.set()
            mount.crash(processes)
            server.process.wait()
            mount.start()
        for writer in writers:
            writer.result()
    assert len(acknowledged) >= RECORDS
    return acknowledged


@pytest.mark.parametrize("kind", [PostgreSQL, Redis, Etcd, ZooKeeper, Kafka, RabbitMQ, Cassandra])
def test_a_server_killed_with_its_mount_keeps_what_it_acknowledged(kind: type[Server]) -> None:
    mount, local = Mount(), Path(kind.__name__).absolute()
    server = kind(mount.dir / "servers" / kind.__name__, local)
    server.data.mkdir(mode=0o700, parents=True)
    local.mkdir()
    acknowledged: set[str] = set()
    try:
        server.prepare()
        server.start()
        with server.connect() as client:
            server.create(client)
        for crash in range(CRASHES):
            acknowledged.update(write_until_crash(server, mount, f"crash{crash}"))
            if server.lock_file:
                mount.wait_for_lock(server.data / server.lock_file)
            server.start()
            with server.connect() as client:
                records = server.read(client)
            assert sorted(acknowledged - {key for key, _ in records}) == [], "acknowledged records are lost"
            assert [key for key, value in records if value != value_of(key)] == [], "records are damaged"
    finally:
        server.stop()
