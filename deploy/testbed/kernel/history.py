"""Checks of the histories that concurrent processes record. All times are from one monotonic clock."""

import bisect
import itertools
import math
from typing import Any, NamedTuple

from verdict import Failure, require

CLEARED_READS_MAX = 0.005


class Call(NamedTuple):
    name: str
    mount: int
    start: float
    end: float
    offset: int
    # The bytes that were written or read, or the size that was seen.
    value: Any

    def __str__(self):
        value = self.value[:16].hex() if isinstance(self.value, bytes) else self.value
        return f"m{self.mount + 1} {self.name} at {self.offset}: {value} from {self.start:.6f} to {self.end:.6f}"


def violation(message, *calls):
    return Failure("\n    ".join([message, *map(str, sorted(set(calls), key=lambda call: call.start))]))


def check_register(initial, writes, reads):
    """Checks that one register is linearizable. Every write has its own value.

    A value is current from the earliest end to the latest start among its write and its reads. Two such spans must
    not overlap. If the latest start comes first, the value needs one instant between the two outside every span.
    """
    first = Call("initial value", 0, -math.inf, -math.inf, reads[0].offset, initial)
    groups = {write.value: [write] for write in [first, *writes]}
    for read in reads:
        if read.value not in groups:
            # A read that overlaps a write can see a part of it.
            overlapping = [write for write in writes if write.start < read.end and read.start < write.end]
            if not _is_mixture(read, overlapping, [first, *writes]):
                raise violation("a read returned a value that no process wrote", read)
            continue
        write = groups[read.value][0]
        if read.end < write.start:
            raise violation("a read returned a value before it was written", read, write)
        # The page cache shows a write of the same mount before it returns, so no read is ordered after this one.
        groups[read.value].append(read._replace(end=max(read.end, write.end)) if read.mount == write.mount else read)
    zones = [
        (min(calls, key=lambda call: call.end), max(calls, key=lambda call: call.start), calls[0])
        for calls in groups.values()
    ]
    spans = sorted((zone for zone in zones if zone[0].end < zone[1].start), key=lambda zone: zone[0].end)
    for earlier, later in itertools.pairwise(spans):
        if later[0].end < earlier[1].start:
            raise violation("two values were current at the same time", *earlier, *later)
    beginnings = [span[0].end for span in spans]
    for zone in zones:
        if zone[0].end >= zone[1].start:
            at = bisect.bisect_left(beginnings, zone[1].start) - 1
            if at >= 0 and zone[0].end < spans[at][1].start:
                raise violation("a read returned a value that had been overwritten", *spans[at], *zone)


def _is_mixture(read, overlapping, writes):
    """Whether each byte is that of an overlapping write, or of a write that no other had replaced before the read."""
    replaced_before = max(write.start for write in writes if write.end < read.start)
    sources = [write.value for write in writes if write.end >= replaced_before and write.start < read.end]
    return (
        bool(overlapping)
        and len(read.value) == len(sources[0])
        and all(any(source[at] == byte for source in sources) for at, byte in enumerate(read.value))
    )


class _Maximum:
    """The largest of the values whose time is before a given one."""

    def __init__(self, entries):
        entries = sorted(entries, key=lambda entry: entry[0])
        self.times = [entry[0] for entry in entries]
        self.best = list(itertools.accumulate((entry[1:] for entry in entries), max))

    def before(self, time):
        at = bisect.bisect_left(self.times, time)
        return self.best[at - 1] if at else (0,)


def check_growth(writes, sizes, reads, record_bytes):
    """Checks the sizes and the reads of a file in which each record is written once, at a multiple of its length."""
    by_offset = {write.offset: write for write in writes}
    returned = [(write.end, write.offset + record_bytes, write) for write in writes]
    started = _Maximum((write.start, write.offset + record_bytes, write) for write in writes)
    seen = []
    for call in sizes:
        write = by_offset.get((call.value - 1) // record_bytes * record_bytes)
        # The kernel knows the size from a write of its own mount before that write returns.
        is_own = write and write.mount == call.mount
        seen.append((max(call.end, write.end) if is_own else call.end, call.value, call))
    known, written = _Maximum(returned + seen), _Maximum(returned)
    for call in sizes:
        least, *cause = known.before(call.start)
        if call.value < least:
            raise violation(f"a size is below {least}, which the file had reached before", call, *cause)
        if call.value > started.before(call.end)[0]:
            raise violation("a size is beyond every write", call)
    cleared = []
    for call, length in reads:
        least, *cause = written.before(call.start)
        if len(call.value) < min(length, least - call.offset):
            raise violation(f"a read ended after {len(call.value)} bytes, before a returned write", call, *cause)
        for at in range(0, len(call.value), record_bytes):
            found, write = call.value[at : at + record_bytes], by_offset.get(call.offset + at)
            if write is None:
                raise violation("a read returned bytes beyond every write", call)
            if write.value.startswith(found):
                continue
            # Until its write has returned, a record can be a hole, partly written, or zeros for a preempted reader.
            is_partial = all(byte in (0, wanted) for byte, wanted in zip(found, write.value))
            if write.end < call.start or not is_partial:
                during = [other for other in writes if other.start < call.end and call.start < other.end]
                message = f"a read returned {found[:16].hex()} for the record at {write.offset}"
                failure = violation(message, call, write, *during)
                # The kernel clears its page in front of a write beyond its size, before the mount hears of that write.
                if not is_partial or not any(own.mount == call.mount and own.offset > write.offset for own in during):
                    raise failure
                cleared.append(failure)
                break
    # That takes a preempted writer, so it is rare. It is frequent if the mount leaves such a page in the cache.
    if len(cleared) > 1 + len(reads) * CLEARED_READS_MAX:
        raise cleared[0]


def place_appends(appends, content, record_bytes):
    """Returns the appends with the offsets at which they landed. Each must be there once, whole and in order."""
    offsets = {content[at : at + record_bytes]: at for at in range(0, len(content), record_bytes)}
    missing = [append for append in appends if append.value not in offsets]
    if missing:
        raise violation(f"{len(missing)} of {len(appends)} appends are missing or damaged", *missing[:3])
    require(len(content) == len(appends) * record_bytes, f"{len(appends)} appends left {len(content)} bytes")
    placed = [append._replace(offset=offsets[append.value]) for append in appends]
    returned = _Maximum((append.end, append.offset, append) for append in placed)
    for append in placed:
        offset, *cause = returned.before(append.start)
        if append.offset < offset:
            raise violation("an append landed before one that had already returned", append, *cause)
    return placed
