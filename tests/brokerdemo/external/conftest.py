import pytest

pytest.register_assert_rewrite("tests.brokerdemo.external.drill")


@pytest.fixture
async def drill(nursery, monkeypatch):
    from tests.brokerdemo.external.drill import Drill

    return Drill(nursery, monkeypatch)
