"""Everyday files over SMB, their cost in requests to the leader, and Samba's own tests."""

import os
import re
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from smbprotocol.exceptions import ObjectNameCollision, ObjectNameNotFound

from clients import Smb
from desktop import ALL, EXECUTE, READ, Desktop, lock
from machines import ADDRESS, DEADLINE_S, Share

# The number of tests that pass, and the tests that fail with the same configuration on ext4 too.
TORTURE = {
    "lock": (19, {"cancel-logoff", "replay_broken_windows", "replay_smb3_specification_durable"}),
    "create": (9, {"gentest", "blob", "open", "aclfile", "acldir", "nulldacl", "quota-fake-file"}),
    "rename": (9, {"simple_nodelete", "no_share_delete_no_delete_access"}),
}
# A cache lease lasts up to 325 ms, and any request may be the one that renews it.
RENEWALS_PER_S = 5


@pytest.fixture
def protocol() -> str:
    return "smb"


def requests(operation: str) -> int:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    pages = (opener.open(f"http://{at}/metrics", timeout=DEADLINE_S).read().decode() for at in metrics_addresses())
    line = rf'dfs_namenode_request_duration_seconds_count\S*"{operation}"\S* (\d+)'
    return sum(int(count) for page in pages for count in re.findall(line, page))


def metrics_addresses() -> list[str]:
    files = Path(os.environ["DFS_CLUSTER"]).parent.glob("nn*/*.toml")
    return [address for file in files for address in re.findall(r'(?m)^http_listen = "(.*)"', file.read_text())]


@contextmanager
def at_most(limit: int, operation: str, more_per_s: int = 0) -> Iterator[None]:
    before, began = requests(operation), time.monotonic()
    yield
    limit += int(more_per_s * (time.monotonic() - began))
    after = requests(operation)
    print(f"{after - before} {operation} requests, of {limit} allowed")
    assert 0 < after <= before + limit


def test_files_from_a_mac_archive_can_be_copied_and_deleted(share: Share) -> None:
    share.start()
    client = Smb(share)
    client.mkdir("__MACOSX")
    client.put("__MACOSX/._photo.jpg", b"metadata")
    (share.directory / "__MACOSX/._other.jpg").write_bytes(b"metadata")
    assert client.get("__MACOSX/._photo.jpg") == client.get("__MACOSX/._other.jpg") == b"metadata"
    client.command("del __MACOSX/*; rmdir __MACOSX")
    assert os.listdir(share.directory) == []


def test_programs_can_be_run_and_owners_have_full_control(share: Share) -> None:
    share.start()
    Smb(share).put("setup.exe", b"MZ")
    (share.directory / "other.exe").write_bytes(b"MZ")
    Desktop(share).open("setup.exe", ALL)
    for name in ["setup.exe", "other.exe"]:
        assert Desktop(share, "colleague").open(name, READ | EXECUTE).read(0, 2) == b"MZ"


def test_reads_and_writes_do_not_each_ask_for_locks(share: Share) -> None:
    share.start()
    desktop = Desktop(share)
    file = desktop.create("file")
    # Office holds such a lock while a document is open.
    lock(desktop.open("file"), 1 << 30, 1)
    with at_most(10, "lock", RENEWALS_PER_S):
        for block in range(200):
            file.write(bytes(4096), block * 4096)
    with at_most(10, "lock", RENEWALS_PER_S):
        for block in range(200):
            file.read(block * 4096, 4096)


def test_new_and_missing_names_do_not_list_a_large_directory_again(share: Share) -> None:
    for number in range(5000):
        (share.directory / f"file-{number}").touch()
    share.start()
    desktop = Desktop(share)

    def miss(name: str) -> None:
        with pytest.raises(ObjectNameNotFound):
            desktop.open(name)

    for name in ["desktop.ini", "thumbs.db"]:
        miss(name)
    # A whole listing takes five requests.
    with at_most(10, "readdir"):
        for _ in range(20):
            miss("desktop.ini")
    with at_most(30, "readdir"):
        for number in range(20):
            desktop.create(f"new-{number}").close()
    (share.directory / "Desktop.INI").touch()
    with pytest.raises(ObjectNameCollision):
        desktop.create("desktop.ini")
    (share.directory / "Desktop.INI").rename(share.directory / "Thumbs.DB")
    desktop.open("thumbs.db", READ)
    miss("desktop.ini")


@pytest.mark.parametrize("group", TORTURE)
def test_smbtorture_fails_only_where_it_fails_on_ext4(share: Share, group: str) -> None:
    share.start()
    command = ["smbtorture", f"//{ADDRESS}/{share.name}", "--user=member%secret", f"smb2.{group}"]
    log = subprocess.run(command, capture_output=True, text=True, timeout=2 * DEADLINE_S, check=False).stdout
    print(*re.findall(r"(?m)^(?:failure|error): .*\n.*", log), sep="\n")
    passed, may_fail = TORTURE[group]
    assert set(re.findall(r"(?m)^(?:failure|error): (\S+)", log)) <= may_fail
    assert len(re.findall(r"(?m)^success: ", log)) >= passed
