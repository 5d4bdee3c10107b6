"""A local cluster with gateways, and clients that reach only those gateways."""

import hashlib
import http.client
import json
import os
import re
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

MIB = 1 << 20
REGION = "us-east-1"
DEADLINE_S = 120
FILES = {"empty": 0, "a b+c%.txt": 10, "d/é": 70_000, "d/e/large": 11 * MIB, "d-x": 1}


def wait_until(what: str, holds: Callable[[], Any]) -> Any:
    """Returns the first result that is true."""
    end = time.monotonic() + DEADLINE_S
    while not (result := holds()):
        assert time.monotonic() < end, f"timed out waiting until {what}"
        time.sleep(0.05)
    return result


def run(*command: object, **options: Any) -> str:
    words = [str(word) for word in command]
    done = subprocess.run(words, capture_output=True, text=True, timeout=5 * DEADLINE_S, check=False, **options)
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


@contextmanager
def refused(code: str) -> Iterator[None]:
    with pytest.raises(ClientError) as raised:
        yield
    assert raised.value.response["Error"]["Code"] == code, raised.value.response


def keys_of(s3: Any, bucket: str, **options: Any) -> list[str]:
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, **options)
    return [item["Key"] for page in pages for item in page.get("Contents", [])]


def read(s3: Any, bucket: str, key: str, **options: Any) -> bytes:
    return s3.get_object(Bucket=bucket, Key=key, **options)["Body"].read()


def unprotect(*files: Path) -> None:
    """Lets other protocols change these current versions, as they can until the upgrade to 0.7.0 is finalized."""
    for file in files:
        record = json.loads(os.getxattr(file, "user.dfs.s3"))
        record.pop("key_hash", None)
        os.setxattr(file, "user.dfs.s3", json.dumps(record).encode())


def start(s3: Any, bucket: str, key: str = "d/k", **options: Any) -> dict[str, str]:
    """Starts a multipart upload, and returns the arguments that name it."""
    created = s3.create_multipart_upload(Bucket=bucket, Key=key, **options)
    return {"Bucket": bucket, "Key": key, "UploadId": created["UploadId"]}


def part(s3: Any, upload: dict[str, str], number: int, data: bytes) -> dict[str, Any]:
    return {"PartNumber": number, "ETag": s3.upload_part(**upload, PartNumber=number, Body=data)["ETag"]}


def complete(s3: Any, upload: dict[str, str], parts: list[Any], **options: Any) -> Any:
    return s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}, **options)


@contextmanager
def reserved_port() -> Iterator[int]:
    """The socket does not listen, so a gateway can bind the port, but the kernel chooses it for no other socket."""
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        yield holder.getsockname()[1]


