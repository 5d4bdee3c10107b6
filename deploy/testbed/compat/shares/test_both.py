"""SMB, NFS and a mount on the same files."""

import os

import pytest
from smbprotocol.exceptions import SMBResponseException

import nfs4
from clients import ClientError, Nfs, Smb
from desktop import Desktop, lock
from machines import Share, dfs

FILE_LOCK_CONFLICT = 0xC0000054


@pytest.fixture
def protocol() -> str:
    return "smb"


@pytest.fixture(autouse=True)
def servers(share: Share) -> None:
    share.start()
    share.over("nfs").start()


def test_colleagues_on_nfs_can_use_a_document_that_windows_has_saved(share: Share) -> None:
    Smb(share).put("report", b"first")
    desktop = Desktop(share)
    old, new = desktop.open("report"), desktop.create("report.tmp")
    new.write(b"second")
    desktop.copy_security(old, new)
    desktop.connection.disconnect()
    Smb(share).command("rename report.tmp report -f")
    assert "system.posix_acl_access" in os.listxattr(share.directory / "report")
    assert Nfs(share, "colleague").get("report") == b"second"
    Nfs(share, "colleague").put("report", b"third")
    assert Smb(share).get("report") == Nfs(share, "outsider").get("report") == b"third"
    with pytest.raises(ClientError, match="ACCESS"):
        Nfs(share, "outsider").put("report", b"")


def test_colleagues_on_nfs_can_work_in_a_folder_with_inherited_acls(share: Share) -> None:
    dfs("setfacl", "-m", "d:g:1:rwx", f"/{share.name}")
    Smb(share).mkdir("folder")
    Nfs(share, "colleague").put("folder/file", b"first")
    # libnfs creates every file with mode 600.
    Nfs(share, "colleague").chmod("folder/file", 0o664)
    Nfs(share).put("folder/file", b"second")
    assert Smb(share, "colleague").get("folder/file") == b"second"
    dfs("setfacl", "-m", "u:member:---", f"/{share.name}/folder/file")
    for client in [Smb(share), Nfs(share)]:
        with pytest.raises(ClientError, match="ACCESS"):
            client.get("folder/file")


def test_chmod_over_nfs_keeps_the_permissions_that_it_cannot_see(share: Share) -> None:
    for rights in ["---", "r--", "rw-"]:
        file = share.directory / f"script{rights}"
        Nfs(share).put(file.name, b"")
        file.chmod(0o664)
        dfs("setfacl", "-m", f"u:1:{rights}", f"/{share.name}/{file.name}")
        Nfs(share).chmod(file.name, nfs4.OpenFile(share.name, file.name).mode() | 0o100)
        assert file.stat().st_mode & 0o777 == 0o764
        Smb(share, "colleague").put(file.name, b"changed")
    Nfs(share).chmod("scriptr--", 0o600)
    assert (share.directory / "scriptr--").stat().st_mode & 0o777 == 0o600


def test_chmod_600_over_nfs_closes_a_file_that_already_shows_that_mode(share: Share) -> None:
    Nfs(share).put("letter", b"text")
    dfs("setfacl", "-m", "u:colleague:rw-", f"/{share.name}/letter")
    assert nfs4.OpenFile(share.name, "letter").mode() & 0o777 == 0o600
    assert Smb(share, "colleague").get("letter") == b"text"
    Nfs(share).chmod("letter", 0o600)
    with pytest.raises(ClientError, match="ACCESS"):
        Smb(share, "colleague").get("letter")


def test_a_lock_binds_the_other_protocol_at_once(share: Share) -> None:
    Smb(share).put("table", bytes(100))
    over_smb, over_nfs = Desktop(share).open("table"), nfs4.OpenFile(share.name, "table")
    for offset in range(10, 20):
        over_smb.read(0, 100)
        unlock = over_nfs.lock(offset, 1)
        over_smb.read(0, offset)
        with pytest.raises(SMBResponseException) as refused:
            over_smb.read(0, offset + 1)
        assert refused.value.status == FILE_LOCK_CONFLICT
        nfs4.compound(over_nfs.select, unlock)
    lock(over_smb, 0, 10)
    with pytest.raises(OSError, match=str(nfs4.DENIED)):
        over_nfs.lock(9, 1)


def test_both_see_new_names_although_the_directory_keeps_its_mtime(share: Share) -> None:
    """NFS-Ganesha's directory cache would hide these changes, which is why the configuration turns it off."""
    names = {f"file-{number}" for number in range(300)}
    for name in names:
        (share.directory / name).touch()
    for number in range(3):
        (share.directory / f"file-{number}").rename(share.directory / f"file-new-{number}")
        names ^= {f"file-{number}", f"file-new-{number}"}
        os.utime(share.directory, (1, 1))
        for client in [Smb(share), Nfs(share)]:
            assert sorted(word for word in client.listing().split() if word.startswith("file-")) == sorted(names)
