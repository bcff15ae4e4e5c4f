"""End-to-end tests of the pytest plugin, each running pytest as a subprocess in a temporary project.

They also run the example test in testing.md and the example scenario in the tutorial.
"""

import re
from pathlib import Path

import pytest

from brokerdemo.cluster import state_dir
from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run

pytestmark = pytest.mark.processes

ROOT = Path(__file__).parents[3]

USER_TESTS = """
import pytest
import trio
from kazoo.client import KazooClient


def test_sync(brokers):
    topic = brokers.topic("orders", partitions=2, rf=2)
    assert topic.startswith("orders-")
    assert brokers.leader(topic, 0) is not None
    assert brokers.controller in (1, 2, 3)


@pytest.mark.parametrize("again", range(2))
def test_nothing_waits_for_the_kill(brokers, again):
    brokers.kill("controller")


def test_the_next_test_gets_a_healthy_cluster(brokers):
    assert brokers.view().not_steady() == []
    assert [t["name"] for t in brokers.view().status["topics"]] == ["t"]
    assert trio.run(brokers.aio.config.get) == {"min.insync.replicas": "2"}


def test_zookeeper(zookeeper):
    client = KazooClient(zookeeper.hosts)
    client.start()
    assert client.get_children("/") == []
    client.create("/mine")
    client.stop()
    client.close()


def test_zookeeper_again(zookeeper):
    test_zookeeper(zookeeper)  # another chroot: nothing is left of the other test's
"""

STORY = '''
from brokerdemo.scenario import Cluster, scenario


@scenario(brokers=1, topics={}, metrics={"mine_ms": "ms"}, thresholds={"mine_ms": "max<1"})
async def too_slow(cluster: Cluster) -> None:
    """Miss the threshold."""
    cluster.metric("mine_ms", 2)
'''


def example(page: str, begin: str) -> str:
    """Return the page's Python example that starts with `begin`, with its time limit raised for busy machines."""
    found = re.search(rf"```python\n({re.escape(begin)}.*?)```", (ROOT / page).read_text(), re.DOTALL)
    assert found is not None
    return re.sub(r"(< ?)1000\b", r"\g<1>20000", found[1])


def test_fixtures(project: Path) -> None:
    (project / "pyproject.toml").write_text("")
    marker = '\npytestmark = pytest.mark.brokers(n=3, topics={"t": (2, 2)}, settings={"min.insync.replicas": "2"})\n'
    (project / "test_mine.py").write_text(USER_TESTS + marker)
    manual = example("docs/testing.md", "from confluent_kafka import Consumer")
    (project / "test_manual.py").write_text(f"import pytest\n{manual}{marker}")
    code, out = run(project, *PLAIN, "--junitxml=j.xml")
    assert code == 0, out
    assert "7 passed" in out
    assert out.count("--brokers-like-kafka") == 1, "one line says what a pass with our timing is worth"
    assert state_dir.running() == []


MISTAKES = """
import pytest


@pytest.mark.brokers(n=1, topics={})
def test_several(brokers):
    brokers.kill("all")


@pytest.mark.brokers(n=1, topics={})
def test_unknown_target(brokers):
    brokers.kill("contoller")


@pytest.mark.brokers(nodes=3)
def test_unknown_argument(brokers):
    pass


@pytest.mark.brokers(3)
def test_positional(brokers):
    pass


@pytest.mark.brokers(n=1, settings={"min.insync": "2"})
def test_unknown_setting(brokers):
    pass


@pytest.mark.brokers(n=0)
def test_no_brokers(brokers):
    pass
"""


@pytest.mark.long
def test_usage_mistakes_are_reported_concisely(project: Path) -> None:
    (project / "pyproject.toml").write_text("")
    (project / "test_mistakes.py").write_text(MISTAKES)
    _code, out = run(project, *PLAIN, "test_mistakes.py")
    assert "2 failed, 4 errors" in out
    for told in (
        'kill_together("all")',
        "'contoller' is not a target; did you mean controller?",
        "has no argument 'nodes'; it has n, session_timeout",
        "takes named arguments: brokers(n=3)",
        "brokers(n=1, settings=...): min.insync=*** cannot be set\n  there is no such setting",
        "brokers(n=0): 0 brokers cannot be started",
    ):
        assert told in out
    assert "trio" not in out
    assert len(out.splitlines()) < 70


@pytest.mark.long
def test_scenarios_are_collected_and_judged(project: Path) -> None:
    tutorial = example("docs/tutorial.md", '"""A leader dies').replace("@scenario(", "@scenario(brokers=3, ")
    (project / "scenarios").mkdir()
    (project / "scenarios" / "kill_twice.py").write_text(tutorial)
    (project / "scenarios" / "too_slow.py").write_text(STORY)
    (project / "scenarios" / "unrelated.py").write_text("raise RuntimeError('nobody asked for this file')\n")
    (project / "scenarios" / "bad.py").write_text("from brokerdemo.scenario import nothing\n")
    code, out = run(project, "scenarios", "--junitxml=j.xml", "--continue-on-collection-errors")
    assert code == 1, out
    assert "1 failed, 1 passed, 1 error" in out
    assert "bad.py cannot be loaded" in out
    assert "FAIL  mine_ms           max<1" in out
    assert "Traceback" not in out
    assert '<property name="recovery_ms"' in (project / "j.xml").read_text()


def test_the_plugin_imports_nothing_heavy_unless_it_is_used(project: Path) -> None:
    """Every pytest run in the environment loads the plugin, so it must not import trio, kazoo or the harness."""
    (project / "test_plain.py").write_text(
        "import sys\n\n\ndef test_nothing():\n"
        "    heavy = {'trio', 'kazoo', 'structlog', 'typer', 'brokerdemo.testing.harness.control.cluster',\n"
        "             'brokerdemo.cluster.control_socket.client'}\n"
        "    assert heavy & set(sys.modules) == set()\n    assert 'brokerdemo.pytest_plugin.plugin' in sys.modules\n"
    )
    (project / "pyproject.toml").write_text("")  # pytest-trio itself imports an event loop
    code, out = run(project, *PLAIN)
    assert code == 0, out
