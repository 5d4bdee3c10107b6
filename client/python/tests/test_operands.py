import errno
import os

import pytest

from bed import fails


def test_lists_that_would_lose_a_file_are_refused(fs, top, tmp_path):
    a, b = f"{top}/a/x", f"{top}/b/x"
    fs.pipe(files := {a: b"a", b: b"b"})
    for call in (fs.mv, fs.cp):
        with fails(errno.EINVAL, "would replace"):
            call([a, b], [b, a])
    for call, target in ((fs.cp, top), (fs.get, tmp_path)):
        with fails(errno.EINVAL, "same path"):
            call([a, b], f"{target}/")
        with pytest.raises(ValueError, match="differ in length"):
            call([a, b], [f"{target}/one"])
    assert fs.cat(top, recursive=True) == files


def test_an_existing_source_of_a_copy_is_not_a_pattern(fs, top, path, tmp_path):
    for name in ("d[1]", "d1"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "f").write_text(name)
    fs.put(f"{tmp_path}/d[1]", top, recursive=True)
    fs.cp(f"{top}/d[1]/f", path)
    fs.get(f"{top}/d[1]", tmp_path / "back", recursive=True)
    assert fs.cat(path) == (tmp_path / "back/f").read_bytes() == b"d[1]"


def test_a_missing_name_does_not_remove_another_file(fs, top):
    fs.pipe(f"{top}/a1", b"kept")
    with fails(errno.EINVAL, "ambiguous"):
        fs.rm(f"{top}/a[1]", recursive=True)
    mapper = fs.get_mapper(top)
    assert [mapper.pop(key, None) for key in ("a[1]", "*")] == [None, None]
    assert dict(mapper) == mapper.getitems(["a1", "a[1]", "*"], on_error="omit") == {"a1": b"kept"}


def test_a_move_of_a_directory_and_its_content_changes_nothing(fs, top):
    fs.pipe(files := {f"{top}/from/d/f": b"a", f"{top}/to/g": b"b"})
    with fails(errno.EINVAL, "contains this source"):
        fs.mv(f"{top}/from/**", f"{top}/to/")
    assert fs.cat(top, recursive=True) == files


def test_listings_leave_out_the_old_versions_of_a_bucket(fs, top, path):
    history = os.fsdecode(b".s3-versions\xff")
    fs.pipe({path: b"new", f"{top}/{history}/file 1": b"old"})
    assert fs.find(top) == fs.glob(f"{top}/*") == [path]


def test_clearing_a_mapper_keeps_its_directory_private(fs, path):
    fs.mkdir(path, mode=0o700)
    mapper = fs.get_mapper(path)
    mapper["a/b"] = b"x"
    mapper.clear()
    assert (fs.ls(path), fs.info(path)["mode"] & 0o777) == ([], 0o700)
