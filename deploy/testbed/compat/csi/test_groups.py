"""Pods with an fsGroup."""

import os
import subprocess

from calls import MANY_WRITERS, ONE_NODE, Volume, call


def succeeds(volume, user, group, script, mode=MANY_WRITERS):
    """Runs a script in a new pod."""
    again = Volume(volume.driver, volume.id, mode=mode, group=str(group))
    again.staging = volume.staging
    pod = again.stage().publish()
    # With `user=`, Python forks, and gRPC's fork handler can deadlock.
    as_user = ["setpriv", f"--reuid={user}", f"--regid={user}", f"--groups={group}"]
    done = subprocess.run([*as_user, "sh", "-ec", script], cwd=pod, check=False)
    return done.returncode == 0


def test_the_first_group_of_a_copy_gets_all_its_files(driver):
    volume = Volume(driver).create()
    assert succeeds(volume, 1000, 2000, "umask 077; mkdir db; echo row >db/table; chmod 6700 db/table; ln -s / db/link")
    volume.call("CreateSnapshot", {2: "grouped"})
    restored, same = (Volume(driver).create(source={1: {1: "grouped"}}) for _ in range(2))
    call(driver, "DeleteSnapshot", {1: "grouped"})
    for copy in [restored, Volume(driver).create(source={2: {1: volume.id}})]:
        assert succeeds(copy, 1001, 3000, "[ $(stat -c %a db/table) = 760 ]; echo more >>db/table; touch db/new")
        assert [entry.stat(follow_symlinks=False).st_gid for entry in os.scandir(copy.staging / "db")] == [3000] * 3
    assert succeeds(same, 1000, 2000, "[ $(stat -c %a db) = 2700 ]")
    for shared in [volume, restored, same]:
        assert not succeeds(shared, 1002, 4000, "cat db/table")


def test_a_volume_for_one_node_follows_a_changed_group(driver):
    volume = Volume(driver).create()
    for user, group in [(1000, 2000), (1001, 3000), (1002, 0)]:
        assert succeeds(volume, user, group, "umask 077; mkdir -p db; echo row >>db/table", ONE_NODE)


def test_the_next_pod_can_write_what_an_init_container_wrote_as_root(driver):
    for mode in [MANY_WRITERS, ONE_NODE]:
        volume = Volume(driver).create()
        assert succeeds(volume, 0, 2000, "umask 022; mkdir conf; echo a >conf/app; umask 077; echo b >key", mode)
        assert succeeds(volume, 1000, 2000, "echo c >>conf/app; touch conf/new; mkdir -m 750 db", mode)
        assert succeeds(volume, 1000, 2000, "[ $(stat -c %a key) = 600 ]; [ $(stat -c %a db) = 2750 ]", mode)
