"""Pure checks of the part `accidents`: the calls that succeeded, or an allowed and reported loss, explain each result.

A call that failed may have taken effect or not, so the checks demand nothing of it. A check of one directory yields a
message for each state that no accident excuses, and an `Effect` for each change whose fate it can tell. `violations`
then decides which of the missing effects the accident excuses.
"""

import collections
import errno
import itertools
from typing import NamedTuple

from records import TOKEN_BYTES, Job, Step, content_of

# A `close` that began this long before the end of a cut was waiting in the mount during the outage.
WAITING_S = 10


class Directory(NamedTuple):
    name: str
    # A key of `CHECKS`.
    workload: str
    # Whether the accident's mount created it, and no other client visited it before the accident.
    is_private: bool
    jobs: list
    # The final state.
    entries: dict


class Effect(NamedTuple):
    job: Job
    step: Step
    is_present: bool
    # Whether this change of a name or an attribute can be present only if the mount has stored it.
    shows_order: bool = False


class Losses:
    """Knows which acknowledged changes the accident may have undone."""

    def __init__(self, accident, jobs):
        self.accident = accident
        barriers = [step for job in jobs if job.mount == accident.mount for step in job.steps if self._is_barrier(step)]
        self._stored_until = max((step.start for step in barriers), default=0)

    def _is_barrier(self, step):
        """Whether the call has stored the mount's earlier changes. One that came after the loss cannot have."""
        is_close = step.name.startswith("close")
        if step.error or not (is_close or step.name == "unlock"):
            return False
        was_waiting = is_close and self.accident.kind == "cut" and step.start < self.accident.end - WAITING_S
        return step.end < self.accident.end or was_waiting

    def touches(self, job, step):
        """Whether the call ran on the accident's mount between the first fault and the recovery."""
        return (
            job.mount == self.accident.mount and self.accident.start < step.end and step.start < self.accident.settled
        )

    def objection(self, job, step):
        """Why the effect of this successful call must be present, or None if the accident may have undone it."""
        if step.name.startswith("close") or step.name == "mv":
            return "the file was closed"
        if job.mount != self.accident.mount or step.start > self.accident.settled:
            return "the call had no accident"
        if self._is_barrier(step):
            return "the lock was released"
        if step.end < self._stored_until:
            return "a later close or unlock on its mount succeeded"
        return None if self.accident.is_reported else "no loss was reported"


def violations(accident, directories):
    losses = Losses(accident, [job for directory in directories for job in directory.jobs])
    found, effects = [], []
    if _is_harmless(accident) and accident.is_reported:
        found.append("the mount reported a loss after an outage in which no other client changed or locked anything")
    for directory in directories:
        results = itertools.chain(_errors(directory, losses), CHECKS[directory.workload](directory, losses))
        for result in results:
            if isinstance(result, str):
                found.append(f"{directory.name}: {result}")
            elif result.step is None and result.is_present:
                found.append(f"{directory.name}: a change of job {result.job.token} exists, but it never made the call")
            elif result.step and not result.step.error:
                effects.append((directory.name, result))
    for name, (job, step, is_present, _) in effects:
        if not is_present and (objection := losses.objection(job, step)):
            found.append(f"{name}: the change is missing although {objection}: {job.describe(step)}")
    return found + list(_gaps(accident, effects))


def _is_harmless(accident):
    return accident.kind in ("cut", "stop") and not accident.has_rivals


def _errors(directory, losses):
    for job in directory.jobs:
        for step in job.steps:
            if not step.error or (step.name, step.error) == ("claim", errno.EEXIST):
                continue
            if not losses.touches(job, step):
                yield f"a call failed without an accident: {job.describe(step)}"
            elif step.error == errno.ETIMEDOUT:
                yield f"a call did not wait for the cluster: {job.describe(step)}"
            elif step.name.startswith("close") and _is_harmless(losses.accident):
                yield f"a close failed without a conflict: {job.describe(step)}"


