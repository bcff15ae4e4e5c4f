import pytest

from tests.brokerdemo.cluster.external.drill import Drill


@pytest.fixture
async def drill(nursery, monkeypatch):
    return Drill(nursery, monkeypatch)
