"""Failures, how they show values, and how long the test waits before it reports one."""

import os
import time

SHOWN_BYTES = 24
IS_GUEST = "GUEST_SHARED" in os.environ
# The factor for every limit on a call's time. The processor of a guest is emulated.
SLOWDOWN = 10 if IS_GUEST else 1
WAIT_DEADLINE_S = 120 * SLOWDOWN


class Failure(Exception):
    """The file system broke a promise."""


def brief(value):
    if isinstance(value, bytes) and len(value) > SHOWN_BYTES:
        return f"<{len(value)} bytes>"
    return repr(value)


def expect(what, found, wanted):
    if found == wanted:
        return
    message = f"{what}: found {brief(found)}, expected {brief(wanted)}"
    if isinstance(found, bytes) and isinstance(wanted, bytes) and max(len(found), len(wanted)) > SHOWN_BYTES:
        at = len(os.path.commonprefix([found, wanted]))
        message += f"; from offset {at}: {found[at : at + 8]!r} instead of {wanted[at : at + 8]!r}"
    raise Failure(message)


def require(condition, message):
    if not condition:
        raise Failure(message)


def wait_until(what, condition, pause_s=0.02):
    deadline = time.monotonic() + WAIT_DEADLINE_S
    while not condition():
        require(time.monotonic() < deadline, f"the test has waited in vain for {WAIT_DEADLINE_S} s until {what}")
        time.sleep(pause_s)


def expect_error(what, code, call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        expect(what, os.strerror(error.errno), os.strerror(code))
    else:
        raise Failure(f"{what}: succeeded, expected {os.strerror(code)!r}")