def _gaps(accident, effects):
    """A mount loses only a suffix of its deferred changes. In another directory, a change may not have been deferred."""
    early = [
        (name, effect)
        for name, effect in effects
        if effect.shows_order and effect.job.mount == accident.mount and effect.step.end < accident.end
    ]
    for (place, lost), (other_place, kept) in itertools.product(
        [pair for pair in early if not pair[1].is_present], early
    ):
        is_comparable = place == other_place or kept.step.start > accident.silence
        if kept.is_present and is_comparable and lost.step.end < kept.step.start:
            first, second = lost.job.describe(lost.step), kept.job.describe(kept.step)
            yield f"{place}: a change is missing although a later one in {other_place} is present: {first}; {second}"
            return


def _has_content(entries, name, token):
    return name in entries and entries[name].content == content_of(token)


def _tokens(content):
    return [content[at : at + TOKEN_BYTES].decode(errors="replace") for at in range(0, len(content), TOKEN_BYTES)]


def _check_numbers(directory, losses):
    entries = directory.entries
    names = [name for name in entries if name.startswith("number-")]
    taken = collections.Counter(int(name.removeprefix("number-").partition(".")[0]) for name in names)
    for number, count in sorted(taken.items()):
        if count > 1:
            yield f"{count} jobs under one lock took the number {number}"
    if max(taken, default=-1) >= len(names):
        yield f"a job took the number {max(taken)}, but only {len(names)} numbers exist"
    expected = {f"number-{job.seen}.{job.token}": job for job in directory.jobs if job.seen is not None}
    for name in sorted(set(names) - set(expected)):
        yield f"no job created {name}"
    for name, job in expected.items():
        is_complete = _has_content(entries, name, job.token) or _has_content(entries, f"{job.token}.new", job.token)
        if job.step("close"):
            yield Effect(job, job.step("close"), is_complete)
        if job.step("create"):
            yield Effect(job, job.step("create"), name in entries or f"{job.token}.new" in entries, True)
        if job.step("publish"):
            yield Effect(job, job.step("publish"), name in entries, True)


def _check_tokens(directory, writes):
    """`writes` are the jobs that have tried to add their token to the shared file."""
    known = {job.token for job in writes}
    for token, count in collections.Counter(_tokens(directory.entries["shared"].content)).items():
        if token not in known:
            yield f"the file has {token!r}, which no job wrote"
        elif count > 1:
            yield f"the file has the token {token} {count} times"


def _check_counter(directory, losses):
    content = directory.entries["shared"].content
    yield from _check_tokens(directory, [job for job in directory.jobs if job.step("write")])
    for job in directory.jobs:
        if job.seen is not None and not content.startswith(job.seen):
            yield f"a job read a value under the lock that was later undone: {job.describe(job.step('read'))}"
        for step in filter(None, [job.step("unlock"), job.step("close")]):
            yield Effect(job, step, content.startswith(job.seen + job.token.encode()))


def _check_claims(directory, losses):
    attempts = collections.defaultdict(list)
    for job in directory.jobs:
        if job.step("claim"):
            attempts[f"number-{job.seen}"].append(job)
    for name in sorted({*attempts, *(name for name in directory.entries if name.startswith("number-"))}):
        candidates = [job for job in attempts[name] if job.step("claim").error != errno.EEXIST]
        winners = sorted((job for job in candidates if job.has_done("claim")), key=lambda job: job.step("claim").end)
        if not candidates:
            yield f"{name} exists or was refused as existing, but no job can have created it"
        if len(winners) > 1 and not directory.is_private:
            yield f"{name} has several winners: " + "; ".join(job.describe(job.step("claim")) for job in winners)
            continue
        # If a private directory has several winners, the accident must have undone all claims but one.
        survivor = max(
            winners, key=lambda job: (job.mount != losses.accident.mount, job.step("claim").end), default=None
        )
        for job in winners:
            is_present = job is survivor and name in directory.entries
            yield Effect(job, job.step("claim"), is_present)
            if job.step("close"):
                yield Effect(job, job.step("close"), is_present)


def _views(directory):
    """The states that inspections have seen, and the final one."""
    views = [(f"m{job.mount + 1}", job.seen) for job in directory.jobs if job.kind == "inspect" and job.seen]
    return [*views, ("the final state", directory.entries)]


