"""Takes the place of the fixtures where the plugin cannot work, so that only the tests that use them fail."""

from typing import Literal

import pytest

from brokerdemo.pytest_plugin.plugin import UNSUPPORTED


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "explore: not available here")


def _failing_fixture(scope: Literal["function", "session"]) -> object:
    @pytest.fixture(scope=scope)
    def fail() -> None:
        pytest.fail(UNSUPPORTED, pytrace=False)

    return fail


brokers = certify = zookeeper = _failing_fixture("function")
session_brokers = session_zookeeper = _failing_fixture("session")
