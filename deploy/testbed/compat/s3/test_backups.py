"""Full backups into a bucket of the gateway, through a proxy that imitates the refusals of other servers."""

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from bed import DEADLINE_S, MIB, Cluster, Gateway, keys_of

Refusal = tuple[int, str] | None


class Handler(BaseHTTPRequestHandler):
    server: "Store"
    protocol_version = "HTTP/1.1"

    def handle_expect_100(self) -> bool:
        return True

    def forward(self) -> None:
        if self.command == "PUT" and (refusal := self.server.refuse(self)):
            # The body stays unread, so the client's upload can fail before it sees the answer.
            return self.answer(refusal[0], {}, f"<Error><Code>{refusal[1]}</Code></Error>".encode())
        if "expect" in self.headers:
            del self.headers["expect"]
            super().handle_expect_100()
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        response, content = self.server.gateway.exchange(self.command, self.path, body, dict(self.headers))
        kept = {name: response.headers[name] for name in ("etag", "last-modified") if name in response.headers}
        return self.answer(response.status, kept, content)

    def answer(self, status: int, headers: dict[str, str], body: bytes) -> None:
        self.send_response_only(status)
        for name, value in {**headers, "content-length": str(len(body)), "connection": "close"}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_DELETE = forward


class Store(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self, gateway: Gateway, source: Cluster, bucket: str, folder: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.gateway, self.source, self.file = gateway, source, folder / "offsite.toml"
        self.refuse: Callable[[Handler], Refusal] = lambda _: None
        recipient = source.dfs("-q", "backup", "full", "keygen", folder / "key").strip()
        self.file.write_text(
            f'location = "s3://{bucket}"\nrecipients = ["{recipient}"]\n[s3]\n'
            f'endpoint = "http://127.0.0.1:{self.server_port}"\n'
            f'access_key_id = "{gateway.key["access_key"]}"\nsecret_access_key = "{gateway.key["secret_key"]}"\n'
        )

    def full(self, verb: str, *args: str, code: int = 0) -> str:
        command = [self.source.program, "--cluster", self.source.file, "backup", "full", verb, self.file, *args]
        done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        assert done.returncode == code, done.stderr
        return done.stderr if code else done.stdout.strip()

    def replace_data(self, size: int) -> None:
        local = self.file.with_name("data")
        local.write_bytes(os.urandom(size))
        self.source.dfs("rm", "-f", "/data")
        self.source.dfs("put", local, "/data")


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    source = Cluster(tmp_path_factory.mktemp("source"))
    try:
        source.up("--namenodes", 1, "--datanodes", 1, "--replication", 1, "--gateway")
        yield source
    finally:
        source.dfs("down")


@pytest.fixture
def store(gateway: Gateway, source: Cluster, bucket: str, tmp_path: Path) -> Iterator[Store]:
    with Store(gateway, source, bucket, tmp_path) as store:
        store.replace_data(1000)
        Thread(target=store.serve_forever, args=[0.05]).start()
        yield store
        store.shutdown()


@pytest.mark.parametrize("needs_checksum", [True, False])
def test_a_store_may_require_or_refuse_checksums(store: Store, needs_checksum: bool) -> None:
    store.refuse = lambda it: (
        None if ("x-amz-checksum-sha256" in it.headers) == needs_checksum else (400, "InvalidRequest")
    )
    for verb in "init", "create", "verify":
        store.full(verb)


def test_a_stalled_upload_is_repeated(store: Store) -> None:
    refusals = [(400, "RequestTimeout")] * 2
    store.refuse = lambda it: refusals.pop() if refusals and "/data/" in it.path else None
    for verb in "init", "create", "verify":
        store.full(verb)
    assert not refusals


def test_a_full_store_that_closes_the_connection_is_reported(store: Store) -> None:
    store.replace_data(8 * MIB)
    store.refuse = lambda it: (403, "QuotaExceeded") if "/data/" in it.path else None
    store.full("init")
    assert "the repository is full" in store.full("create", code=1)


@pytest.mark.parametrize("refuses_empty_objects", [False, True])
@pytest.mark.long
def test_remove_frees_a_full_bucket(
    cluster: Cluster, s3: Any, bucket: str, store: Store, refuses_empty_objects: bool
) -> None:
    store.full("init")
    first = store.full("create")
    store.replace_data(2000)
    second = store.full("create")
    cluster.dfs("quota", "set", f"/buckets/{bucket}", "--bytes", 1)
    if refuses_empty_objects:
        store.refuse = lambda _: (403, "QuotaExceeded")
    store.full("remove", first)
    assert not [key for key in keys_of(s3, bucket) if first in key]
    assert "the repository is full" in store.full("create", "--keep", "1", code=1)
    assert json.loads(store.full("verify", "--json"))["name"] == second
