"""Draws owners, groups, modes and ACLs, and lets a user copy, replace and restore the files through every front end.

The kernel then says what each bystander may do. None may have a right to a result that it lacked to the original.
`DFS_TEST_SEED` draws other permissions.
"""

import hashlib
import hmac
import http.client
import itertools
import json
import os
import random
import shutil
import signal
import struct
import subprocess
import tempfile
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from bed import DEADLINE_S, MIB, command, output, wait_until
from dfs import DfsFileSystem

SEED = int(os.environ.get("DFS_TEST_SEED", "1"))
USER, OTHER_OWNER, NAMED, UNNAMED = 2001, 2002, 2003, 2004
# The user's own group, another one of the user's, and a foreign one.
GROUPS = (3000, 3001, 3002)
BYSTANDERS = [(uid, some) for uid in (NAMED, UNNAMED) for n in range(4) for some in itertools.combinations(GROUPS, n)]
FLAT = [f"f{number}" for number in range(16)]
TREE = [f"d{number}/{name}" for number in range(6) for name in ("", "a", "b")]
ACL = "system.posix_acl_access"


@contextmanager
def acting_as(uid, gid, groups):
    before = os.getgroups()
    os.setgroups(groups)
    os.setegid(gid)
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(0)
        os.setgroups(before)


def as_user():
    return acting_as(USER, GROUPS[0], GROUPS[1:2])


def draw(path, dice):
    """The user can read the result."""
    while True:
        os.chown(path, dice.choice((USER, OTHER_OWNER)), dice.choice(GROUPS))
        users = [(2, uid) for uid in (USER, NAMED) if dice.random() < 0.3]
        groups = [(8, gid) for gid in GROUPS if dice.random() < 0.15]
        tags = [(1, -1), *users, (4, -1), *groups, *([(16, -1)] if users or groups else []), (32, -1)]
        entries = (struct.pack("<HHi", tag, dice.choice((0, 0, 1, 4, 5, 5, 6, 7)), id_) for tag, id_ in tags)
        os.setxattr(path, ACL, struct.pack("<I", 2) + b"".join(entries))
        needed = os.R_OK | (os.X_OK if path.is_dir() else 0)
        with as_user():
            if os.access(path, needed, effective_ids=True):
                return


def build(top, names, size=3):
    dice = random.Random(SEED)
    top.mkdir()
    os.chown(top, USER, GROUPS[0])
    for name in names:
        if name.endswith("/"):
            (top / name).mkdir()
        else:
            (top / name).write_bytes(b"o" * size)
        draw(top / name, dice)
    return top


def rights(top):
    """What the bystanders may do below `top`. An unfinished copy counts under its final name."""
    paths = [Path(folder, name) for folder, folders, files in os.walk(top) for name in folders + files]
    found = set()
    for uid, groups in BYSTANDERS:
        with acting_as(uid, 9999, groups):
            for path, right in itertools.product(paths, (os.R_OK, os.W_OK, os.X_OK)):
                if os.access(path, right, effective_ids=True):
                    found.add((str(path.relative_to(top)).split(".")[0], uid, groups, right))
    return found


def contents(top, names):
    return {(top / name).read_bytes() for name in names if not name.endswith("/")}


class Site:
    """A cluster with a mount and a gateway. One bucket holds all files, so every front end reaches them."""

    def __init__(self, home):
        self.file, self.mount = home / "data/cluster.toml", home / "mnt"
        self.local, self.remote = home / "local", self.mount / "buckets/bucket"
        self.program = shutil.copy(os.environ["DFS_TEST_PROGRAM"], home / "dfs")

    def start(self):
        layout = "--namenodes=1", "--datanodes=1", "--replication=1", "--gateway", f"--mount={self.mount}"
        self.gateway = json.loads(self.root("--json", "up", *layout))["gateway"]["s3"].split("//")[1]
        self.key = json.loads(self.root("--json", "s3", "key", "add", f"{USER}:{GROUPS[0]}", f"--groups={GROUPS[1]}"))
        output("chmod", "-R", "a+rX", self.file, self.file.parent / "pki")
        self.file.parent.chmod(0o755)
        for top in self.local, self.remote:
            top.mkdir(parents=True)
            os.chown(top, USER, GROUPS[0])
        self.fs = DfsFileSystem(self.file)

    def root(self, *words):
        return command("--cluster", self.file, *words)

    def name(self, path):
        """A local path as it is, and one below the mount as a path in the cluster."""
        return f"dfs:/{path.relative_to(self.mount)}" if path.is_relative_to(self.mount) else str(path)

    def begin(self, line):
        words = [self.program, "--cluster", self.file, *line.split()]
        return subprocess.Popen(words, user=USER, group=GROUPS[0], extra_groups=GROUPS[1:2], cwd=self.local)

    def run(self, line):
        assert self.begin(line).wait(DEADLINE_S) == 0, line

    def s3_put(self, target, body=b"", source=None):
        path, now = f"/{target.relative_to(self.remote.parent)}", time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        headers = {"host": self.gateway, "x-amz-content-sha256": "UNSIGNED-PAYLOAD", "x-amz-date": now}
        if source:
            headers["x-amz-copy-source"] = str(source.relative_to(self.remote.parent))
        names, scope = sorted(headers), [now[:8], "us-east-1", "s3", "aws4_request"]
        lines = ["PUT", path, "", *(f"{name}:{headers[name]}" for name in names), "", ";".join(names)]
        digest = hashlib.sha256("\n".join([*lines, "UNSIGNED-PAYLOAD"]).encode()).hexdigest()
        signature = f"AWS4{self.key['secret_key']}".encode()
        for part in *scope, f"AWS4-HMAC-SHA256\n{now}\n{'/'.join(scope)}\n{digest}":
            signature = hmac.digest(signature, part.encode(), "sha256")
        credential = f"Credential={self.key['access_key']}/{'/'.join(scope)}, SignedHeaders={';'.join(names)}"
        headers["authorization"] = f"AWS4-HMAC-SHA256 {credential}, Signature={signature.hex()}"
        connection = http.client.HTTPConnection(self.gateway, timeout=DEADLINE_S)
        connection.request("PUT", path, body, headers)
        response = connection.getresponse()
        assert response.status == 200, response.read()
        connection.close()


