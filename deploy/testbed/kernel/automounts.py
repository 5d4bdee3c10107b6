"""Mounts the cluster on first access in a guest, with autofs and with systemd."""

import argparse
import fnmatch
import os
import shutil
import subprocess
import sys
import time
import traceback
from pathlib import Path

from verdict import IS_GUEST, WAIT_DEADLINE_S, Failure, expect, require, wait_until

HELPERS = ["mount.dfs", "mount.fuse.dfs", "umount.fuse.dfs"]
# The line of docs/install.md, which lets a mount wait without a limit.
FSTAB_OPTIONS = "_netdev,nofail,retry=10000,x-systemd.mount-timeout=infinity,x-systemd.automount"
# It starts none of the host's services, and ends systemd with the result of its command.
SERVICE = """\
[Unit]
DefaultDependencies=no
Requires=run-fstab.automount
After=run-fstab.automount
SuccessAction=exit-force
FailureAction=exit-force

[Service]
Type=oneshot
ExecStart={command}
StandardOutput=append:/run/systemd-output
"""


def run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_DEADLINE_S, check=False)
    require(done.returncode == 0, f"{command} ended with {done.returncode}: {done.stderr}")


def types_at(directory: Path) -> list[str]:
    mounts = [line.split() for line in Path("/proc/self/mounts").read_text().splitlines()]
    return [kind for _, target, kind, *_ in mounts if target == str(directory)]


def use(directory: Path) -> None:
    """Makes the automounter mount the directory twice. Other processes access it, so that each access has a deadline."""
    for name in ("first", "second"):
        require("fuse.dfs" not in types_at(directory), f"{directory} is mounted before its {name} access")
        run("mkdir", directory / f"{directory.name}-{name}")
        expect(f"the file system after the {name} access", types_at(directory)[-1:], ["fuse.dfs"])
        run("test", "-d", directory / f"{directory.name}-first")
        run("umount", directory)


def autofs() -> None:
    cluster = os.environ["DFS_CLUSTER"]
    Path("/run/auto.master").write_text("/run/auto /run/auto.indirect\n/- /run/auto.direct\n")
    Path("/run/auto.indirect").write_text(f"indirect -fstype=dfs,_netdev :{cluster}\n")
    Path("/run/auto.direct").write_text(f"/run/direct -fstype=dfs,_netdev :{cluster}\n")
    # automount lets its whole process group through without mounting.
    daemon = subprocess.Popen(["automount", "--foreground", "/run/auto.master"], start_new_session=True)
    try:
        points = [Path("/run/auto"), Path("/run/direct")]
        wait_until("automount is ready", lambda: daemon.poll() is not None or all(map(types_at, points)), pause_s=0.2)
        require(daemon.returncode is None, f"automount ended with {daemon.returncode}")
        use(Path("/run/auto/indirect"))
        use(Path("/run/direct"))
    finally:
        daemon.kill()
        daemon.wait()


def systemd() -> None:
    """systemd runs as the first process of its own namespaces, and its only service runs `use`."""
    Path("/etc/fstab").write_text(f"{os.environ['DFS_CLUSTER']} /run/fstab dfs {FSTAB_OPTIONS} 0 0\n")
    units = Path("/etc/systemd/system")
    shutil.rmtree(units, ignore_errors=True)
    units.mkdir(parents=True)
    command = f"{sys.executable} -B {Path(__file__).resolve()} --use /run/fstab"
    (units / "test.service").write_text(SERVICE.format(command=command))
    output = Path("/run/systemd-output")
    output.touch()
    namespaces = ["unshare", "--mount", "--pid", "--mount-proc", "--kill-child"]
    try:
        run("env", "container=guest", *namespaces, "/usr/lib/systemd/systemd", "--unit=test.service")
    finally:
        print(output.read_text(), end="")
    require(output.read_text().endswith("used /run/fstab\n"), "the service has not finished")


def install(packages: Path) -> None:
    """The guest's changes to the host's files are lost when it ends."""
    run("cp", "-a", packages / "usr/sbin", packages / "usr/lib", "/usr")
    for name in HELPERS:
        Path("/sbin", name).unlink(missing_ok=True)
        Path("/sbin", name).symlink_to(os.environ["DFS_PROGRAM"])
    run("modprobe", "autofs4")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="*", metavar="PATTERN", help="matches `autofs` or `systemd`")
    task = parser.add_mutually_exclusive_group(required=True)
    task.add_argument("--autofs", type=Path, metavar="DIR", help="the unpacked package of autofs")
    task.add_argument("--use", type=Path, metavar="DIR", help="only use this automount")
    options = parser.parse_args()
    if options.use:
        use(options.use)
        print(f"used {options.use}")
        return 0
    cases = [case for case in (autofs, systemd) if fnmatch.fnmatch(case.__name__, options.only)]
    if not cases:
        parser.error("--only matches no case")
    if not IS_GUEST:
        parser.error("this script replaces system files, so it runs only in a guest")
    install(options.autofs)
    failed = 0
    for case in cases:
        start = time.monotonic()
        try:
            case()
            print(f"ok     {case.__name__} ({time.monotonic() - start:.1f} s)", flush=True)
        except (Failure, OSError, subprocess.TimeoutExpired):
            failed += 1
            print(f"FAILED {case.__name__}\n{traceback.format_exc()}", flush=True)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
