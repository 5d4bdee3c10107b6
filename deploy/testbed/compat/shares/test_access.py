import json
import os
import re
import subprocess
from contextlib import nullcontext

import pytest

from clients import ClientError, Nfs, Smb, client_of
from machines import ADDRESS, DEADLINE_S, PROGRAM, TEAM, USERS, Share, dfs, wait_until

DENIED = "ACCESS|PERM"


def test_clients_have_the_permissions_of_their_users_and_root_has_none(share: Share) -> None:
    share.start()
    client_of(share).put("file", b"data")
    file = share.directory / "file"
    assert (file.stat().st_uid, file.stat().st_gid) == (USERS["member"], TEAM)
    file.chmod(0o664)
    assert client_of(share, "outsider").get("file") == b"data"
    if share.protocol == "nfs":
        file.chmod(0o4777)
        client_of(share).put("file", b"")
        assert file.stat().st_mode & 0o7777 == 0o777
    file.chmod(0o660)
    for user in ["outsider", "root"]:
        with pytest.raises(ClientError, match=DENIED):
            client_of(share, user).get("file")
        with pytest.raises(ClientError, match=DENIED):
            client_of(share, user).put("new", b"")


def test_access_control_lists_bind_clients(share: Share) -> None:
    lists = {"named": f"g::rw-,u:{USERS['member']}:---", "masked": "g::---,o::---,u:1:rw-"}
    for name, entries in lists.items():
        (share.directory / name).write_bytes(b"data")
        os.chown(share.directory / name, USERS["outsider"], TEAM)
        dfs("setfacl", "-m", entries, f"/{share.name}/{name}")
    share.start()
    for name in lists:
        with pytest.raises(ClientError, match=DENIED):
            client_of(share).get(name)
        with pytest.raises(ClientError, match=DENIED):
            client_of(share).put(name, b"changed")
        assert client_of(share, "outsider").get(name) == b"data"


@pytest.mark.parametrize("protocol", ["nfs"])
def test_a_user_links_only_files_that_it_owns_or_may_read_and_write(share: Share) -> None:
    member, outsider = USERS["member"], USERS["outsider"]
    files = {"own": 0o400, "private": 0o600, "readable": 0o644, "team": 0o660, "all": 0o666, "setuid": 0o4666}
    for name, mode in files.items():
        (share.directory / name).touch()
        os.chown(share.directory / name, member if name == "own" else outsider, TEAM)
        (share.directory / name).chmod(mode)
    share.start()
    for owner, mode, allowed in [
        (member, 0o755, {"own", "all"}),
        (0, 0o775, {"team", "all"}),
        (outsider, 0o1777, {"all"}),
        (outsider, 0o711, set()),
    ]:
        directory = share.directory / f"{mode:o}"
        directory.mkdir()
        os.chown(directory, owner, TEAM)
        directory.chmod(mode)
        for name in files:
            with nullcontext() if name in allowed else pytest.raises(ClientError, match=DENIED):
                Nfs(share).link(name, f"{directory.name}/{name}")
        assert set(os.listdir(directory)) == allowed


def test_a_read_only_share_on_one_address_shows_the_changes_of_other_mounts_at_once(share: Share) -> None:
    share.configure("--allow", "127.0.0.9/8,fd00::/64,fd01::/99,::1", "--listen", ADDRESS, "--read-only")
    share.start()
    assert not share.is_listening("127.0.0.2")
    client = client_of(share)
    for data in [b"first", b"the second", b"third"]:
        assert "report" not in client.listing()
        for content in [data, data * 2]:
            (share.directory / "report").write_bytes(content)
            assert "report" in client.listing() and client.get("report") == content
        (share.directory / "report").unlink()
    with pytest.raises(ClientError, match="ACCESS_DENIED|ROFS"):
        client.put("new", b"")


def test_other_networks_are_refused(share: Share) -> None:
    share.configure("--allow", "127.1.0.0/16")
    share.start()
    with pytest.raises(ClientError, match="negotiation failed|NOENT|ACCESS"):
        client_of(share).listing()


@pytest.mark.parametrize("protocol", ["smb"])
def test_scheduled_snapshots_are_previous_versions(share: Share) -> None:
    share.configure("--allow", ADDRESS, "--exclusive", "--case-sensitive")
    share.start()
    client = Smb(share)
    client.mkdir("docs")
    client.put("docs/plan", b"old")
    dfs("snapshot", "schedule", f"/{share.name}", "--weekly", "2")
    wait_until(lambda: json.loads(dfs("--json", "snapshot", "schedule", f"/{share.name}"))["last"])
    client.put("docs/plan", b"new")
    client.put("docs/PLAN", b"another file")
    listed = subprocess.run([*client.line, "-c", "allinfo docs/plan"], capture_output=True, text=True, check=False)
    version = min(re.findall(r"@GMT-[0-9.-]+", listed.stdout))
    assert (client.get(f"{version}/docs/plan"), client.get("docs/plan")) == (b"old", b"new")

    # Samba 4.17 looks for a file's folder in the present tree. The manual gives these two ways to a deleted one.
    client.command("deltree docs")
    snapshot = min(os.listdir(share.directory / ".snapshots"))
    assert snapshot in client.command("ls .snapshots/*")
    assert client.get(f".snapshots/{snapshot}/docs/plan") == b"old"
    client.mkdir("docs")
    assert client.get(f"{version}/docs/plan") == b"old"


