"""Snapshots of volumes, volumes from snapshots, and clones."""

import errno
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from calls import MIB, Volume, call, fails_with, refused
from driver import PROGRAM, dfs, suspend, wait_until
from wire import decode

HOME = Path(os.environ["DFS_MOUNT"]) / "csi-volumes"


def snapshot(volume, name):
    return decode(volume.call("CreateSnapshot", {2: name})[1][0])


def listed(volume):
    return [decode(decode(entry)[1][0]) for entry in call(volume.driver, "ListSnapshots", {3: volume.id}).get(1, [])]


def has_no_snapshots():
    return "/csi-volumes" not in dfs("snapshot", "list", "--json")


def test_a_snapshot_has_unsynced_data_and_outlives_its_volume(driver):
    volume = Volume(driver, group="2000").create(2 * MIB).stage()
    pod = volume.publish()
    with open(pod / "file", "wb", buffering=0) as file:
        file.write(b"saved")
        os.link(pod / "file", pod / "link")
        (pod / "directory").mkdir()
        taken = snapshot(volume, "monday")
        file.write(b", and more")
    assert (taken[1], taken[2], taken[3], taken[5]) == ([2 * MIB], [b"monday"], [volume.id.encode()], [1])
    volume.release(pod)
    volume.call("DeleteVolume", {})
    assert listed(volume) == [taken] == [snapshot(volume, "monday")]

    copy, source = Volume(driver), {1: {1: "monday"}}
    with refused("OUT_OF_RANGE", str(2 * MIB)):
        copy.create(MIB, source)
    # The directory and the file count, but not its second name.
    with refused("OUT_OF_RANGE", "maxFiles"):
        copy.create(3 * MIB, source, maxFiles="1")
    assert not (HOME / copy.id).exists()
    Volume(driver).create(3 * MIB, source, maxFiles="2").call("DeleteVolume", {})
    copy.create(3 * MIB, source)
    for _ in range(2):
        call(driver, "DeleteSnapshot", {1: "monday"})
    pod = copy.create(3 * MIB, source).stage().publish()
    assert (pod / "file").read_text() == "saved" and (pod / "link").samefile(pod / "file")
    assert pod.stat().st_gid == 2000 and has_no_snapshots()


def test_a_snapshot_that_a_mount_did_not_flush_for_is_taken_again(driver):
    volume = Volume(driver).create().stage()
    mounter = driver.processes["mounter"].pid
    mounts = [int(pid) for file in Path(f"/proc/{mounter}/task").glob("*/children") for pid in file.read_text().split()]
    frozen = [pid for pid in mounts if volume.id in Path(f"/proc/{pid}/cmdline").read_text()]
    frozen += [int(pid) for pid in Path(f"/proc/{frozen[0]}/task/{frozen[0]}/children").read_text().split()]
    for pid in frozen:
        suspend(pid)
    try:
        snapshot(volume, "retried")
    finally:
        for pid in frozen:
            os.kill(pid, signal.SIGCONT)
    names = dfs("snapshot", "list", "--json", f"/csi-volumes/{volume.id}")
    assert names.count('"late":0') == names.count('"late":') == 1 and "csi-retried" in names, names
    call(driver, "DeleteSnapshot", {1: "retried"})


def test_a_clone_of_an_overfull_volume_is_independent_and_has_its_quota(driver):
    volume = Volume(driver).create(2 * MIB)
    (HOME / volume.id / "data/file").write_bytes(b"x" * (MIB + 1))
    dfs("quota", "set", f"/csi-volumes/{volume.id}", "--bytes", str(MIB))
    clone = Volume(driver).create(MIB, {2: {1: volume.id}})
    with refused("ALREADY_EXISTS", "source"):
        clone.create()
    volume.call("DeleteVolume", {})
    pod = clone.stage().publish()
    assert (pod / "file").read_bytes() == b"x" * (MIB + 1) and has_no_snapshots()
    with fails_with(errno.EDQUOT):
        (pod / "more").write_bytes(b"x" * MIB)


def test_a_killed_controller_continues_a_clone_from_the_same_moment(driver):
    volume, clone, abandoned = Volume(driver).create(), Volume(driver), Volume(driver)
    # Each level takes its own requests, so the copy is still running when the test has seen its first file.
    data, deep, source = HOME / volume.id / "data", "d/" * 150, {2: {1: volume.id}}
    (data / deep).mkdir(parents=True)
    for name in ["first", f"{deep}last"]:
        (data / name).write_text("old")
    for new in [clone, abandoned]:
        with ThreadPoolExecutor() as pool:
            pool.submit(new.create, MIB, source)
            wait_until((HOME / new.id / "partial/first").exists)
            driver.stop("controller", signal.SIGKILL)
        driver.start("controller")
    copied = (HOME / clone.id / "partial/first").stat().st_ino
    with refused("NOT_FOUND", clone.id):
        clone.stage()
    assert listed(volume) == []
    (data / deep / "last").write_text("new")
    abandoned.call("DeleteVolume", {})
    pod = clone.create(MIB, source).stage().publish()
    assert (pod / "first").stat().st_ino == copied and (pod / deep / "last").read_text() == "old"
    assert os.listdir(HOME / clone.id) == ["data"] and has_no_snapshots()


def test_a_pod_does_not_see_snapshots_and_a_client_key_cannot_remove_them(driver):
    volume = Volume(driver).create().stage()
    pod, taken = volume.publish(), snapshot(volume, "guarded")
    assert not (pod / ".snapshots").exists()
    cluster = Path(os.environ["DFS_CLUSTER"]).parent
    dfs("cluster", "key", "csi-mount")
    remove = [PROGRAM, "snapshot", "remove", "csi-guarded", "--dir", f"/csi-volumes/{volume.id}"]
    environment = os.environ | {"DFS_CLUSTER": str(cluster / "csi-mount/cluster.toml")}
    assert "more rights" in subprocess.run(remove, env=environment, capture_output=True, text=True, check=False).stderr
    assert listed(volume) == [taken]
    call(driver, "DeleteSnapshot", {1: "guarded"})


def test_the_driver_uses_only_its_own_snapshots_and_volumes(driver):
    inner = f"/csi-volumes/{Volume(driver).create().id}/data"
    dfs("snapshot", "create", "csi-foreign", "--dir", inner)
    with refused("NOT_FOUND", "foreign"):
        Volume(driver).create(MIB, {1: {1: "foreign"}})
    with refused("INVALID_ARGUMENT", "static"):
        Volume(driver).create(MIB, {2: {1: inner}})
    with refused("INVALID_ARGUMENT", "static"):
        snapshot(Volume(driver, inner), "static")
    call(driver, "DeleteSnapshot", {1: "foreign"})
    assert call(driver, "ListSnapshots", {}) == {} and not has_no_snapshots()
    dfs("snapshot", "remove", "csi-foreign", "--dir", inner)
