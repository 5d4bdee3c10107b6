"""The part `races`: writers, readers and `stat` callers run on all mounts at the same time."""

import time

import history
import workers
from agent import FIRST, SECOND
from calls import PAGE
from history import Call
from verdict import Failure, expect, require
from workers import FILE, RECORD_BYTES, REGISTER_BYTES

SECONDS = 1.5
JOBS = 100
READ_BYTES = 200 * RECORD_BYTES
SIZE_CALLS = ["fstat", "stat", "listing", "lseek"]


class Race:
    def __init__(self, bed, content):
        self.bed, self.plan = bed, []
        bed.agent(0).write_file(FILE, content, True)

    def add(self, mount, pause_s, worker, *arguments, user=FIRST):
        self.bed.trace.append(f"m{mount + 1} {worker.__name__}{arguments!r} every {pause_s * 1000:g} ms")
        self.plan.append((self.bed.agent(mount, user), mount, pause_s, worker, arguments))

    def run(self, seconds, with_fault):
        """Runs the workers, and keeps their calls and the final content, on which all clients must agree."""
        bed = self.bed
        # An election takes about a second, and the workers must outlast it.
        until = time.monotonic() + seconds + (1.5 if with_fault and bed.conditions.leader_kills else 0)
        for number, (agent, mount, pause_s, worker, arguments) in enumerate(self.plan, 1):
            loop = workers.Loop(mount, number << 16 | bed.dice.randrange(1 << 16), until, pause_s)
            agent.submit(worker.__name__, loop.run, worker, *arguments)
        if with_fault:
            time.sleep(seconds * bed.dice.uniform(0.2, 0.5))
            bed.inject_fault()
        self.calls = []
        for agent, _, _, worker, _ in self.plan:
            try:
                self.calls += agent.result()
            except OSError as error:
                raise Failure(f"{agent.name}: {worker.__name__}: {error}") from None
        slowest = max(self.calls, key=lambda call: call.end - call.start)
        bed.check_duration(str(slowest), slowest.start, slowest.end)
        self.content = bed.agent(0).read_file(FILE)
        for mount in bed.mounts[1:]:
            expect(f"the final content on m{mount + 1} and on m1", bed.agent(mount).read_file(FILE), self.content)
        expect("the final content of `dfs cat` and on m1", bed.clients["command"].read(FILE), self.content)

    def named(self, name):
        return [call for call in self.calls if call.name == name]

    def check_registers(self, offsets):
        now = time.monotonic()
        for offset in offsets:
            final = Call("final read", 0, now, now, offset, self.content[offset : offset + REGISTER_BYTES])
            writes, reads = ([call for call in self.named(name) if call.offset == offset] for name in ("write", "read"))
            history.check_register(bytes(REGISTER_BYTES), writes, [*reads, final])

    def check_growth(self, writes):
        reads = [(call, READ_BYTES) for call in self.named("read")]
        history.check_growth(writes, self.named("size"), reads, RECORD_BYTES)


def add_register_users(race, offsets):
    dice = race.bed.dice
    for mount in race.bed.mounts:
        race.add(mount, dice.choice([0.001, 0.005]), workers.write_registers, offsets, dice.choice([0, 0, 0.2]))
        race.add(mount, 0.001, workers.read_registers, offsets, dice.choice([0, 0.05]), user=SECOND)


def registers(bed):
    """Some registers share a page and others have their own, while the end of the file moves beyond them."""
    offsets = [0, 2048, PAGE + 8, 5 * PAGE, 16 * PAGE]
    least = offsets[-1] + 64
    race = Race(bed, bytes(least))
    add_register_users(race, offsets)
    for mount in bed.dice.sample(bed.mounts, bed.dice.randrange(3)):
        race.add(mount, 0.02, workers.resize, least)
        race.add(mount, 0.005, workers.watch_size, bed.dice.choice(SIZE_CALLS))
    race.run(SECONDS, with_fault=True)
    race.check_registers(offsets)
    for call in race.named("size"):
        require(call.value >= least, f"the file was never as short as this: {call}")


def mapped_pages(bed, mappers, writers, followers, seconds, with_fault=False):
    """Each of the `mappers` keeps dirtying its own page, in which the `writers` have a register."""
    size = 16 * PAGE
    race = Race(bed, bytes(size))
    offsets = [page * PAGE + 2048 for page in range(len(mappers))]
    for page, mount in enumerate(mappers):
        race.add(mount, 0, workers.store_and_call, page * PAGE, size, followers)
    for mount in writers:
        race.add(mount, 0.005, workers.write_registers, offsets, 0)
        race.add(mount, 0.005, workers.read_registers, offsets, 0)
    race.run(seconds, with_fault)
    race.check_registers(offsets)
    for offset, value in {call.offset: call.value for call in race.named("store")}.items():
        expect(f"the last store at {offset}", race.content[offset : offset + len(value)], value)


