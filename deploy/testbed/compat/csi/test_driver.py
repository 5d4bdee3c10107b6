"""Creates volumes, and uses their mounts as pods do."""

import errno
import json
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from calls import MANY_READERS, MIB, Volume, call, fails_with, refused
from driver import Driver, dfs, wait_until
from wire import decode


def test_pods_share_a_volume_and_every_call_can_be_repeated(driver):
    volume = Volume(driver, group="2000").create(replication="2").create(replication="2")
    with ThreadPoolExecutor() as pool:
        first, second = pool.map(lambda _: volume.stage().publish(), range(2))
    volume.publish(first)
    assert sorted(driver.mounts()) == sorted([volume.staging, first, second])
    (first / "file").write_text("shared")
    assert (second / "file").read_text() == "shared" and (second / "file").stat().st_gid == 2000
    for _ in range(2):
        volume.release(first, second)
    assert driver.mounts() == [] and not first.exists()
    path = f"/csi-volumes/{volume.id}/data/file"
    assert dfs("cat", path) == "shared" and json.loads(dfs("policy", "get", "--json", path))["replication"] == 2
    for _ in range(2):
        volume.call("DeleteVolume", {})
    assert volume.id not in dfs("ls", "/csi-volumes").split()


def test_a_full_volume_refuses_writes_until_it_is_expanded(driver):
    volume = Volume(driver).create(maxFiles="5").stage()
    pod = volume.publish()
    with open(pod / "file", "wb", buffering=0) as file:
        assert file.write(b"x" * MIB) == MIB
        os.fsync(file)
        with fails_with(errno.EDQUOT):
            file.write(b"x")
    assert volume.call("ControllerExpandVolume", {2: {1: 3 * MIB}}) == {1: [3 * MIB]}
    assert volume.call("ControllerExpandVolume", {2: {1: MIB}}) == {1: [3 * MIB]}
    usage = [{1: [2 * MIB], 2: [3 * MIB], 3: [MIB], 4: [1]}, {1: [4], 2: [7], 3: [3], 4: [2]}]
    wait_until(lambda: list(map(decode, volume.call("NodeGetVolumeStats", {2: pod})[1])) == usage)
    assert (pod / "more").write_bytes(b"x" * MIB) == MIB


def test_a_refused_creation_leaves_nothing_and_an_interrupted_one_is_completed(driver):
    volume = Volume(driver)
    with refused("INVALID_ARGUMENT", "replicas"):
        volume.create(replicas="2")
    with refused("INVALID_ARGUMENT", "6+3"):
        volume.create(ec="6+3")
    with refused("NOT_FOUND", "snapshot"):
        volume.call("CreateVolume", {3: volume.capability, 6: {1: {1: "snapshot"}}})
    with refused("UNIMPLEMENTED", "ListVolumes"):
        volume.call("ListVolumes", {})
    # This fails if the directory exists.
    dfs("mkdir", f"/csi-volumes/{volume.id}")
    with refused("NOT_FOUND", volume.id):
        volume.stage()
    volume.create()
    with refused("ALREADY_EXISTS", "parameters"):
        volume.create(replication="2")


def test_a_read_only_pod_sees_changes_and_makes_none(driver):
    volume = Volume(driver, options=["noexec"]).create().stage()
    reader, writer = volume.publish(read_only=True), volume.publish()
    (writer / "file").write_text("new")
    assert (reader / "file").read_text() == "new" and len(driver.mounts()) == 3
    flags = os.ST_RDONLY | os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC
    assert os.statvfs(reader).f_flag & flags == flags
    with refused("ALREADY_EXISTS", "writable"):
        volume.publish(writer, read_only=True)


def test_a_static_volume_is_never_changed_by_the_driver(driver):
    dfs("mkdir", "-p", "/csi static/kept")
    volume = Volume(driver, "/csi static", group="2000").stage()
    assert volume.publish().stat().st_gid == 0
    for method, fields in [("DeleteVolume", {}), ("ControllerExpandVolume", {2: {1: MIB}})]:
        with refused("INVALID_ARGUMENT", "static"):
            volume.call(method, fields)
    call(driver, "DeleteVolume", {1: "../csi static"})
    reader = Volume(driver, "/csi static/", mode=MANY_READERS).stage().publish()
    with fails_with(errno.EROFS):
        (reader / "kept").rmdir()
    assert os.listdir(reader) == ["kept"]


