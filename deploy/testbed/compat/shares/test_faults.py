import hashlib
import os
import random
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import smbclient

import nfs4
from clients import client_of, run
from machines import ADDRESS, DEADLINE_S, SERVERS, Machine, Share, ask_for, dfs, wait_until

DIRECTORIES = ["tree", "tree/with space", "tree/with space/größe"]
SIZES = [0, 1, 4097, 70_000, 1_100_000]


def digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def test_a_copy_has_equal_hashes_after_the_leader_the_worker_and_the_server_are_killed(share: Share) -> None:
    active, standby, client = share.start(), share.start_standby(), client_of(share)
    for directory in DIRECTORIES:
        client.mkdir(directory)
    copied: dict[str, str] = {}
    errors: list[OSError] = []
    stop = threading.Event()

    def copy() -> None:
        """Repeats a file after an error, but never one that the server has acknowledged."""
        while not stop.is_set():
            dice = random.Random(len(copied))
            path, data = f"{dice.choice(DIRECTORIES)}/{len(copied)}", dice.randbytes(SIZES[len(copied) % len(SIZES)])
            try:
                client.put(path, data)
                copied[path] = digest(data)
            except OSError as error:
                print(path, error)
                errors.append(error)
                time.sleep(0.5)

    def copy_more() -> None:
        goal = len(copied) + len(SIZES)
        wait_until(lambda: len(copied) >= goal or copying.done())

    with ThreadPoolExecutor() as pool:
        copying = pool.submit(copy)
        try:
            copy_more()
            ask_for("kill-nodes")
            copy_more()
            assert errors == []
            active.kill("--worker", share.mount_point)
            copy_more()
            assert active.is_serving() and standby.server() is None
            active.kill(SERVERS[share.protocol])
            assert active.process.wait(DEADLINE_S) == 1
            wait_until(standby.is_serving)
            copy_more()
        finally:
            stop.set()
            ask_for("start-nodes")
        copying.result()

    files = (path for path in share.directory.rglob("*") if path.is_file())
    assert {str(path.relative_to(share.directory)): digest(path.read_bytes()) for path in files} == copied
    assert {path: digest(client.get(path)) for path in copied} == copied


@pytest.mark.parametrize("protocol", ["smb"])
def test_an_acknowledged_write_to_an_open_file_outlasts_the_machine(share: Share) -> None:
    active, standby = share.start(), share.start_standby()
    login = {"username": "member", "password": "secret", "connection_cache": {}}
    file = smbclient.open_file(f"//{ADDRESS}/{share.name}/file", "wb", buffering=0, **login)
    assert file.write(b"acknowledged") == 12
    active.power_off()
    wait_until(standby.is_serving)
    assert client_of(share).get("file") == b"acknowledged"


@pytest.mark.parametrize("protocol", ["nfs"])
def test_a_client_continues_its_open_file_on_a_standby_with_another_device_number(share: Share) -> None:
    def hold_mount(machine: Machine) -> int:
        return os.open(f"/proc/{machine.server()}/root{share.mount_point}", os.O_PATH)

    active, standby = share.start(), share.start_standby()
    client_of(share).put("file", b"")
    # The kernel cannot reuse the number while this descriptor is open.
    first = hold_mount(active)
    device = os.fstat(first).st_dev
    file = nfs4.OpenFile(share.name, "file")
    file.write_unstable(0, b"before ")
    active.power_off()
    wait_until(standby.is_serving)
    second = hold_mount(standby)
    assert os.fstat(second).st_dev != device
    os.close(first)
    os.close(second)

    def continues() -> bool:
        try:
            file.write_unstable(7, b"after")
        except OSError as error:
            assert error.errno == nfs4.IN_GRACE
            return False
        return True

    file.reclaim()
    wait_until(continues)
    assert (share.directory / "file").read_bytes() == b"before after"


def test_the_server_stops_when_its_mount_is_killed_or_unmounted(share: Share) -> None:
    machine = share.start()
    with open(f"/proc/{machine.process.pid}/mounts") as outside:
        assert share.mount_point not in outside.read(), "local accounts can reach the mount"
    subprocess.run(["nsenter", "-at", str(machine.server()), "umount", "-il", share.mount_point], check=True)
    assert machine.process.wait(DEADLINE_S) == 1
    machine = share.start()
    machine.kill("mount", share.mount_point)
    assert machine.process.wait(DEADLINE_S) == 1
    assert "a mount has ended" in machine.log.read_text()


def test_a_server_listens_on_a_floating_address_before_it_arrives(share: Share) -> None:
    # The setting and the address exist only in the suite's network namespace.
    floating, setting = "192.0.2.1", Path("/proc/sys/net/ipv4/ip_nonlocal_bind")
    share.configure("--allow", f"{ADDRESS},{floating}", "--listen", floating)
    assert "net.ipv4.ip_nonlocal_bind=1" in dfs("share", "serve", share.protocol, share.name, code=2)
    setting.write_text("1")
    try:
        machine = Machine(share)
        wait_until(lambda: floating in run("ss", "-ltn").decode() or machine.process.poll() is not None)
        run("ip", "address", "add", f"{floating}/32", "dev", "lo")
        wait_until(lambda: share.is_listening(floating))
        (share.directory / "report").touch()
        if share.protocol == "smb":
            listing = run("smbclient", f"//{floating}/{share.name}", "--user=member%secret", "-c", "ls")
        else:
            listing = run("nfs-ls", f"nfs://{floating}/{share.name}?version=4")
        assert b"report" in listing and not share.is_listening()
    finally:
        setting.write_text("0")
        run("ip", "address", "flush", "dev", "lo", "to", floating)
