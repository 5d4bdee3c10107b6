"""What operations cost in a directory that several mounts change. Run this part on an idle machine."""

import itertools
import os
import time
from typing import NamedTuple

import calls
from agent import FIRST, ROOT, SECOND
from verdict import expect, require

# An operation costs more when a cache lease runs out during it, so only the cheapest count.
CHEAP_OPERATIONS, ATTEMPTS = 5, 100
IDLE_SWITCHES_PER_SECOND = 35
IDLE_PERIOD_S, IDLE_PERIODS = 5, 4
# Each turn with the lock has a few commits and queries, and a turn has fewer updates if the machine is slow for a moment.
UPDATES, REQUESTS_PER_UPDATE, UPDATE_ROUNDS = 300, 0.5, 4


class Cost(NamedTuple):
    fuse_calls: int
    # Look-ups, attribute queries and opens.
    queries: int


def require_cost(bed, operation, prepare, limit):
    def total():
        return Cost(bed.fuse_calls(), bed.queries())

    costs = []
    while sum(all(found <= most for found, most in zip(cost, limit, strict=True)) for cost in costs) < CHEAP_OPERATIONS:
        cheapest = sorted(costs)[:CHEAP_OPERATIONS]
        require(len(costs) < ATTEMPTS, f"the limit is {limit}, but the cheapest operations had {cheapest}")
        prepare()
        before = total()
        operation()
        costs.append(Cost(*(end - start for start, end in zip(before, total(), strict=True))))


def counted(workload, for_owner, for_others):
    """For other users than a directory's owner, the kernel asks for its ACL again with each check."""

    def case(bed):
        agents, names = [bed.agent(mount) for mount in bed.mounts], map(str, itertools.count())
        operation, prepare = workload(agents, names)
        for owner, limit in ((FIRST, for_owner), (SECOND, for_others)):
            bed.agent(2, ROOT).chown(".", owner.uid, 0)
            require_cost(bed, operation, prepare, limit)

    return case


def crowd(agents):
    """Every mount changes the directory."""
    for agent in agents:
        agent.mkdir("crowd", 0o777)
        agent.rmdir("crowd")


def passing_a_file(agents, names):
    producer, consumer = agents[:2]

    def operation():
        name = next(names)
        producer.write_file("new", b"message")
        producer.rename("new", name)
        expect("the published file", consumer.read_file(name), b"message")
        consumer.unlink(name)

    return operation, lambda: None


def claiming_a_job(agents, names):
    def prepare():
        agents[1].write_file("job", b"")
        crowd(agents)

    return lambda: agents[0].rename("job", next(names)), prepare


def making_a_directory(agents, names):
    def operation():
        name = next(names)
        agents[0].mkdir(name, 0o777)
        agents[0].rmdir(name)

    return operation, lambda: crowd(agents)


def listing_a_new_file(agents, names):
    def operation():
        name = next(names)
        agents[0].write_file(name, b"")
        expect("the listing", agents[0].call(os.listdir, "."), [name])
        agents[0].unlink(name)

    return operation, lambda: crowd(agents)


def polling_a_file(agents, _names):
    def prepare():
        agents[1].write_file("new", b"message")
        agents[1].rename("new", "file")
        crowd(agents)

    return lambda: expect("the replaced file", agents[0].read_file("file"), b"message"), prepare


def reopening_a_locked_file(bed):
    """Two mounts take turns, and each keeps the file's journal and its open for its turn."""
    agents, rates = [bed.agent(0), bed.agent(1)], []
    while not rates or max(rates[-1]) > REQUESTS_PER_UPDATE:
        require(len(rates) < UPDATE_ROUNDS, f"the updates had these commits and queries each: {rates}")
        name = f"counter{len(rates)}"
        agents[0].write_file(name, b"0")
        commits, queries = bed.commits(), bed.queries()
        for agent in agents:
            agent.submit("increment", calls.increment, name, UPDATES)
        for agent in agents:
            agent.result()
        updates = len(agents) * UPDATES
        rates.append(((bed.commits() - commits) / updates, (bed.queries() - queries) / updates))
        expect("the counter", int(bed.agent(2).read_file(name)), updates)


def idle_mount(bed):
    """The first periods may still have work that earlier calls have left."""
    reader, writer = bed.agent(0), bed.agent(1)
    writer.write_file("file", b"old")
    expect("the file", reader.read_file("file"), b"old")
    rates = []
    while not rates or rates[-1] > IDLE_SWITCHES_PER_SECOND:
        require(len(rates) < IDLE_PERIODS, f"the idle mount had these context switches per second: {rates}")
        before = bed.context_switches(0)
        time.sleep(IDLE_PERIOD_S)
        after = bed.context_switches(0)
        rates.append(sum(count - before.get(thread, 0) for thread, count in after.items()) / IDLE_PERIOD_S)
    writer.write_file("file", b"newer")
    expect("the file after the pause", reader.read_file("file"), b"newer")


# Each workload with its limits for the directory's owner and for another user.
LIMITS = (
    (passing_a_file, Cost(21, 3), Cost(26, 3)),
    (claiming_a_job, Cost(7, 2), Cost(11, 2)),
    (making_a_directory, Cost(8, 2), Cost(12, 2)),
    (listing_a_new_file, Cost(18, 4), Cost(24, 4)),
    (polling_a_file, Cost(7, 3), Cost(8, 3)),
)
# The idle mount comes first, before the other cases give it connections to all datanodes.
CASES = {"idle-mount": idle_mount, "reopening-a-locked-file": reopening_a_locked_file}
CASES |= {workload.__name__.replace("_", "-"): counted(workload, *limits) for workload, *limits in LIMITS}
