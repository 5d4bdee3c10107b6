"""Programs that get only an endpoint with a host name, and the keys of an ordinary user."""

import hashlib
import json
import os
import queue
import shutil
import subprocess
import sys
import threading
import uuid
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from bed import DEADLINE_S, FILES, keys_of, run

pytestmark = pytest.mark.defaults

SCRIPTS = Path(__file__).with_name("javascript")
CHROMIUM = [
    *["chromium", "--headless", "--disable-gpu", "--disable-quic", "--disable-dev-shm-usage", "--no-first-run"],
    *["--disable-background-networking", "--disable-component-update", "--disable-sync", "--remote-debugging-port=0"],
    "--host-resolver-rules=MAP *.localhost 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    *(["--no-sandbox"] if os.geteuid() == 0 else []),
]


class Site:
    """Runs programs in a mount namespace in which only `localhost` and `BUCKET.localhost` resolve."""

    def __init__(self, gateway, key, home):
        self.bucket, self.host = f"d-{uuid.uuid4().hex}", gateway.host.replace("127.0.0.1", "localhost")
        self.s3, self.home, self.uri = gateway.client(key), home, f"s3://{self.bucket}"
        (home / "hosts").write_text(f"127.0.0.1 localhost {self.bucket}.localhost\n")
        (home / "nsswitch.conf").write_text("hosts: files\n")
        self.env = os.environ | {"HOME": str(home), "AWS_ENDPOINT_URL": f"http://{self.host}", "LC_ALL": "C.UTF-8"}
        self.env |= {"AWS_ACCESS_KEY_ID": key["access_key"], "AWS_SECRET_ACCESS_KEY": key["secret_key"]}

    def run(self, *command, **env):
        script = 'for file in hosts nsswitch.conf; do mount --bind $file /etc/$file; done; exec "$@"'
        return run("unshare", "--mount", "sh", "-ec", script, "sh", *command, env=self.env | env, cwd=self.home)

    def sdk(self, task):
        # The SDK does not start without a region.
        return self.run("node", SCRIPTS / "sdk.js", task, self.bucket, AWS_REGION="auto")


@pytest.fixture
def site(cluster, gateway, tmp_path):
    return Site(gateway, cluster.add_key("1700:1700"), tmp_path)


def test_aws_cli_2(site, tree):
    aws = partial(site.run, "aws", "s3")
    assert site.run("aws", "--version").startswith("aws-cli/2.")
    aws("mb", site.uri)
    aws("sync", tree, f"{site.uri}/first")
    aws("sync", f"{site.uri}/first", f"{site.uri}/second")
    aws("mv", "--recursive", f"{site.uri}/second", f"{site.uri}/third")
    aws("cp", "--recursive", f"{site.uri}/third", "back")
    run("diff", "-r", tree, site.home / "back")
    aws("rb", "--force", site.uri)


def test_javascript_sdk(site):
    keys = ["backup/db.dump", "copy", "parts", "presigned"]
    assert json.loads(site.sdk("objects")) == dict.fromkeys(keys, "data")
    assert keys_of(site.s3, site.bucket) == keys
    assert site.s3.head_object(Bucket=site.bucket, Key="presigned")["Metadata"] == {"a": "b"}


