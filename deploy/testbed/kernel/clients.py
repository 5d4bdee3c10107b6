"""The clients that are not mounts: the command line, S3 and WebHDFS. All act as root.

Each has some of the methods of `Local`, which does the same on a local file system.
"""

import calendar
import functools
import hashlib
import hmac
import http.client
import json
import os
import re
import time
import urllib.parse
from pathlib import Path

from cluster import COMMAND_DEADLINE_S, HDFS_SUPERUSER
from verdict import Failure


class Local:
    def __init__(self, directory):
        self.directory = directory

    def read(self, path):
        return (self.directory / path).read_bytes()

    def size(self, path):
        return (self.directory / path).stat().st_size

    def mtime_ns(self, path):
        return (self.directory / path).stat().st_mtime_ns

    def append(self, path, data):
        with (self.directory / path).open("ab") as file:
            file.write(data)

    def truncate(self, path, size):
        os.truncate(self.directory / path, size)

    def replace(self, path, data):
        new = self.directory / f"{path}.new"
        new.write_bytes(data)
        new.chmod(0o644)
        new.rename(self.directory / path)

    def remove(self, path):
        (self.directory / path).unlink()

    def move(self, path, target):
        (self.directory / path).rename(self.directory / target)

    def chmod(self, path, mode):
        (self.directory / path).chmod(mode)

    def chown(self, path, uid, gid):
        os.chown(self.directory / path, uid, gid)

    def set_mtime(self, path, time_ns):
        os.utime(self.directory / path, ns=(time_ns, time_ns))


class StandIn:
    """Replaces every client by an agent's file calls, when the test checks itself on one mount or without a cluster."""

    def __init__(self, agent):
        self.agent = agent

    def __getattr__(self, name):
        return functools.partial(self.agent.call, getattr(Local(Path()), name))


class CommandLine:
    def __init__(self, cluster, directory):
        self.run, self.directory = cluster.run, directory

    def read(self, path):
        return self.run("cat", f"{self.directory}/{path}")

    def size(self, path):
        return self._stat(path)["size_bytes"]

    def listed_size(self, name):
        entries = [json.loads(line) for line in self.run("--json", "ls", "-l", self.directory).splitlines()]
        return next(entry["size_bytes"] for entry in entries if entry["path"].endswith(f"/{name}"))

    def mtime_ns(self, path):
        seconds, _, fraction = self._stat(path)["modified"].removesuffix("Z").partition(".")
        return calendar.timegm(time.strptime(seconds, "%Y-%m-%dT%H:%M:%S")) * 10**9 + int(fraction.ljust(9, "0"))

    def append(self, path, data):
        self.run("append", f"{self.directory}/{path}", data=data)

    def truncate(self, path, size):
        self.run("truncate", f"--size={size}", f"{self.directory}/{path}")

    def replace(self, path, data):
        self.run("put", "-f", "-", f"{self.directory}/{path}", data=data)

    def remove(self, path):
        self.run("rm", f"{self.directory}/{path}")

    def move(self, path, target):
        self.run("mv", f"{self.directory}/{path}", f"{self.directory}/{target}")

    def chmod(self, path, mode):
        self.run("chmod", f"{mode:o}", f"{self.directory}/{path}")

    def chown(self, path, uid, gid):
        self.run("chown", f"{uid}:{gid}", f"{self.directory}/{path}")

    def _stat(self, path):
        return json.loads(self.run("--json", "stat", f"{self.directory}/{path}"))


class S3:
    def __init__(self, cluster, directory, key):
        self.port, self.prefix, self.key = cluster.s3_port, directory.removeprefix("/buckets"), key

    @staticmethod
    def create_key(cluster):
        exports = cluster.run("s3", "key", "add", "0:0").decode()
        return [re.search(f"{name}=(\\S+)", exports)[1] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")]

    def read(self, path):
        return self._send("GET", path)[1]

    def size(self, path):
        return int(self._send("HEAD", path)[0]["Content-Length"])

    def replace(self, path, data):
        self._send("PUT", path, data)

    def remove(self, path):
        self._send("DELETE", path)

    def _send(self, method, path, body=b""):
        """Signs with Signature Version 4. The test's paths need no escaping."""
        target, now = f"{self.prefix}/{path}", time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        digest = hashlib.sha256(body).hexdigest()
        headers = {"host": f"127.0.0.1:{self.port}", "x-amz-content-sha256": digest, "x-amz-date": now}
        names, scope = ";".join(headers), f"{now[:8]}/us-east-1/s3/aws4_request"
        request = [method, target, "", *(f"{name}:{value}" for name, value in headers.items()), "", names, digest]
        text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256("\n".join(request).encode()).hexdigest()])
        signature = f"AWS4{self.key[1]}".encode()
        for part in [*scope.split("/"), text]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        headers["authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={self.key[0]}/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
        )
        return _request(self.port, method, target, body, headers)


class WebHdfs:
    def __init__(self, cluster, directory):
        self.port, self.directory = cluster.webhdfs_port, directory

    def read(self, path):
        return self._send("GET", path, "OPEN")

    def size(self, path):
        return json.loads(self._send("GET", path, "GETFILESTATUS"))["FileStatus"]["length"]

    def append(self, path, data):
        self._send("POST", path, "APPEND", data)

    def truncate(self, path, size):
        """Can only shorten a file."""
        self._send("POST", path, f"TRUNCATE&newlength={size}")

    def remove(self, path):
        self._send("DELETE", path, "DELETE")

    def chmod(self, path, mode):
        self._send("PUT", path, f"SETPERMISSION&permission={mode:o}")

    def set_mtime(self, path, time_ns):
        """Keeps only whole milliseconds."""
        self._send("PUT", path, f"SETTIMES&modificationtime={time_ns // 10**6}")

    def _send(self, method, path, operation, body=b""):
        target = f"/webhdfs/v1{self.directory}/{path}?user.name={HDFS_SUPERUSER}&op={operation}"
        headers, reply = _request(self.port, method, target, b"", {})
        if "Location" in headers:
            # The only gateway redirects to itself.
            location = urllib.parse.urlsplit(headers["Location"])
            _, reply = _request(self.port, method, f"{location.path}?{location.query}", body, {})
        return reply


def _request(port, method, target, body, headers):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=COMMAND_DEADLINE_S)
    try:
        connection.request(method, target, body, headers)
        response = connection.getresponse()
        reply = response.read()
    except (OSError, http.client.HTTPException) as error:
        raise Failure(f"{method} {target}: {error!r}") from None
    finally:
        connection.close()
    if response.status >= 400:
        raise Failure(f"{method} {target}: status {response.status}: {reply[:300]!r}")
    return response.headers, reply