def mappings(bed):
    mounts, count = bed.dice.sample(bed.mounts, 3), bed.dice.choice([1, 1, 2])
    followers = bed.dice.sample(["ftruncate", "truncate", "fallocate", "futimens", "fchmod", "msync"], 2)
    mapped_pages(bed, mounts[:count], mounts[count:], followers, SECONDS, with_fault=bed.dice.random() < 0.3)


def growing_file(bed, size_calls, seconds, with_fault=False):
    """`size_calls` has the call by which each mount watches the size."""
    race = Race(bed, b"")
    for mount, how in enumerate(size_calls):
        race.add(mount, 0.003, workers.write_records, str(bed.local / "counter"))
        race.add(mount, 0.001, workers.read_end, READ_BYTES, user=SECOND)
        race.add(mount, 0.001, workers.watch_size, how, user=SECOND)
    race.run(seconds, with_fault)
    writes = race.named("write")
    lost = [write for write in writes if race.content[write.offset : write.offset + RECORD_BYTES] != write.value]
    if lost:
        found = race.content[lost[0].offset :][:16]
        raise history.violation(f"{len(lost)} of {len(writes)} records are wrong, such as {found.hex()}", lost[0])
    expect("the final size", len(race.content), len(writes) * RECORD_BYTES)
    race.check_growth(writes)


def records(bed):
    growing_file(bed, [bed.dice.choice(SIZE_CALLS) for _ in bed.mounts], SECONDS, with_fault=bed.dice.random() < 0.5)


def appends(bed):
    race, dice = Race(bed, b""), bed.dice
    for mount in dice.sample(bed.mounts, dice.randint(1, len(bed.mounts))):
        race.add(mount, dice.choice([0.0005, 0.003]), workers.append_records, dice.choice([0, 0.1]))
    for mount in bed.mounts:
        # Rare watchers let the writers keep their delegation.
        race.add(mount, dice.choice([0.002, 0.1]), workers.read_end, READ_BYTES, user=SECOND)
        race.add(mount, dice.choice([0.002, 0.1]), workers.watch_size, dice.choice(SIZE_CALLS), user=SECOND)
    race.run(SECONDS, with_fault=dice.random() < 0.5)
    race.check_growth(history.place_appends(race.named("write"), race.content, RECORD_BYTES))


def counters(bed):
    race, dice = Race(bed, bytes(workers.entry_offset(0) + 8)), bed.dice
    families = dice.choice([["flock"], ["posix", "ofd"]])
    for mount in [*bed.mounts, dice.choice(bed.mounts)]:
        race.add(
            mount, dice.choice([0.001, 0.01]), workers.count_under_lock, dice.choice(families), dice.random() < 0.5
        )
    race.run(SECONDS, with_fault=dice.random() < 0.5)
    reads = sorted(race.named("read"), key=lambda call: call.start)
    for count, read in enumerate(reads):
        if int.from_bytes(read.value, "big") != count:
            raise history.violation(f"holder {count} of the lock read another count", *reads[: count + 1][-3:])
    expect("the final count", int.from_bytes(race.content[:8], "big"), len(reads))


def replacements(bed):
    """The name of the file is a register, which a rename writes and an open reads."""
    race, dice = Race(bed, bytes(REGISTER_BYTES)), bed.dice
    for mount in dice.sample(bed.mounts, dice.choice([1, 2])):
        race.add(mount, 0.005, workers.replace_file)
    for mount in bed.mounts:
        race.add(mount, dice.choice([0.002, 0.05]), workers.poll_file, user=SECOND)
    race.add(dice.choice(bed.mounts), 0.1, workers.keep_replaced_files, user=SECOND)
    race.run(SECONDS, with_fault=dice.random() < 0.5)
    race.check_registers([0])


def claims(bed):
    """All mounts try to claim the same jobs by rename."""
    race, first = Race(bed, b""), bed.agent(0)
    for directory in ("todo", "done"):
        first.mkdir(directory, 0o777)
    for job in range(JOBS):
        first.write_file(f"todo/{job}", b"")
    for mount in bed.mounts:
        race.add(mount, 0.001, workers.claim_jobs, JOBS)
    race.run(SECONDS, with_fault=bed.dice.random() < 0.5)
    tried, won = {call.offset for call in race.named("claim")}, [call for call in race.named("claim") if call.value]
    expect("the jobs that were claimed once", sorted(call.offset for call in won), sorted(tried))
    for agent in map(bed.agent, bed.mounts):
        expect("the claimed jobs", set(agent.list_long("done")), {call.value for call in won})
        expect("the remaining jobs", set(map(int, agent.list_long("todo"))), set(range(JOBS)) - tried)


CASES = {case.__name__: case for case in (records, appends, registers, counters, mappings, replacements, claims)}
