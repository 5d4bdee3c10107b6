import errno
import os
import stat
import tempfile

import pytest
from fsspec.callbacks import Callback

from bed import MIB, command, fails, report


class Failing(Callback):
    def branched(self, *_, **__):
        return self

    def relative_update(self, inc=1):
        if inc > 1:
            raise KeyboardInterrupt


def mode(path):
    return stat.S_IMODE(os.stat(path).st_mode)


@pytest.mark.parametrize("old", [None, b"", b"old"])
def test_a_failed_get_leaves_the_target_as_it_was(fs, path, tmp_path, old):
    fs.pipe(path, bytes(9 * MIB))
    if old is not None:
        (tmp_path / "file").write_bytes(old)
    with pytest.raises(KeyboardInterrupt):
        fs.get(path, f"{tmp_path}/file", callback=Failing())
    assert [file.read_bytes() for file in tmp_path.iterdir()] == ([] if old is None else [old])


def test_get_keeps_the_permissions_and_links_of_a_local_file(fs, path, tmp_path):
    fs.pipe(path, b"new")
    plain, linked = tmp_path / "plain", tmp_path / "linked"
    for file in plain, linked:
        file.write_bytes(b"the old content")
        os.chown(file, 5, 6)
        file.chmod(0o640)
        os.setxattr(file, "user.origin", b"camera")
    (tmp_path / "hard").hardlink_to(linked)
    (tmp_path / "soft").symlink_to("plain")
    for name in "soft", "hard":
        fs.get(path, f"{tmp_path}/{name}")
    for file in plain, linked:
        found = file.read_bytes(), file.stat().st_uid, file.stat().st_gid, mode(file), os.getxattr(file, "user.origin")
        assert found == (b"new", 5, 6, 0o640, b"camera")
    with tempfile.NamedTemporaryFile() as held:
        fs.get(path, held.name)
        assert held.read() == b"new"


def test_the_copy_of_a_pattern_keeps_the_directories_above_its_matches_private(fs, top, tmp_path):
    fs.pipe({f"{top}/src/{name}/deep/x": b"x" for name in ("open", "private")})
    command("chmod", "700", f"{top}/src/private")
    fs.cp(f"{top}/src/*/deep/x", f"{top}/cp/")
    fs.get(f"{top}/src/*/deep/x", f"{tmp_path}/get/")
    fs.put(f"{tmp_path}/get/*/deep/x", f"{top}/put/")
    for copy in "cp", "put":
        assert [fs.info(f"{top}/{copy}/{name}")["mode"] for name in ("open", "private")] == [0o755, 0o700]
    assert [mode(tmp_path / "get" / name) for name in ("open", "private")] == [0o755, 0o700]
    fs.touch(f"{top}/src/private/y")
    fs.cp(f"{top}/src/private/*", f"{top}/contents/", recursive=True)
    assert fs.info(f"{top}/contents")["mode"] == 0o700


@pytest.mark.filterwarnings("ignore:dfs does not follow")
def test_a_link_inside_a_tree_is_copied_unless_it_leads_to_a_file(fs, top, tmp_path):
    fs.pipe(f"{top}/src/dir/file", b"x")
    for text, name in ("dir", "to-dir"), ("nowhere", "dangling"), ("dir/file", "to-file"):
        command("ln", "-s", text, f"{top}/src/{name}")
    for _ in range(2):
        fs.cp(f"{top}/src/", f"{top}/cp", recursive=True)
        fs.get(f"{top}/cp/", f"{tmp_path}/get", recursive=True)
        fs.put(f"{tmp_path}/get/", f"{top}/put", recursive=True)
    fs.get(f"{top}/put", f"{tmp_path}/last", recursive=True)
    links = {link.name: os.readlink(link) for link in (tmp_path / "last").iterdir() if link.is_symlink()}
    assert (links, (tmp_path / "last/to-file").read_bytes()) == ({"to-dir": "dir", "dangling": "nowhere"}, b"x")
    fs.cp(f"{top}/src/to-dir", f"{top}/operand", recursive=True)
    assert (fs.info(f"{top}/operand")["islink"], fs.cat(f"{top}/operand/file")) == (False, b"x")
    fs.rm(f"{top}/cp/to-dir")
    fs.pipe(f"{top}/cp/to-dir/planted", b"x")
    with fails(errno.ENOTDIR, "symbolic link"):
        fs.get(f"{top}/cp/", f"{tmp_path}/get", recursive=True)


def test_the_trash_keeps_what_a_write_a_copy_or_a_move_replaces(fs, top):
    command("trash", "keep", "1d")
    try:
        fs.pipe({f"{top}/{name}": name.encode() for name in ("source", "write", "copy", "move")})
        fs.pipe(f"{top}/write", b"new")
        fs.cp(f"{top}/source", f"{top}/copy")
        fs.mv(f"{top}/source", f"{top}/move")
        for name in "write", "copy", "move":
            report("trash", "restore", f"{top}/{name}", "--to", f"{top}/old-{name}")
            assert fs.cat(f"{top}/old-{name}") == name.encode()
    finally:
        command("trash", "keep", "0")
