import os
import sys

from bed import REPOSITORY, output, python


def test_the_last_commit_installs_from_a_git_url(fs, path, tmp_path):
    url = f"git+file://{REPOSITORY}#subdirectory=client/python"
    # The rest of the suite tests the optimised build.
    quick = os.environ | {"MATURIN_PEP517_ARGS": "--profile dev"}
    output(sys.executable, "-m", "pip", "install", "--no-deps", "--target", tmp_path, url, env=quick, timeout=1000)
    assert {"_native.abi3.so", "_native.pyi", "py.typed"} <= set(os.listdir(tmp_path / "dfs"))
    script = f"import dfs, fsspec; fsspec.filesystem('dfs').touch('{path}'); print(dfs.__file__)"
    assert python(script, cwd=tmp_path).startswith(str(tmp_path))
    assert fs.exists(path)