class Gateway:
    def __init__(self, url: str, monitoring: str, pid: int, key: dict[str, str], ca: Path | None = None) -> None:
        self.url, self.monitoring, self.pid, self.key, self.ca = url, monitoring, pid, key, ca
        self.host = url.split("//")[1]

    def client(self, key: dict[str, str] | None = None, region: str = REGION, **config: Any) -> Any:
        key = key or self.key
        config = {"retries": {"total_max_attempts": 1}, "max_pool_connections": 32, "read_timeout": 120, **config}
        return boto3.client(
            "s3",
            endpoint_url=self.url,
            region_name=region,
            aws_access_key_id=key["access_key"],
            aws_secret_access_key=key["secret_key"],
            verify=str(self.ca) if self.ca else None,
            config=Config(**config),
        )

    def sign(self, method: str, path: str, headers: dict[str, str], region: str = REGION) -> dict[str, str]:
        request = AWSRequest(method, self.url + path, headers=headers)
        signer = SigV4Auth(Credentials(self.key["access_key"], self.key["secret_key"]), "s3", region)
        # S3 signs the path as it is sent.
        signer._normalize_url_path = lambda path: path
        signer.add_auth(request)
        return dict(request.headers)

    def exchange(self, method: str, target: str, body: bytes = b"", headers: dict[str, str] | None = None) -> Any:
        """Sends a request as it is. Returns the response and its body."""
        connection = http.client.HTTPConnection(self.host, timeout=DEADLINE_S)
        connection.connect()
        # The gateway discards the rest of a refused request only for two seconds. Its answer can still be read.
        with suppress(BrokenPipeError, ConnectionResetError):
            connection.request(method, target.removeprefix(self.url), body, headers or {})
        response = connection.getresponse()
        content = response.read()
        connection.close()
        return response, content

    def send(self, method: str, target: str, body: bytes = b"", headers: dict[str, str] | None = None) -> Any:
        """Returns the status, and the error code or the body."""
        response, content = self.exchange(method, target, body, headers)
        code = re.search(rb"<Code>(\w+)</Code>", content) if response.status >= 300 else None
        return response.status, code[1].decode() if code else content

    def signed(self, method: str, path: str, body: bytes = b"", headers: dict[str, str] | None = None) -> Any:
        headers = {"x-amz-content-sha256": hashlib.sha256(body).hexdigest(), **(headers or {})}
        return self.send(method, path, body, self.sign(method, path, headers))

    def begin_upload(self, path: str, length: int, headers: dict[str, str] | None = None) -> Any:
        """Sends the head of a PUT and returns the connection."""
        headers = {"x-amz-content-sha256": "UNSIGNED-PAYLOAD", "content-length": str(length), **(headers or {})}
        connection = http.client.HTTPConnection(self.host, timeout=DEADLINE_S)
        connection.putrequest("PUT", path)
        for name, value in self.sign("PUT", path, headers).items():
            connection.putheader(name, value)
        connection.endheaders()
        return connection

    def page(self, path: str) -> str:
        with urllib.request.urlopen(f"http://{self.monitoring}{path}", timeout=DEADLINE_S) as response:
            return response.read().decode()

    def is_ready(self) -> bool:
        try:
            return self.page("/readyz") == "ready\n"
        except OSError:
            return False

    def peak_memory(self) -> int:
        return int(re.findall(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{self.pid}/status").read_text())[0]) << 10


class Cluster:
    def __init__(self, home: Path) -> None:
        self.program, self.home, self.mount = os.environ["DFS_TEST_PROGRAM"], home, home / "mnt"
        self.file = home / "data/cluster.toml"

    def dfs(self, *args: object) -> str:
        return run(self.program, "--cluster", self.file, *args)

    def up(self, *args: object) -> Gateway:
        self.started = json.loads(self.dfs("--json", "up", *args))
        own = self.started["gateway"]
        return Gateway(own["s3"], own["http"], own["pid"], own)

    def add_key(self, *args: str) -> dict[str, str]:
        return json.loads(self.dfs("--json", "s3", "key", "add", *args))

    def metric(self, name: str, role: str = "namenodes") -> float:
        def values() -> list[str]:
            pages = (Gateway("//", node["http"], 0, {}).page("/metrics") for node in self.started[role])
            return [value for page in pages for value in re.findall(rf"^{name} (\S+)$", page, re.MULTILINE)]

        # Only a confirmed leader exports the cluster's metrics.
        return max(map(float, wait_until(f"a node exports {name}", values)))

    @contextmanager
    def gateway(self, key: dict[str, str], *flags: object, ca: Path | None = None) -> Iterator[Gateway]:
        with reserved_port() as port, reserved_port() as http_port:
            monitoring = f"127.0.0.1:{http_port}"
            command = [self.program, "--cluster", self.file, "gateway", "--s3", port, "--http", monitoring, *flags]
            with (self.home / f"gateway-{port}.log").open("w") as log:
                process = subprocess.Popen([str(word) for word in command], stderr=log)
            try:
                gateway = Gateway(f"{'https' if ca else 'http'}://127.0.0.1:{port}", monitoring, process.pid, key, ca)
                wait_until("the gateway is ready", lambda: process.poll() is not None or gateway.is_ready())
                assert process.poll() is None, Path(log.name).read_text()
                yield gateway
            finally:
                process.terminate()
                process.wait(DEADLINE_S)