@pytest.mark.parametrize("style", ["", "%(bucket)s."])
def test_s3cmd(gateway, site, tree, style):
    endpoint = ["--no-ssl", "--host", site.host, "--host-bucket", style + site.host]
    s3cmd = partial(site.run, Path(sys.executable).with_name("s3cmd"), *endpoint)
    s3cmd("mb", site.uri)
    assert site.uri in s3cmd("ls")
    s3cmd("sync", f"{tree}/", f"{site.uri}/first/")
    s3cmd("mv", "--recursive", f"{site.uri}/first/", f"{site.uri}/second/")
    assert keys_of(site.s3, site.bucket) == sorted(f"second/{name}" for name in FILES)
    s3cmd("modify", "--add-header", "x-amz-meta-a:b", f"{site.uri}/second/empty")
    assert "x-amz-meta-a: b" in s3cmd("info", f"{site.uri}/second/empty")
    s3cmd("setacl", "--acl-public", f"{site.uri}/second/empty")
    assert gateway.send("GET", f"/{site.bucket}/second/empty") == (200, b"")
    s3cmd("expire", "--expiry-days", 7, "--expiry-prefix", "logs/", site.uri)
    assert "logs/" in s3cmd("info", site.uri)
    s3cmd("sync", f"{site.uri}/second/", "back/")
    run("diff", "-r", tree, site.home / "back")
    s3cmd("rb", "--recursive", "--force", site.uri)


def test_duckdb(site):
    site.s3.create_bucket(Bucket=site.bucket)
    # DuckDB verifies that its makers signed this file.
    [httpfs] = Path(sys.prefix).glob("lib/*/site-packages/duckdb_extension_httpfs/**/httpfs.duckdb_extension")
    script = f"""
        SET autoinstall_known_extensions = false;
        LOAD '{httpfs}';
        CREATE SECRET (TYPE s3, ENDPOINT '{site.host}', USE_SSL false,
            KEY_ID '{site.env["AWS_ACCESS_KEY_ID"]}', SECRET '{site.env["AWS_SECRET_ACCESS_KEY"]}');
        COPY (SELECT range AS n, n % 3 AS part FROM range(1000)) TO '{site.uri}/t' (FORMAT parquet, PARTITION_BY part);
        SELECT count(*), sum(n) FROM '{site.uri}/t/*/*.parquet';
    """
    program = "import duckdb, sys; print(duckdb.execute(sys.argv[1]).fetchone())"
    assert site.run(sys.executable, "-c", program, script).splitlines()[-1] == "(1000, 499500)"
    assert len(keys_of(site.s3, site.bucket)) == 3


def test_restic(site, tree):
    restic = partial(site.run, "restic", "--repo", f"s3:http://{site.host}/{site.bucket}", RESTIC_PASSWORD="test")
    restic("init")
    restic("backup", tree.name)
    (tree / "d/é").unlink()
    restic("backup", tree.name)
    restic("forget", "--keep-last", 1, "--prune")
    restic("check", "--read-data")
    restic("restore", "latest", "--target", "back")
    run("diff", "-r", tree, site.home / "back" / tree.name)


def test_a_browser_uploads_from_an_allowed_origin(site):
    class Page(SimpleHTTPRequestHandler):
        def do_POST(self):
            results.put(json.loads(self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(204)
            self.end_headers()

    def visit(profile):
        command = [*CHROMIUM, f"--user-data-dir={site.home / profile}", f"{origin}/upload.html"]
        with subprocess.Popen(command, env=site.env) as browser:
            try:
                return results.get(timeout=DEADLINE_S)
            finally:
                browser.terminate()

    site.s3.create_bucket(Bucket=site.bucket)
    (site.home / "presigned.json").write_text(site.sdk("presign"))
    shutil.copy(SCRIPTS / "upload.html", site.home)
    results, server = queue.Queue(), ThreadingHTTPServer(("127.0.0.1", 0), partial(Page, directory=site.home))
    origin = f"http://127.0.0.1:{server.server_port}"
    threading.Thread(target=server.serve_forever, daemon=True).start()
    assert visit("first") == ["blocked"] * 2
    rule = {"AllowedOrigins": [origin], "AllowedMethods": ["PUT", "POST"], "ExposeHeaders": ["ETag"]}
    site.s3.put_bucket_cors(Bucket=site.bucket, CORSConfiguration={"CORSRules": [rule]})
    assert visit("second") == [f'"{hashlib.md5(b"data" * 100_000).hexdigest()}"'] * 2
    assert keys_of(site.s3, site.bucket) == ["form/é 1.txt", "put"]
    server.shutdown()
