from pathlib import Path

import pytest

from driver import Driver

pytest.register_assert_rewrite("calls")


@pytest.fixture(scope="session")
def running():
    with Driver(Path.cwd()) as driver:
        yield driver


@pytest.fixture
def driver(running):
    yield running
    running.unmount_all()
