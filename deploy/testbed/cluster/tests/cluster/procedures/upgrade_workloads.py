"""Uses one directory through two mounts, and checks guarantees of SEMANTICS.md that both releases give.

Usage: upgrade_workloads.py WORKLOAD EXPECTED_DIR DIR_ON_FIRST_MOUNT DIR_ON_SECOND_MOUNT

The workload runs in rounds until the file `stop` exists, and prints a line for each round that passes. It keeps the
files that the cluster must have in the local EXPECTED_DIR. A failed call or a wrong result ends the program.
"""

import faulthandler
import fcntl
import itertools
import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

MOUNTS = (0, 1)
# Each mount repeats its change within a round, because a mount gets a delegation only after repeated use.
CHANGES_PER_ROUND = 16
# This is three times a mount's operation deadline, and less than the limit of `eventually` in sandbox.sh.
ROUND_LIMIT_S = 90
PAUSE_S = 0.2


def check(what, found, wanted):
    if found != wanted:
        raise AssertionError(f"{what}: found {found!r:.4000}, expected {wanted!r:.4000}")


def on_both_mounts(action, *arguments):
    """Calls `action(mount, *arguments)` for both mounts concurrently, and returns the results."""
    with ThreadPoolExecutor(len(MOUNTS)) as pool:
        return list(pool.map(lambda mount: action(mount, *arguments), MOUNTS))


def appends(expected, dirs):
    """The log has every record exactly once, in one piece, and in its writer's order."""
    logs = [directory / "log" for directory in dirs]
    descriptors = [os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644) for log in logs]

    def append(mount, number):
        records = [b"%d %d %d %s\n" % (mount, number, index, b"x" * 7 * index) for index in range(CHANGES_PER_ROUND)]
        for record in records:
            check(f"bytes appended to {logs[mount]}", os.write(descriptors[mount], record), len(record))
        return records

    def read_from(mount, offset):
        with logs[mount].open("rb") as log:
            log.seek(offset)
            return log.readlines()

    with (expected / "log").open("wb") as copy:
        for number in rounds():
            written = on_both_mounts(append, number)
            read = on_both_mounts(read_from, copy.tell())
            # The sort is stable, so it keeps the order of each writer's records.
            check(f"new records of {logs[0]}", sorted(read[0], key=lambda line: line[0]), written[0] + written[1])
            check(f"new records of {logs[1]}", read[1], read[0])
            copy.writelines(read[0])
    for descriptor in descriptors:
        os.close(descriptor)


def locked_updates(lock, expected, dirs):
    """Each holder of the lock reads the value that the previous holder wrote."""
    counter_format = b"%016d"
    (dirs[0] / "counter").write_bytes(counter_format % 0)
    descriptors = [os.open(directory / "counter", os.O_RDWR) for directory in dirs]

    def increment(mount):
        descriptor, values = descriptors[mount], []
        for _ in range(CHANGES_PER_ROUND):
            lock(descriptor, fcntl.LOCK_EX)
            try:
                values.append(int(os.pread(descriptor, 4096, 0)))
                data = counter_format % (values[-1] + 1)
                check(f"bytes written in {dirs[mount]}", os.pwrite(descriptor, data, 0), len(data))
            finally:
                lock(descriptor, fcntl.LOCK_UN)
        return values

    total = 0
    for _ in rounds():
        first, second = on_both_mounts(increment)
        start, total = total, total + len(MOUNTS) * CHANGES_PER_ROUND
        check(f"values of the counter in {dirs[0]}", sorted(first + second), list(range(start, total)))
    (expected / "counter").write_bytes(counter_format % total)
    for descriptor in descriptors:
        os.close(descriptor)


def names(expected, dirs):
    """Exactly one exclusive creation succeeds, and each mount sees the other's creations, renames and removals."""

    def change(mount, number):
        directory = dirs[mount]
        try:
            with (directory / f"exclusive-{number}").open("x") as file:
                file.write(str(mount))
            created = True
        except FileExistsError:
            created = False
        temporary = directory / f"temporary-{mount}"
        temporary.write_text(f"{mount} {number}")
        for index in range(CHANGES_PER_ROUND):
            temporary = temporary.rename(directory / f"temporary-{mount}-{index}")
        temporary.rename(directory / f"renamed-{mount}-{number}")
        if number > 0:
            (directory / f"renamed-{1 - mount}-{number - 1}").unlink()
            if created:
                (directory / f"exclusive-{number - 1}").unlink()
        return created

    files = {}
    for number in rounds():
        created = on_both_mounts(change, number)
        check(f"successful exclusive creations in {dirs[0]}", created.count(True), 1)
        removed = list(files)
        files = {f"renamed-{mount}-{number}": f"{mount} {number}" for mount in MOUNTS}
        files[f"exclusive-{number}"] = str(created.index(True))
        for directory in dirs:
            check(f"removed names in {directory}", [name for name in removed if (directory / name).exists()], [])
            check(f"listing of {directory}", sorted(os.listdir(directory)), sorted(files))
            check(f"files in {directory}", {name: (directory / name).read_text() for name in files}, files)
    for name, text in files.items():
        (expected / name).write_text(text)


def rewrites(expected, dirs):
    """A mount that opens a file reads what the other mount wrote before closing it (close-to-open consistency)."""
    generator = random.Random(0)
    for _ in rounds():
        for writer in MOUNTS:
            size = generator.choice([100, 4096, 10_000, 300_000])
            # The second write keeps the size, and replaces the pages that the reader has just cached.
            for mode in ("wb", "r+b"):
                data = generator.randbytes(size)
                for directory in (expected, dirs[writer]):
                    with (directory / "file").open(mode) as file:
                        file.write(data)
                path = dirs[1 - writer] / "file"
                check(f"content of {path}", path.read_bytes(), data)


def rounds():
    """Yields the number of each round. If a round exceeds its limit, the program prints its stacks and exits."""
    for number in itertools.count():
        faulthandler.dump_traceback_later(ROUND_LIMIT_S, exit=True)
        yield number
        print(number, flush=True)
        if Path("stop").exists():
            return
        time.sleep(PAUSE_S)


WORKLOADS = {
    "appends": appends,
    "flock": partial(locked_updates, fcntl.flock),
    "fcntl": partial(locked_updates, fcntl.lockf),
    "names": names,
    "rewrites": rewrites,
}

WORKLOADS[sys.argv[1]](Path(sys.argv[2]), [Path(directory) for directory in sys.argv[3:]])
