"""The first process of a guest after guest_init.sh. It runs the job that guest.py has written, and turns the guest off."""

import json
import os
import resource
import signal
import sys
import time

CLOCK_ROUNDS = 20


def set_clock(file: str) -> None:
    """The emulated hardware clock has only whole seconds, but the host stamps a shared file with its own time."""
    fd = os.open(file, os.O_WRONLY | os.O_CREAT)
    for number in range(CLOCK_ROUNDS):
        os.utime(fd)
        stamp = os.fstat(fd).st_mtime_ns
        if number == 0 or stamp > time.time_ns():
            time.clock_settime_ns(time.CLOCK_REALTIME, stamp)
    os.close(fd)


def run(command: list[str]) -> int:
    child = os.posix_spawnp(command[0], command, os.environ, setsigdef=[signal.SIGPIPE, signal.SIGXFSZ])
    # The first process also inherits every orphan.
    while (ended := os.wait())[0] != child:
        pass
    code = os.waitstatus_to_exitcode(ended[1])
    return code if code >= 0 else 128 - code


def run_job(shared: str) -> int:
    with open(f"{shared}/job.json") as file:
        job = json.load(file)
    set_clock(f"{shared}/booted")
    print("Linux", os.uname().release, flush=True)
    resource.setrlimit(resource.RLIMIT_NOFILE, (16384, 16384))
    os.environ.update(job["environment"])
    os.chdir(job["directory"])
    for mount in job["mounts"]:
        os.mkdir(mount)
        if code := run([os.environ["DFS_PROGRAM"], "mount", "--quiet", "-o", "allow_other", mount]):
            return code
    return run(job["command"])


def main() -> None:
    shared = sys.argv[1]
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(os.open(f"{shared}/output", os.O_WRONLY | os.O_APPEND), 1)
    os.dup2(1, 2)
    code = run_job(shared)
    with open(f"{shared}/status", "w") as file:
        file.write(str(code))
    with open("/proc/sysrq-trigger", "w") as file:
        file.write("o")
    # The end of the first process would be a kernel panic.
    time.sleep(60)


if __name__ == "__main__":
    main()
