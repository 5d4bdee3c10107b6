"""One step of `cargo xtask bench commands` through fsspec: `clients.py PROTOCOL VERB PATH...`.

It writes its duration to the file `seconds`. That includes the connection, but not the start of Python or the imports.
"""

import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import fsspec

THREADS = 8


def copy_tree(copy: Callable[[str, str], object], files: list[str], source: str, target: str) -> None:
    """fsspec's HDFS clients would copy one file at a time."""
    with ThreadPoolExecutor(THREADS) as pool:
        list(pool.map(copy, files, [target + file.removeprefix(source) for file in files]))


def run(fs: fsspec.AbstractFileSystem, is_gateway: bool, verb: str, paths: list[str]) -> list[bytes]:
    """Returns the step's output."""
    match verb:
        case "find":
            return [f"{file}\n".encode() for file in fs.find(*paths)]
        case "cat":
            return [content for _, content in sorted(fs.cat(*paths).items())]
        case "put" if is_gateway:
            copy_tree(fs.put_file, fsspec.filesystem("file").find(paths[0]), *paths)
        case "get" if is_gateway:
            copy_tree(fs.get_file, fs.find(paths[0]), *paths)
        case _:
            getattr(fs, verb)(*paths, recursive=True)
    return []


def main(protocol: str, verb: str, *paths: str) -> None:
    host = os.environ["GATEWAY"]
    if protocol == "hdfs":
        from hdfs_native.fsspec import HdfsFileSystem

        connect, options = HdfsFileSystem, {"host": host, "port": int(os.environ["HDFS_PORT"])}
    elif protocol == "webhdfs":
        options = {"host": host, "port": int(os.environ["WEBHDFS_PORT"]), "user": os.environ["HADOOP_USER_NAME"]}
        connect = fsspec.get_filesystem_class(protocol)
    else:
        connect, options = fsspec.get_filesystem_class(protocol), {}
    start = time.monotonic()
    output = run(connect(**options), protocol != "dfs", verb, list(paths))
    Path("seconds").write_text(str(time.monotonic() - start))
    sys.stdout.buffer.writelines(output)


if __name__ == "__main__":
    main(*sys.argv[1:])
