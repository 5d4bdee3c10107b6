"""Moves amounts between accounts in one LMDB database, with two processes in each directory.

usage: lmdb_transfers.py LOCKED DIRECTORY...    LOCKED is the name of the file to lock; the database is data.mdb

Every transaction also adds a record, so the file keeps growing inside the other processes' mappings.
"""

import contextlib
import fcntl
import multiprocessing
import os
import random
import sys
import time

import lmdb

USER = 2001
ACCOUNTS = [f"account {number}".encode() for number in range(10)]
TRANSACTIONS = 100
LOCKED = sys.argv[1]


class Database:
    def __init__(self, directory):
        path = f"{directory}/data.mdb"
        self.lock = os.open(f"{directory}/{LOCKED}", os.O_RDWR | os.O_CREAT, 0o600)
        with self.locked():
            self.environment = lmdb.open(path, subdir=False, lock=False, map_size=1 << 30)

    @contextlib.contextmanager
    def locked(self):
        fcntl.flock(self.lock, fcntl.LOCK_EX)
        try:
            yield
        finally:
            fcntl.flock(self.lock, fcntl.LOCK_UN)

    @contextlib.contextmanager
    def transaction(self):
        with self.locked(), self.environment.begin(write=True) as transaction:
            yield transaction


def record(number):
    return f"record {number}".encode(), random.Random(number).randbytes(3000)


def check(transaction, every_record=False):
    """Returns the number of committed transactions."""
    count = int(transaction.get(b"count", b"0"))
    assert sum(int(transaction.get(account, b"0")) for account in ACCOUNTS) == 0, "the balances do not add up"
    for number in range(0 if every_record else max(0, count - 3), count):
        key, value = record(number)
        assert transaction.get(key) == value, f"record {number} of {count} is wrong"
    return count


def transfer(directory, seed):
    database, dice = Database(directory), random.Random(seed)
    for _ in range(TRANSACTIONS):
        with database.transaction() as transaction:
            count, amount = check(transaction), dice.randrange(100)
            for account, change in zip(dice.sample(ACCOUNTS, 2), (amount, -amount)):
                transaction.put(account, b"%d" % (int(transaction.get(account, b"0")) + change))
            transaction.put(*record(count))
            transaction.put(b"count", b"%d" % (count + 1))
        time.sleep(dice.uniform(0, 0.01))


def main(directories):
    os.setgroups([])
    os.setgid(USER)
    os.setuid(USER)
    context = multiprocessing.get_context("fork")
    writers = [context.Process(target=transfer, args=(path, seed)) for seed, path in enumerate(directories * 2)]
    for writer in writers:
        writer.start()
    for writer in writers:
        writer.join()
    codes = [writer.exitcode for writer in writers]
    assert not any(codes), f"the writers ended with {codes}; a negative number is a signal"
    for directory in directories:
        database = Database(directory)
        with database.transaction() as transaction:
            count = check(transaction, every_record=True)
        database.environment.close()
        assert count == len(writers) * TRANSACTIONS, f"{directory} has {count} transactions"
    print(f"{count} transactions")


main(sys.argv[2:])
