"""Uses `dfs share` through the NFS and SMB clients of a guest's kernel, and compares the results with a dfs mount."""

import argparse
import errno
import fcntl
import fnmatch
import mmap
import os
import random
import subprocess
import sys
import time
import traceback
from pathlib import Path

import share_servers
from remote import on_host
from share_servers import PASSWORD, TEAM, UID, USER
from verdict import Failure, expect, expect_error, require

DEADLINE_S = 600


def files_pass_in_both_directions(share: Path, mount: Path) -> None:
    content = random.Random(1).randbytes(3 << 20)
    (share / "sent").write_bytes(content)
    expect("the client's file on the mount", (mount / "sent").read_bytes(), content)
    expect("its owner", (mount / "sent").stat().st_uid, UID)
    (mount / "received").write_bytes(content[::-1])
    expect("the mount's file on the client", (share / "received").read_bytes(), content[::-1])


def names_change_as_on_a_local_disk(share: Path, mount: Path) -> None:
    (share / "a/b").mkdir(parents=True)
    (share / "a/b/old").write_bytes(b"old")
    (share / "a/new").write_bytes(b"new")
    (share / "a/new").replace(share / "a/b/old")
    (share / "a").rename(share / "c")
    expect("the replaced file", (mount / "c/b/old").read_bytes(), b"new")
    expect_error("an exclusive creation", errno.EEXIST, os.open, share / "c/b/old", os.O_CREAT | os.O_EXCL)
    expect_error("the removal of a full directory", errno.ENOTEMPTY, os.rmdir, share / "c")
    (share / "c/b/old").unlink()
    (share / "c/b").rmdir()
    expect("the remaining names", [str(path.relative_to(mount)) for path in mount.rglob("*")], ["c"])


def a_long_listing_is_complete(share: Path, mount: Path) -> None:
    names = [f"{number:03}-{'x' * 200}" for number in range(400)]
    for name in names:
        os.mknod(mount / name)
    require(sorted(os.listdir(share)) == names, "the client's listing differs from the mount's")


def random_writes_and_truncations_keep_every_byte(share: Path, mount: Path) -> None:
    dice, model = random.Random(2), bytearray()
    with (share / "f").open("w+b", buffering=0) as file:
        for step in range(150):
            offset, data = dice.randrange(300_000), dice.randbytes(dice.randrange(1, 20_000))
            action = dice.choice(["write", "write", "read", "truncate", "sync"])
            if action == "write":
                model.extend(bytes(max(0, offset - len(model))))
                model[offset : offset + len(data)] = data
                os.pwrite(file.fileno(), data, offset)
            elif action == "read":
                found = os.pread(file.fileno(), len(data), offset)
                expect(f"the read of step {step}", found, bytes(model[offset : offset + len(data)]))
            elif action == "truncate":
                model = model[:offset].ljust(offset, b"\0")
                file.truncate(offset)
            else:
                os.fsync(file.fileno())
                expect(f"the mount's file at step {step}", (mount / "f").read_bytes(), bytes(model))
    expect("the mount's file", (mount / "f").read_bytes(), bytes(model))


def a_synced_mapping_reaches_the_mount(share: Path, mount: Path) -> None:
    content = random.Random(3).randbytes(100_000)
    with (share / "f").open("w+b") as file:
        file.truncate(len(content))
        with mmap.mmap(file.fileno(), len(content)) as mapping:
            mapping[:] = content
            mapping.flush()
            expect("the mount's file", (mount / "f").read_bytes(), content)


def locks_exclude_the_other_side(share: Path, mount: Path) -> None:
    def try_lock(fd: int, start: int) -> bool:
        try:
            fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB, 10, start)
        except (BlockingIOError, PermissionError):
            return False
        return True

    (share / "f").write_bytes(bytes(100))
    with (share / "f").open("r+b") as remote, (mount / "f").open("r+b") as local:
        sides = [remote.fileno(), local.fileno()]
        expect("locks of separate ranges", [try_lock(sides[0], 0), try_lock(sides[1], 20)], [True, True])
        expect("locks of held ranges", [try_lock(sides[0], 25), try_lock(sides[1], 5)], [False, False])
        fcntl.lockf(remote, fcntl.LOCK_UN, 10, 0)
        expect("the mount's lock after the client's release", try_lock(sides[1], 5), True)


def git_commits_a_tree(share: Path, mount: Path) -> None:
    for number in range(10):
        (share / f"{number}.txt").write_text(f"{number}\n" * 1000)
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "safe.directory=*"]
    for arguments in (["init", "--template="], ["add", "."], ["commit", "--message=test"]):
        run(*git, *arguments, directory=share)
    run(*git, "fsck", "--strict", directory=mount)
    expect("the committed file", run(*git, "show", "HEAD:7.txt", directory=mount), b"7\n" * 1000)


CASES = [
    files_pass_in_both_directions,
    names_change_as_on_a_local_disk,
    a_long_listing_is_complete,
    random_writes_and_truncations_keep_every_byte,
    a_synced_mapping_reaches_the_mount,
    locks_exclude_the_other_side,
    git_commits_a_tree,
]


def run(*command: str, directory: Path | None = None) -> bytes:
    environment = dict(os.environ, HOME="/nonexistent")
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, timeout=DEADLINE_S, check=False)
    require(done.returncode == 0, f"`{' '.join(command)}` ended with {done.returncode}: {done.stderr.decode().strip()}")
    return done.stdout


def connect(protocol: str) -> Path:
    """Passes the options that the helpers mount.nfs and mount.cifs would add, and those of docs/shares.md."""
    host, directory = os.environ["GUEST_HOST"], Path("/run", protocol)
    on_host(share_servers.start, protocol, host)
    directory.mkdir()

    def mount(kind: str, source: str, options: str) -> None:
        run("mount", "--internal-only", "-t", kind, "-o", options, source, str(directory))

    if protocol == "smb":
        cache = "strict" if os.uname().release.startswith("6.1.") else "none"
        account = f"username={USER},password={PASSWORD},uid={UID},gid={TEAM}"
        mount("cifs", f"//{host}/smb", f"ip={host},{account},cache={cache}")
        return directory
    try:
        mount("nfs4", f"{host}:/nfs", f"vers=4.2,addr={host}")
    except Failure as refusal:
        require("Protocol not supported" in str(refusal), str(refusal))
        mount("nfs4", f"{host}:/nfs", f"vers=4.1,addr={host}")
    return directory


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="*", metavar="PATTERN", help="matches names of the form PROTOCOL::CASE")
    pattern = parser.parse_args().only
    cases = [(protocol, case) for protocol in share_servers.PORTS for case in CASES]
    cases = [(protocol, case) for protocol, case in cases if fnmatch.fnmatch(f"{protocol}::{case.__name__}", pattern)]
    if not cases:
        parser.error("--only matches no case")
    shares = {protocol: connect(protocol) for protocol in dict(cases)}
    os.setgroups([TEAM])
    os.setgid(UID)
    os.setuid(UID)
    failed = 0
    for protocol, case in cases:
        name, start = case.__name__, time.monotonic()
        try:
            (shares[protocol] / name).mkdir()
            case(shares[protocol] / name, Path(os.environ["DFS_TEST_MOUNT"], protocol, name))
            print(f"ok     {protocol}::{name} ({time.monotonic() - start:.1f} s)", flush=True)
        except (Failure, OSError):
            failed += 1
            print(f"FAILED {protocol}::{name}\n{traceback.format_exc()}", flush=True)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