@pytest.mark.parametrize("protocol", ["smb"])
def test_an_incomplete_snapshot_opens_as_a_previous_version(share: Share) -> None:
    share.start()
    client = Smb(share)
    client.put("plan", b"new")
    # Real folders stand in for the snapshots, because a race with a dead mount's lease decides how a schedule names one.
    names = ["auto-2020-01-01T00.00.00Z", "auto-2020-01-02T00.00.00Z-incomplete"]
    for name in [*names, "copy-of-auto-2020-01-03T00.00.00Z"]:
        (share.directory / ".snapshots" / name).mkdir(parents=True)
        (share.directory / ".snapshots" / name / "plan").write_text(name)
    listed = subprocess.run([*client.line, "-c", "allinfo plan"], capture_output=True, text=True, check=False)
    versions = sorted(set(re.findall(r"@GMT-[0-9.-]+", listed.stdout)))
    assert [client.get(f"{version}/plan").decode() for version in versions] == names


@pytest.mark.parametrize("protocol", ["nfs"])
def test_the_server_can_look_up_more_groups_than_a_request_has(share: Share) -> None:
    share.configure("--allow", ADDRESS, "--server-groups")
    share.start()
    Nfs(share, "colleague", group=USERS["colleague"]).put("file", b"data")
    for user in ["outsider", "root"]:
        with pytest.raises(ClientError, match=DENIED):
            Nfs(share, user).put("new", b"")


@pytest.mark.parametrize("protocol", ["nfs"])
def test_bad_names_directories_networks_and_keys_are_refused(share: Share) -> None:
    def refused(*arguments: str) -> str:
        return dfs("share", *arguments, code=2)

    path, allow = f"/{share.name}", f"--allow={ADDRESS}"
    for name in ["a\nb", 'a"b', "%U", "a]b", "a;b", "a b", "a\\", "{run}", "-a", "Global", "homes", "x" * 41]:
        (share.directory / name).mkdir()
        assert "--name" in refused("smb", f"{path}/{name}", allow)
        assert "--name" in refused("nfs", path, allow, f"--name={name}")
        assert "<NAME>" in refused("serve", "smb", "--", name)
    assert "%U" not in dfs("share", "smb", f"{path}/%U", allow, "--name=plain")
    (share.directory / "file").touch()
    assert "not a directory" in refused("smb", f"{path}/file", allow)
    assert "no such directory" in refused("smb", f"{path}/missing", allow)
    assert "root directory" in refused("smb", "/", allow)
    for flags in [[], ["--allow="], ["--allow=*"], ["--allow=0.0.0.0"], ["--allow=::/0"], ["--allow=fd00::/120"]]:
        assert "--allow" in refused("nfs", path, *flags)

    share.install_key("state", "--subtree", f"{path}/homes")
    assert "inside the shared directory" in refused("serve", "nfs", share.name)
    share.install_key("data")
    assert "not limited to a subtree" in refused("serve", "nfs", share.name)
    if os.path.exists("/proc/net/if_inet6"):
        share.configure(allow, "--listen", ADDRESS)
        command = ["unshare", "--net", PROGRAM, "share", "serve", "nfs", share.name]
        done = subprocess.run(command, capture_output=True, timeout=DEADLINE_S, check=False)
        assert b"no IPv6 address" in done.stderr
    share.configure(allow, "--name=other")
    assert "does not export" in refused("serve", "nfs", share.name)


@pytest.mark.parametrize("protocol", ["smb"])
def test_commands_warn_of_a_folder_that_hides_the_snapshots(share: Share) -> None:
    def warnings() -> list[bool]:
        commands = [["snapshot", "schedule", path, "--weekly=1"], ["share", "smb", path, f"--allow={ADDRESS}"]]
        runs = (subprocess.run([PROGRAM, *words], capture_output=True, text=True, check=True) for words in commands)
        return ["hides the snapshots" in done.stderr for done in runs]

    path = f"/{share.name}"
    (share.directory / ".snapshots").mkdir()
    assert warnings() == [True, True]
    (share.directory / ".snapshots").rename(share.directory / "renamed")
    wait_until(lambda: json.loads(dfs("--json", "snapshot", "schedule", path))["last"])
    assert warnings() == [False, False]