def _check_files(directory, losses):
    entries = directory.entries
    for job in directory.jobs:
        data, done, ready = (f"{job.token}.{suffix}" for suffix in ("data", "done", "ready"))
        is_complete = _has_content(entries, data, job.token) or _has_content(entries, ready, job.token)
        is_published = done in entries or ready in entries
        for step in filter(None, [job.step("mv"), job.step("close")]):
            yield Effect(job, step, is_complete)
        yield Effect(job, job.step("publish"), is_published, True)
        if job.step("close-marker"):
            yield Effect(job, job.step("close-marker"), is_published)
        for viewer, view in _views(directory):
            if done in view or ready in view:
                if not _has_content(view, ready if ready in view else data, job.token):
                    yield f"{viewer} has the marker of job {job.token} without its data"
                    break
                if not is_published:
                    yield f"{viewer} saw the marker of job {job.token}, which is now missing"
                    break


def _check_secrets(directory, losses):
    for job in directory.jobs:
        name, chmod, write = f"{job.token}.secret", job.step("chmod"), job.step("write")
        entry = directory.entries.get(name)
        yield Effect(job, job.step("create"), entry is not None, True)
        yield Effect(job, chmod, entry is not None and entry.mode == 0o600, True)
        if job.step("close-empty"):
            yield Effect(job, job.step("close-empty"), entry is not None)
        if job.step("close"):
            yield Effect(job, job.step("close"), _has_content(directory.entries, name, job.token))
        # The job may have written its secret only after the mount had lost the new mode, and reported that.
        if write and write.end > losses.accident.end and not losses.objection(job, chmod):
            continue
        for viewer, view in _views(directory):
            if name in view and view[name].content and view[name].mode != 0o600:
                yield f"{viewer} has the secret of job {job.token} with the mode {view[name].mode:o}"
                break


def _check_log(directory, losses):
    """As on a local file system, an edit drops the tokens that other jobs add between its read and its rename."""
    accident, tokens = losses.accident, _tokens(directory.entries["shared"].content)
    edits = [job for job in directory.jobs if job.step("publish")]
    appends = [job for job in directory.jobs if job.kind == "append" and job.step("write")]
    yield from _check_tokens(directory, edits + appends)

    def span(job):
        last = job.step("publish") or job.step("write")
        return job.steps[0].start, max(last.end, accident.settled) if last.error else last.end

    may_lack_edit = any(job.has_done("publish") and not losses.objection(job, job.step("publish")) for job in edits)
    for job in edits + appends:
        start, end = span(job)
        is_overlapped = any(other is not job and span(other)[0] < end and start < span(other)[1] for other in edits)
        # The job may have opened the result of an edit that was then lost, and have written to it afterwards.
        is_stray = may_lack_edit and job.mount == accident.mount and start < accident.settled and accident.end < end
        if not is_overlapped and not is_stray and (step := job.step("publish") or job.step("close")):
            yield Effect(job, step, job.token in tokens)
    closed = {job.token: job for job in appends if job.has_done("close")}
    for first, second in itertools.pairwise(closed[token] for token in tokens if token in closed):
        if second.step("close").end < first.step("write").start:
            yield f"the token {first.token} precedes {second.token}, which was appended earlier"


def _check_names(directory, losses):
    entries = directory.entries
    for job in directory.jobs:
        has_link, is_renamed = f"{job.token}.link" in entries, f"{job.token}.second" in entries
        entry = entries.get(f"{job.token}.second") or entries.get(f"{job.token}.first")
        if is_renamed and f"{job.token}.first" in entries:
            yield f"the directory of job {job.token} has both of its names"
        if not job.step("unlink"):
            yield Effect(job, job.step("symlink"), has_link, True)
        elif has_link or entry:
            # Without the directory, a missing link may never have been stored.
            yield Effect(job, job.step("unlink"), not has_link, True)
        yield Effect(job, job.step("mkdir"), entry is not None, True)
        yield Effect(job, job.step("chmod"), entry is not None and entry.mode == 0o700, True)
        yield Effect(job, job.step("rename"), is_renamed, True)


CHECKS = {
    "numbers": _check_numbers,
    "counter": _check_counter,
    "claims": _check_claims,
    "files": _check_files,
    "secrets": _check_secrets,
    "log": _check_log,
    "names": _check_names,
}
