import errno
import pickle

import fsspec
import pytest

from bed import fails, python


def test_another_process_continues_a_pickled_file_whose_path_has_another_file(fs, path):
    fs.pipe(path, b"first")
    with fs.open(path) as file:
        file.read(2)
        fs.mv(path, f"{path}.old")
        fs.pipe(path, b"second")
        assert python(f"import pickle; print(pickle.loads({pickle.dumps(file)!r}).read())") == "b'rst'\n"
        assert file.read() == b"rst"
    with pytest.raises(ValueError, match="closed"):
        pickle.dumps(file)


def test_a_pickled_file_is_not_mistaken_for_another_with_its_number(fs, path):
    fs.pipe(path, b"data")
    with fs.open(path) as file, fails(errno.ESTALE):
        file.details["created"] -= 1
        pickle.loads(pickle.dumps(file))


def test_the_common_options_of_fsspec_are_accepted_and_others_are_refused(top):
    fs = fsspec.filesystem("dfs", asynchronous=True, use_listings_cache=True)
    assert pickle.loads(pickle.dumps(fs)).isdir(top)
    with pytest.raises(TypeError, match="no option 'clutser'"):
        fsspec.filesystem("dfs", clutser="other")