def test_a_pod_reaches_only_its_own_volume(driver):
    volume, other = Volume(driver).create().stage(), Volume(driver).create()
    pod = volume.publish()
    assert os.listdir(pod) == [] and (pod / "..").samefile(driver.dir)
    assert not (pod / ".trash").exists()
    with refused("INVALID_ARGUMENT", "subdir"):
        Volume(driver, other.id, options=["noatime,subdir=/"]).stage()
    other.staging = volume.staging
    with refused("ALREADY_EXISTS", "not this volume"):
        other.publish()
    with refused("FAILED_PRECONDITION", "not this volume"):
        other.release(pod)

    # A static volume inside the pod's volume, whose path the pod can change.
    inner = Volume(driver, f"/csi-volumes/{volume.id}/data/inner")
    (pod / "inner").symlink_to("/")
    with refused("FAILED_PRECONDITION", "symlink"):
        inner.stage()
    (pod / "inner").unlink()
    (pod / "inner").mkdir()
    inner.stage()
    (pod / "inner").rename(pod / "moved")
    (pod / "inner").mkdir()
    with refused("FAILED_PRECONDITION", "replaced"):
        inner.publish()


def test_a_pod_never_gets_a_mount_that_lacks_its_restrictions(driver):
    def with_options(*options):
        changed = Volume(driver, volume.id, options=options)
        changed.staging = volume.staging
        return changed

    volume = Volume(driver).create().stage()
    for request in (with_options("noexec").stage, with_options("root_squash").publish):
        with refused("ALREADY_EXISTS", "options"):
            request()
    volume.release(with_options("threads=3").publish())
    pod = with_options("root_squash").stage().publish()
    (pod / "file").touch()
    assert (pod / "file").stat().st_uid == 65534


def test_a_node_with_a_restricted_key_mounts_what_the_key_allows(driver):
    dfs("mkdir", "-p", "/csi-team/sets/first")
    dfs("cluster", "key", "--read-only", "--subtree", "/csi-team", "csi-team")
    (driver.dir / "k").mkdir()
    with Driver(driver.dir / "k", Path(os.environ["DFS_CLUSTER"]).with_name("csi-team")) as restricted:
        with refused("PERMISSION_DENIED", "read-only"):
            Volume(restricted, "/sets").stage()
        assert restricted.mounts() == []
        assert os.listdir(Volume(restricted, "/sets", mode=MANY_READERS).stage().publish()) == ["first"]


def test_the_error_of_a_mount_reaches_the_caller(driver):
    with refused("UNAVAILABLE", "soon"):
        Volume(driver, "/", options=["deadline=soon"]).stage()
    assert driver.mounts() == []


def test_a_volume_with_a_bad_mount_option_is_not_created(driver):
    for option in ["deadline=soon", "deadline", "hard=1", "threads=65", "anonuid=x", "readahead=1", "cache_dir=/a"]:
        with refused("INVALID_ARGUMENT", option.split("=")[0]):
            Volume(driver, options=[option]).create()


def test_a_restarted_plugin_takes_over_a_mount_with_an_open_file(driver):
    volume = Volume(driver).create().stage()
    pod = volume.publish()
    with open(pod / "file", "w+b", buffering=0) as file:
        file.write(b"before, ")
        driver.stop("node", signal.SIGKILL)
        file.write(b"during, ")
        driver.start("node")
        wait_until(lambda: "handed a mount over" in driver.log("node"))
        file.write(b"after")
        os.fsync(file)
    volume.release(pod)
    assert dfs("cat", f"/csi-volumes/{volume.id}/data/file") == "before, during, after"


def test_a_stopped_mounter_stores_changes_and_a_new_pod_gets_a_new_mount(driver):
    volume = Volume(driver).create().stage()
    old = volume.publish()
    (old / "file").write_text("unsynced")
    assert driver.stop("mounter", signal.SIGTERM) == 0
    with fails_with(errno.ENOTCONN):
        os.statvfs(old)
    with refused("UNAVAILABLE", "mounter is not running"):
        volume.publish()
    driver.start("mounter")
    new = volume.publish()
    assert (new / "file").read_text() == "unsynced"
    volume.release(old, new)
    assert driver.mounts() == []


def test_a_dead_mount_is_replaced_or_released(driver):
    def kill_mount():
        started = [line for line in driver.log("mounter").splitlines() if "starting a mount" in line][-1]
        pid = int(started.split("mount=")[1].split()[0])
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: f"a mount has ended mount={pid} " in driver.log("mounter"))

    volume = Volume(driver).create().stage()
    pod = volume.publish()
    kill_mount()
    with refused("UNAVAILABLE", "delete the pod"):
        volume.call("NodeGetVolumeStats", {2: pod})
    assert os.listdir(volume.publish(pod)) == []
    kill_mount()
    volume.release(pod)
    assert driver.mounts() == []