@pytest.fixture(scope="module")
def site():
    # Other users cannot enter pytest's directories.
    with tempfile.TemporaryDirectory() as home:
        os.chmod(home, 0o755)
        site = Site(Path(home))
        try:
            site.start()
            yield site
        finally:
            site.root("down")


@pytest.fixture
def places(site, request):
    """Free paths for a source and a target, given the direction of a copy."""
    name = "".join(filter(str.isalnum, request.node.name))

    def paths(verb):
        source, target = site.local if verb == "put" else site.remote, site.local if verb == "get" else site.remote
        return source / f"{name}-source", target / f"{name}-target"

    return paths


def test_the_drawn_permissions_both_admit_and_exclude_bystanders(places):
    for source in places("put")[0], places("cp")[0]:
        assert 0 < len(rights(build(source, FLAT))) < len(FLAT) * len(BYSTANDERS) * 3


@pytest.mark.parametrize(
    ("verb", "line"),
    [
        ("put", "put -a {} {}"),
        ("put", "sync -p {}/ {}"),
        ("get", "get -p {} {}"),
        ("cp", "cp -a {} {}"),
        ("cp", "clone {} {}"),
        ("put", None),
        ("get", None),
        ("cp", None),
    ],
)
def test_a_copy_of_a_tree(site, places, verb, line):
    source, target = places(verb)
    before = rights(build(source, TREE))
    if line:
        site.run(line.format(site.name(source), site.name(target)))
    else:
        with as_user():
            getattr(site.fs, verb)(site.name(source), site.name(target), recursive=True)
    assert (rights(target) - before, contents(target, TREE)) == (set(), {b"ooo"})


@pytest.mark.parametrize("verb", ["put", "get", "cp", "s3"])
def test_a_plain_copy(site, places, verb):
    """For a source without an ACL, the commands follow `cp`."""
    source, target = places(verb)
    before = rights(build(source, FLAT))
    build(target, [])
    names = [name for name in FLAT if verb == "s3" or ACL in os.listxattr(source / name)]
    if verb == "s3":
        for name in names:
            site.s3_put(target / name, source=source / name)
    else:
        site.run(" ".join([verb, *(site.name(source / name) for name in names), site.name(target)]))
    assert (rights(target) - before, contents(target, names)) == (set(), {b"ooo"})


@pytest.mark.parametrize("how", ["put -f", "get -f", "cp -f", "sync", "python put", "python get", "s3"])
def test_a_replacement(site, places, how):
    source, target = places(next((verb for verb in ("put", "get") if verb in how), "cp"))
    before = rights(build(target, FLAT))
    source.mkdir()
    for name in FLAT:
        (source / name).write_bytes(b"new!")
    if how == "s3":
        for name in FLAT:
            site.s3_put(target / name, b"new!")
    elif how.startswith("python"):
        for name in FLAT:
            with as_user(), suppress(PermissionError):
                getattr(site.fs, how.split()[1])(site.name(source / name), site.name(target / name))
    else:
        site.run(" ".join([how, *(site.name(source / name) for name in FLAT), site.name(target)]))
    assert rights(target) - before == set()
    assert b"new!" in contents(target, FLAT)


@pytest.mark.parametrize(
    ("verb", "line", "end"),
    [
        ("put", "put -a {} {}", signal.SIGINT),
        ("put", "sync -a {}/ {}", signal.SIGKILL),
        ("get", "get -p {} {}", signal.SIGKILL),
    ],
)
def test_an_interrupted_copy(site, places, verb, line, end):
    source, target = places(verb)
    before = rights(build(source, TREE, size=MIB))
    copy = site.begin(f"{line.format(site.name(source), site.name(target))} --bwlimit 100K")
    try:
        wait_until(lambda: len(list(target.glob("*/*"))) >= 4)
        assert rights(target) - before == set()
    finally:
        copy.send_signal(end)
    assert copy.wait(DEADLINE_S) != 0
    assert rights(target) - before == set()


def test_a_restore_and_an_interrupted_one(site, places):
    top, _ = places("cp")
    before = rights(build(top, TREE))
    site.root("snapshot", "create", "drawn")
    shutil.rmtree(top)
    line = f"snapshot restore drawn {site.name(top)}"
    restore = site.begin(line)
    while not top.exists() and restore.poll() is None:
        pass
    restore.kill()
    restore.wait(DEADLINE_S)
    assert rights(top) - before == set()
    site.run(line)
    assert (rights(top) - before, contents(top, TREE)) == (set(), {b"ooo"})
