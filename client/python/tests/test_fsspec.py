"""The suite that fsspec provides for its implementations."""

import fsspec
import pytest
from fsspec.tests import abstract


class TestFsspec(
    abstract.AbstractFixtures,
    abstract.AbstractCopyTests,
    abstract.AbstractGetTests,
    abstract.AbstractPutTests,
    abstract.AbstractPipeTests,
    abstract.AbstractOpenTests,
):
    @pytest.fixture
    def fs(self):
        return fsspec.filesystem("dfs")

    @pytest.fixture
    def fs_path(self, top):
        return top
