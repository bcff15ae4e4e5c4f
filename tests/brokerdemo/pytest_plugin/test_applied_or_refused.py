"""An option of the plugin, an argument of the marker and its defaults are applied, or refused."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from brokerdemo.pytest_plugin import plugin
from brokerdemo.pytest_plugin.brokers_marker import shape_of
from tests.brokerdemo.scenario.pytest_in_project import run


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({"--brokers-kill": "true"}, "--brokers-kill requires --brokers-bootstrap"),
        ({"--scenario-stop": "true", "--brokers-bootstrap": "127.0.0.1:1"}, "requires --scenario-bootstrap"),
        ({"--brokers-client-config": "client.properties"}, "requires --brokers-bootstrap"),
        ({"--scenario-repeat": 0}, "at least 1"),
    ],
)
def test_an_option_that_cannot_be_applied_is_refused(options: dict[str, Any], says: str) -> None:
    with pytest.raises(pytest.UsageError, match=says):
        plugin.pytest_configure(SimpleNamespace(getoption=options.get, addinivalue_line=lambda *line: None))


def test_the_number_of_brokers_does_not_yield_to_their_ids() -> None:
    assert shape_of(pytest.mark.brokers(n=2).mark, {"broker_ids": "4-6"}) == {"n": 2}
    with pytest.raises(pytest.fail.Exception, match="broker_ids names 3 brokers"):
        shape_of(pytest.mark.brokers(n=2, broker_ids="4-6").mark, {})


SUITE = """
import pytest

@pytest.fixture(scope="session")
def brokers_arguments():
    return {"n": 1, "coordination": 3, "session_timeout": "8s"}

def test_zookeeper(zookeeper):
    assert len(zookeeper.hosts.split(",")) == 3

@pytest.mark.brokers(n=1)
def test_same_shape(session_brokers):
    assert len(session_brokers.view().brokers) == 1

@pytest.mark.brokers(tls=True)
def test_other_shape(session_brokers):
    pass
"""


@pytest.mark.long
def test_each_fixture_applies_the_marker_and_its_defaults_or_refuses_them(project: Path) -> None:
    (project / "test_shop.py").write_text(SUITE)
    _, out = run(project)
    assert ("2 passed, 1 error" in out, "cannot change the cluster of `session_brokers`" in out) == (True, True), out
