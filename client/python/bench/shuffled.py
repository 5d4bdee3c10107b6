"""Reads 100 KB files in a random order through the package, a mount and s3fs. `cargo xtask bench python` runs it."""

import argparse
import multiprocessing
import os
import random
import re
import statistics
import time
import zlib
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path

import fsspec

FILE_BYTES = 100_000
BATCH_FILES = 64
TOP = "/buckets/bench"
SIDES = ["package", "mount", "mount, 16 threads", "s3fs"]


def name(number):
    return f"{number // 1000}/{number}"


def batch_reader(side, options):
    if side.startswith("mount"):
        each = map if side == "mount" else ThreadPoolExecutor(16).map
        return lambda names: list(each(Path.read_bytes, [Path(f"{options.mount}{TOP}/{one}") for one in names]))
    if side == "package":
        fs, top = fsspec.filesystem("dfs"), TOP
    else:
        # With `max_concurrency` above 1, s3fs asks for the size of each object first.
        pool = {"max_pool_connections": BATCH_FILES}
        fs, top = fsspec.filesystem("s3", endpoint_url=options.s3, max_concurrency=1, config_kwargs=pool), "bench"
    return lambda names: fs.cat_ranges([f"{top}/{one}" for one in names], None, None, on_error="raise")


def work(side, options, numbers, barrier):
    """Returns the start, the end, the peak memory in MiB and the sum of the checksums."""
    read = batch_reader(side, options)
    read(["warm-up"])
    barrier.wait(120)
    start, checksum = time.monotonic(), 0
    for first in range(0, len(numbers), BATCH_FILES):
        checksum += sum(map(zlib.crc32, read(map(name, numbers[first : first + BATCH_FILES]))))
    end = time.monotonic()
    return start, end, int(re.search(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[1]) / 1024, checksum


def measure(side, options, order, checksum):
    os.sync()
    Path("/proc/sys/vm/drop_caches").write_text("3")
    context, count = multiprocessing.get_context("spawn"), options.workers
    with context.Manager() as manager, ProcessPoolExecutor(count, context) as pool:
        barrier = manager.Barrier(count)
        workers = [pool.submit(work, side, options, order[first::count], barrier) for first in range(count)]
        starts, ends, memory, checksums = zip(*(worker.result() for worker in workers), strict=True)
    assert sum(checksums) == checksum, f"{side} returned wrong data"
    return len(order) / (max(ends) - min(starts)), max(memory)


def create(files):
    fs = fsspec.filesystem("dfs")

    def write(number):
        with fsspec.open(f"dfs://{TOP}/{name(number)}", "wb") as file:
            file.write(content := os.urandom(FILE_BYTES))
        return zlib.crc32(content)

    fs.makedirs(TOP, exist_ok=True)
    fs.pipe(f"{TOP}/warm-up", bytes(FILE_BYTES))
    with ThreadPoolExecutor(32) as pool:
        return sum(pool.map(write, range(files)))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for option, kind in {"mount": str, "s3": str, "files": int, "workers": int, "rounds": int}.items():
        parser.add_argument(f"--{option}", type=kind, required=True)
    options = parser.parse_args()
    checksum, results = create(options.files), {side: [] for side in SIDES}
    for number in range(options.rounds):
        order, first = random.Random(number).sample(range(options.files), options.files), number % len(SIDES)
        for side in SIDES[first:] + SIDES[:first]:
            results[side].append(measure(side, options, order, checksum))
    print("| Reader | Files per second | Package's ratio | Range | MiB per worker |\n|---|--:|--:|--:|--:|")
    for side, rounds in results.items():
        rates, memory = zip(*rounds, strict=True)
        ratios = [ours / rate for (ours, _), rate in zip(results["package"], rates, strict=True)]
        ratio = f"{statistics.median(ratios):.2f} | {min(ratios):.1f}-{max(ratios):.1f}"
        print(f"| {side} | {statistics.median(rates):,.0f} | {ratio} | {max(memory):.0f} |")


if __name__ == "__main__":
    main()
