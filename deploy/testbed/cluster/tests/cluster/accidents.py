"""The programs of `accidents.rs`. Each keeps running through an accident, and records its successes on a local disk.

usage: accidents.py run PROGRAM DIRECTORY RECORDS    ends when RECORDS/stop exists
       accidents.py check DIRECTORY RECORDS          prints the recorded successes that are missing
"""

import contextlib
import errno
import fcntl
import itertools
import os
import sqlite3
import sys
import time
from pathlib import Path

PAUSE_S = 0.03


def content(number):
    return f"{number}\n".encode() * 20


def saver():
    os.mkdir("saved")
    return lambda number: Path("saved", str(number)).write_bytes(content(number))


def logger():
    log = os.open("log", os.O_WRONLY | os.O_CREAT)
    return lambda number: os.write(log, f"{number}\n".encode())


def locker():
    locked = os.open("locked", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    fcntl.flock(locked, fcntl.LOCK_EX)
    return lambda number: os.write(locked, f"{number}\n".encode())


def database(name, mode):
    connection = sqlite3.connect(name, isolation_level=None)
    connection.execute(f"PRAGMA journal_mode={mode}")
    connection.execute("CREATE TABLE numbers (number)")
    return lambda number: connection.execute("INSERT INTO numbers VALUES (?)", (number,))


PROGRAMS = {
    "saver": saver,
    "logger": logger,
    "locker": locker,
    "sqlite": lambda: database("sqlite.db", "DELETE"),
    # It works only before and after the accident.
    "idle-sqlite": lambda: database("idle-sqlite.db", "WAL"),
}


def run(program, directory, records):
    # As if each program had its own terminal.
    os.setsid()
    os.chdir(directory)
    step = PROGRAMS[program]()
    with (records / program).open("w", buffering=1) as record:
        for number in itertools.count():
            while program == "idle-sqlite" and number > 0 and not (records / "after").exists():
                time.sleep(PAUSE_S)
            if (records / "stop").exists():
                return
            try:
                step(number)
                print(number, file=record)
            except (OSError, sqlite3.Error) as error:
                print(f"error in step {number}: {error}", file=record)
                if getattr(error, "errno", None) == errno.ENOTCONN:
                    return
            time.sleep(PAUSE_S)


def lines_of(path):
    return {int(line) for line in path.read_bytes().split(b"\n") if line.isdigit()}


def rows_of(path):
    with contextlib.closing(sqlite3.connect(path)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return {number for (number,) in connection.execute("SELECT number FROM numbers")}


def check(directory, records):
    found = {
        "saver": {
            int(file.name) for file in (directory / "saved").iterdir() if file.read_bytes() == content(file.name)
        },
        "logger": lines_of(directory / "log"),
        "locker": lines_of(directory / "locked"),
        "sqlite": rows_of(directory / "sqlite.db"),
        "idle-sqlite": rows_of(directory / "idle-sqlite.db"),
    }
    for program, numbers in found.items():
        recorded = lines_of(records / program)
        if missing := sorted(recorded - numbers):
            print(f"{program} has lost {len(missing)} of {len(recorded)} steps, from {missing[0]} to {missing[-1]}")


if __name__ == "__main__":
    if sys.argv[1] == "run":
        run(sys.argv[2], *map(Path, sys.argv[3:]))
    else:
        check(*map(Path, sys.argv[2:]))
