"""Takes the place of the fixtures where the plugin cannot work, so that only the tests that use them fail."""

import pytest

from brokerdemo.pytest_plugin.plugin import UNSUPPORTED


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "explore: not available here")


@pytest.fixture(scope="session")
def session_brokers() -> None:
    pytest.fail(UNSUPPORTED, pytrace=False)


@pytest.fixture
def brokers() -> None:
    pytest.fail(UNSUPPORTED, pytrace=False)


@pytest.fixture
def certify() -> None:
    pytest.fail(UNSUPPORTED, pytrace=False)


@pytest.fixture
def zookeeper() -> None:
    pytest.fail(UNSUPPORTED, pytrace=False)


@pytest.fixture(scope="session")
def session_zookeeper() -> None:
    pytest.fail(UNSUPPORTED, pytrace=False)
