import itertools
from collections.abc import Iterator

import pytest

from machines import Share

NUMBERS = itertools.count()


@pytest.fixture(params=["smb", "nfs"])
def protocol(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def share(protocol: str) -> Iterator[Share]:
    share = Share(protocol, f"team-{next(NUMBERS)}")
    yield share
    for machine in reversed(share.machines):
        machine.power_off()
