"""What the part `accidents` records: jobs and their calls, the accident, and the contents of directories."""

import dataclasses
import errno
import zlib
from typing import NamedTuple

TOKEN_BYTES = 8


class Step(NamedTuple):
    """One call. Its name begins with "close" only if it closes a file that the job has created or written."""

    name: str
    start: float
    end: float
    # 0 if the call succeeded.
    error: int


@dataclasses.dataclass
class Job:
    """A short program that ends at its first error. Its token is unique, and marks all that it writes."""

    token: str
    kind: str
    mount: int
    steps: list = dataclasses.field(default_factory=list)
    # What the job has read, if its kind reads anything.
    seen: object = None

    def step(self, name):
        return next((step for step in self.steps if step.name == name), None)

    def has_done(self, name):
        return any(step.name == name and not step.error for step in self.steps)

    def describe(self, step):
        outcome = errno.errorcode[step.error] if step.error else "ok"
        return (
            f"m{self.mount + 1} {self.kind} {self.token}: {step.name} ({outcome} after {step.end - step.start:.3f} s)"
        )


class Entry(NamedTuple):
    """The permission bits, which were read after the content. Only a regular file has a content."""

    mode: int
    content: bytes | None


class Accident(NamedTuple):
    # "cut" or "stop" for an outage that outlasts the lease, and "worker" or "mount" for a kill.
    kind: str
    mount: int
    # Just before the first fault.
    start: float
    # From this time until `end`, no request has reached the cluster. It is infinite if there is no such time.
    silence: float
    # Just before the kill, or just before the end of the outage.
    end: float
    # The mount has recovered by this time.
    settled: float
    # Whether other mounts have changed or locked anything before `settled`.
    has_rivals: bool
    is_reported: bool


def content_of(token):
    """Most files are small. One in twelve is too large for a session journal."""
    number = zlib.crc32(token.encode())
    return token.encode() * (40_000 if number % 12 == 0 else 1 + number % 600)
