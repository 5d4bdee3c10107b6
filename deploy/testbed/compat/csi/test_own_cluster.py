"""The trash, outages, the cache and the metrics. These tests change and pause their cluster, so they start their own."""

import os
import re
import shutil
import signal
import subprocess
import urllib.request
from pathlib import Path

import pytest

from calls import MIB, Volume, call, refused
from driver import DEADLINE_S, Driver, dfs, suspend, wait_until

CLAIM = {"csi.storage.k8s.io/pvc/namespace": "team", "csi.storage.k8s.io/pvc/name": "data"}


@pytest.fixture(scope="module")
def running():
    (directory := Path.cwd() / "own").mkdir()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DFS_CLUSTER", str(directory / "cluster/cluster.toml"))
        try:
            dfs("up", "--namenodes=1", "--datanodes=3")
            dfs("trash", "keep", "1d")
            flags = ["--http=127.0.0.1:0", f"--cache-dir={directory}/cache", "--cache-size=64MiB"]
            with Driver(directory, mounter_flags=flags) as driver:
                yield driver
        finally:
            dfs("down")


def trash():
    bins = dfs("ls", "/.trash").split()
    return [name.split(".")[-1] for owner in bins for name in dfs("ls", f"/.trash/{owner}").split()]


def write_and_remove(volume, name):
    pod = volume.stage().publish()
    script = f"mkdir -p a/b c; echo x | tee c/{name} a/b/{'n' * 255} >a/f; ln a/f a/b/link; rm -r a c/*"
    subprocess.run(["setpriv", "--reuid=1000", "sh", "-ec", script], cwd=pod, check=True)
    shutil.rmtree(pod / "c")
    volume.release(pod)


def metrics(driver):
    address = re.search(r"serving HTTP.* addr=(\S+)", driver.log("mounter"))[1]
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    return opener.open(f"http://{address}/metrics", timeout=DEADLINE_S).read().decode()


def test_deleting_a_volume_deletes_only_its_part_of_the_trash(driver):
    other, volume = Volume(driver).create(), Volume(driver).create()
    write_and_remove(other, "kept")
    before = trash()
    write_and_remove(volume, "secret")
    assert {"kept", "secret"} < set(trash())
    volume.call("DeleteVolume", {})
    assert trash() == before


def test_only_root_can_enter_the_trash_directory_with_the_files_of_a_pod(driver):
    write_and_remove(Volume(driver).create(), "dynamic")
    assert "dynamic" in dfs("ls", "/.trash/restricted")
    assert "1000" not in dfs("ls", "/.trash").split()


def test_the_trash_keeps_at_most_the_size_of_a_claim(driver):
    volume = Volume(driver).create(4 * MIB).stage()
    pod = volume.publish()
    for _ in range(4):
        subprocess.run(["sh", "-ec", "mkdir d; head -c 3M /dev/urandom >d/large; rm -r d"], cwd=pod, check=True)
    volume.release(pod)
    wait_until(lambda: trash().count("large") == 1)
    volume.call("DeleteVolume", {})
    assert "large" not in trash()


def test_a_class_can_turn_the_trash_off(driver):
    before, volume = trash(), Volume(driver).create(trash="false")
    write_and_remove(volume, "secret")
    assert trash() == before
    with refused("ALREADY_EXISTS", "parameters"):
        volume.create(trash="true")
    with refused("INVALID_ARGUMENT", "true or false"):
        Volume(driver).create(trash="1d")


def test_volumes_use_the_cache_and_have_their_own_metrics(driver):
    dfs("mkdir", '/a "b"')
    Volume(driver, '/a "b"').stage()
    volume, content = Volume(driver).create(2 * MIB, **CLAIM), os.urandom(MIB)
    (volume.stage().staging / "file").write_bytes(content)
    for _ in range(2):
        volume.release()
        assert (volume.stage().staging / "file").read_bytes() == content
        wait_until(lambda: list(driver.dir.glob("cache/*/?/*")))
    page = metrics(driver)
    assert re.search(f'cache_hits_total{{volume="{volume.id}",claim="team/data",cache="disk"}} [1-9]', page), page
    assert r'dfs_csi_mount_up{volume="/a \"b\"",claim=""} 1' in page
    assert page.count("# TYPE dfs_ready ") == 1 and re.search("dfs_ready{.*\ndfs_ready{", page)
    volume.release()
    wait_until(lambda: f'"{volume.id}"' not in metrics(driver))


def test_during_an_outage_only_pending_writes_prevent_unstaging(driver):
    synced, pending = (Volume(driver, options=["deadline=2s"]).create().stage() for _ in range(2))
    pod = synced.publish()
    (pod / "file").write_text("synced")
    subprocess.run(["sync", pod], check=True)
    namenode = int((driver.dir / "cluster/nn1.pid").read_text().split()[0])
    with open(pending.staging / "file", "wb", buffering=0) as file:
        file.write(b"first")
        suspend(namenode)
        try:
            file.write(b", second")
            with refused("UNAVAILABLE", "pending writes"):
                pending.release()
            wait_until(lambda: not os.access(pod, os.R_OK))
            synced.release(pod)
        finally:
            os.kill(namenode, signal.SIGCONT)
        assert driver.mounts() == [pending.staging]
    assert dfs("cat", f"/csi-volumes/{synced.id}/data/file") == "synced"


def test_a_volume_in_another_metadata_group_is_a_junction_that_stays_for_its_snapshots(driver):
    def junctions():
        return re.findall(r" ok +/csi-volumes/(\S+)", dfs("junction", "list"))

    with refused("INVALID_ARGUMENT", "no metadata group 1"):
        Volume(driver).create(metadataGroup="1")
    dfs("group", "add")
    volume = Volume(driver).create(metadataGroup="1").create(metadataGroup="1").stage()
    pod = volume.publish()
    (pod / "file").write_text("saved")
    volume.call("CreateSnapshot", {2: "far"})
    volume.release(pod)
    volume.call("DeleteVolume", {})
    assert junctions() == [volume.id]

    source = {1: {1: "far"}}
    with refused("INVALID_ARGUMENT", "metadataGroup 1"):
        Volume(driver).create(MIB, source)
    copy = Volume(driver).create(MIB, source, metadataGroup="1")
    assert dfs("cat", f"/csi-volumes/{copy.id}/data/file") == "saved"
    call(driver, "DeleteSnapshot", {1: "far"})
    copy.call("DeleteVolume", {})
    assert junctions() == []
