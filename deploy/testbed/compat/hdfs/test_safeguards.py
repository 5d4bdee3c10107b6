"""Deletions and users that must not reach the data of others."""

import contextlib
import os
import pathlib
import socket
import subprocess
import time
import unittest

import hdfs_native

from test_bad_input import web

MOUNT = pathlib.Path(os.environ["DFS_MOUNT"])


def dfs(*args):
    return subprocess.run([os.environ["DFS_PROGRAM"], *args], check=True, capture_output=True).stdout


def exception(response):
    return response.json()["RemoteException"]["exception"] if response.status_code >= 400 else None


def wait_until(holds):
    end = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < end
        time.sleep(0.05)


@contextlib.contextmanager
def gateway_that_empties_the_trash():
    # The socket does not listen, so the gateway can bind its port.
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        flags = [f"--webhdfs=127.0.0.1:{holder.getsockname()[1]}", "--hdfs-trash-minutes=60"]
        with subprocess.Popen([os.environ["DFS_PROGRAM"], "gateway", *flags]) as gateway:
            try:
                yield
            finally:
                gateway.terminate()


class Safeguards(unittest.TestCase):
    def take_snapshot(self, path):
        for op in "MKDIRS", "ALLOWSNAPSHOT", "CREATESNAPSHOT":
            web("PUT", path, op, snapshotname="s").raise_for_status()

    def test_a_tree_with_snapshots_is_neither_deleted_nor_moved(self):
        self.take_snapshot("/guarded/a/b/data")
        web("PUT", "/guarded/other/a/b", "MKDIRS")
        (MOUNT / "guarded/link").symlink_to("a")
        for path in "/guarded", "/guarded/a", "/guarded/link/b":
            self.assertEqual(exception(web("DELETE", path, "DELETE", recursive="true")), "SnapshotException")
            self.assertEqual(exception(web("PUT", path, "RENAME", destination="/moved")), "SnapshotException")
        self.assertTrue(web("DELETE", "/guarded/other/a", "DELETE", recursive="true").json()["boolean"])
        web("PUT", "/guarded/a", "DISALLOWSNAPSHOT").raise_for_status()
        web("DELETE", "/guarded/a/b/data", "DELETESNAPSHOT", snapshotname="s").raise_for_status()
        self.assertTrue(web("DELETE", "/guarded", "DELETE", recursive="true").json()["boolean"])

    def test_a_locked_file_survives_every_change(self):
        path = "/retained/file"
        web("PUT", path, "CREATE", data=b"kept").raise_for_status()
        dfs("retain", "hold", "audit", path)
        self.addCleanup(dfs, "retain", "release", "audit", path)
        for response in [
            web("PUT", path, "CREATE", data=b"new", overwrite="true"),
            web("POST", path, "APPEND", data=b"more"),
            web("POST", path, "TRUNCATE", newlength=0),
            web("PUT", path, "RENAME", destination="/retained/moved"),
            web("DELETE", "/retained", "DELETE", recursive="true"),
        ]:
            self.assertEqual(exception(response), "AccessControlException", response.url)
        self.assertEqual(dfs("cat", path), b"kept")

    def test_the_limit_of_a_group_binds_writes_and_concat(self):
        client = hdfs_native.Client(f"hdfs://{os.environ['GATEWAY_A_RPC']}")

        def write(name, size):
            with client.create(f"/owners/{name}") as file:
                file.write(bytes(size))

        dfs("mkdir", "/owners")
        write("foreign", 101)
        dfs("chown", "0:54330", "/owners")
        dfs("quota", "set", "/owners", "--each-group", "--bytes=1000", "--files=4")
        write("first", 400)
        write("second", 500)
        # The data protocol has no status for a full quota.
        with self.assertRaisesRegex(Exception, "DataTransferError"):
            write("large", 101)
        with self.assertRaisesRegex(Exception, "group 54330"):
            client.mkdirs("/owners/fifth")
        self.assertIsNone(exception(web("POST", "/owners/first", "CONCAT", sources="/owners/second")))
        refusal = web("POST", "/owners/first", "CONCAT", sources="/owners/foreign")
        self.assertEqual(exception(refusal), "DSQuotaExceededException")
        self.assertEqual(len(dfs("cat", "/owners/first", "/owners/large")), 900)

    def test_the_trash_loses_only_what_its_user_may_delete(self):
        trash = "/user/54322/.Trash"
        foreign, with_snapshots, own = (f"{trash}/20010100000{number}" for number in range(3))
        self.take_snapshot(f"{with_snapshots}/data")
        dfs("mkdir", "-p", f"{foreign}/tree/theirs", f"{own}/tree")
        dfs("touch", f"{foreign}/tree/theirs/file", f"{own}/tree/file")
        dfs("chown", "-R", "54322", "/user/54322")
        dfs("chown", "-R", "54323", f"{foreign}/tree/theirs")
        with gateway_that_empties_the_trash():
            # The gateway visits the checkpoints by name.
            wait_until(lambda: not web("GET", own, "GETFILESTATUS").ok)
        for kept in f"{foreign}/tree/theirs/file", f"{with_snapshots}/data":
            self.assertTrue(web("GET", kept, "GETFILESTATUS").ok, kept)

    def test_unknown_users_only_read_what_all_may_read(self):
        def attempt(user, method, name, op, **parameters):
            return exception(web(method, f"/open/{name}", op, **{"user.name": user}, **parameters))

        dfs("mkdir", "/open")
        dfs("chmod", "777", "/open")
        for name, mode in ("private", 600), ("public", 644):
            self.assertIsNone(attempt("root", "PUT", name, "CREATE", permission=mode))
        self.assertIsNone(attempt("stranger", "GET", "public", "OPEN"))
        for request in ("GET", "private", "OPEN"), ("PUT", "new", "CREATE"), ("DELETE", "public", "DELETE"):
            self.assertEqual(attempt("stranger", *request), "AccessControlException")
        # Gateway C has no superuser, so it does not know the name hdfs.
        client = hdfs_native.Client(f"hdfs://{os.environ['GATEWAY_C_RPC']}")
        self.assertEqual(len(list(client.list_status("/open"))), 2)
        with self.assertRaisesRegex(Exception, "--hdfs-id-range"):
            client.mkdirs("/open/new")
