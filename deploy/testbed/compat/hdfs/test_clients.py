"""HDFS clients other than Hadoop's: hdfs-native, fsspec's WebHDFS, and rclone with the Go client."""

import os
import pathlib
import random
import subprocess
import unittest

import fsspec
import hdfs_native

DATA = random.Random(1).randbytes((2 << 20) + 777)


def native(gateway="A"):
    return hdfs_native.Client(f"hdfs://{os.environ[f'GATEWAY_{gateway}_RPC']}")


def web():
    host, port = os.environ["GATEWAY_B_WEB"].split(":")
    return fsspec.filesystem("webhdfs", host=host, port=int(port), user="hdfs")


def dfs(*args):
    return subprocess.run([os.environ["DFS_PROGRAM"], *args], check=True, capture_output=True).stdout


class Native(unittest.TestCase):
    def test_files_are_written_appended_and_read_in_ranges(self):
        client = native()
        with client.create("/native/file") as file:
            file.write(DATA[:1_500_000])
        with client.append("/native/file") as file:
            file.write(DATA[1_500_000:])
        with native("B").read("/native/file") as file:
            self.assertEqual(file.read(), DATA)
            self.assertEqual(file.read_range(1_048_000, 1000), DATA[1_048_000:1_049_000])
        self.assertEqual(dfs("cat", "/native/file"), DATA)

    def test_names_and_attributes_change(self):
        client = native()
        client.mkdirs("/names/a/b", create_parent=True)
        client.create("/names/a/file").close()
        with self.assertRaises(FileExistsError):
            client.create("/names/a/file")
        client.rename("/names/a", "/names/c")
        client.set_permission("/names/c/file", 0o600)
        client.set_times("/names/c/file", 1000, 2000)
        status = client.get_file_info("/names/c/file")
        self.assertEqual((status.permission, status.modification_time, status.owner), (0o600, 1000, "hdfs"))
        listed = [entry.path for entry in client.list_status("/names", recursive=True)]
        self.assertEqual(sorted(listed), ["/names/c", "/names/c/b", "/names/c/file"])
        self.assertEqual(client.get_content_summary("/names").directory_count, 3)
        self.assertTrue(client.delete("/names", recursive=True))
        with self.assertRaises(FileNotFoundError):
            client.get_file_info("/names")

    def test_a_file_of_the_command_line_is_read_through_symlinks(self):
        tree = pathlib.Path("tree")
        (tree / "dir").mkdir(parents=True)
        (tree / "dir/file").write_bytes(DATA)
        (tree / "link").symlink_to("dir")
        (tree / "dir/alias").symlink_to("../link/file")
        (tree / "loop").symlink_to("loop")
        native().mkdirs("/links", permission=0o777)
        native().set_permission("/links", 0o777)
        dfs("put", "-r", "tree", "/links/tree")
        with native().read("/links/tree/link/alias") as file:
            self.assertEqual(file.read(), DATA)
        self.assertEqual([entry["type"] for entry in web().ls("/links/tree", detail=True)], ["directory", *["symlink"] * 2])
        with self.assertRaisesRegex(RuntimeError, "too many"):
            web().info("/links/tree/loop/x")
        self.assertTrue(native().delete("/links/tree/link", recursive=True))
        self.assertEqual(web().size("/links/tree/dir/file"), len(DATA))


class Fsspec(unittest.TestCase):
    def test_a_file_is_written_in_several_appends_and_read_in_ranges(self):
        fs = web()
        with fs.open("/fsspec/file", "wb", block_size=1 << 20) as file:
            for start in range(0, len(DATA), 600_000):
                file.write(DATA[start : start + 600_000])
        self.assertEqual(fs.cat_file("/fsspec/file", 5, 1_100_000), DATA[5:1_100_000])
        self.assertEqual(dfs("cat", "/fsspec/file"), DATA)
        self.assertEqual(fs.ukey("/fsspec/file")["algorithm"], "MD5-of-2048MD5-of-512CRC32C")

    def test_odd_names_are_listed_moved_and_removed(self):
        fs, name = web(), "/odd/a b+c%41=;#é"
        fs.pipe_file("/odd/plain", b"1")
        fs.mv("/odd/plain", name)
        self.assertEqual(fs.ls("/odd"), [name])
        self.assertEqual(fs.cat_file(name), b"1")
        fs.rm("/odd", recursive=True)
        with self.assertRaises(FileNotFoundError):
            fs.info("/odd")


class Rclone(unittest.TestCase):
    def test_a_tree_is_copied_compared_moved_and_purged(self):
        def rclone(*args):
            options = ["--config=", f"--hdfs-namenode={os.environ['GATEWAY_A_RPC']}", "--hdfs-username=hdfs"]
            done = subprocess.run(["rclone", *options, "--retries=1", *args], capture_output=True, check=False)
            self.assertEqual(done.returncode, 0, done.stderr)
            return done.stdout

        local = pathlib.Path("rclone")
        (local / "dir").mkdir(parents=True)
        for name, data in [("large", DATA), ("dir/small", b"1"), ("empty", b"")]:
            (local / name).write_bytes(data)
        rclone("copy", "rclone", ":hdfs:/rclone")
        rclone("check", "--download", "rclone", ":hdfs:/rclone")
        rclone("moveto", ":hdfs:/rclone/large", ":hdfs:/rclone/dir/moved")
        self.assertEqual(rclone("cat", "--offset=1048570", "--count=20", ":hdfs:/rclone/dir/moved"), DATA[1048570:1048590])
        self.assertEqual(dfs("cat", "/rclone/dir/moved"), DATA)
        rclone("purge", ":hdfs:/rclone")
        self.assertFalse(web().exists("/rclone"))
