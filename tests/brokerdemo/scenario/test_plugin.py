"""The pytest plugin as its users meet it: a pytest of its own, in a directory of its own.

The test in the README and the scenario in the tutorial run here, too.
"""

import re
from pathlib import Path

from brokerdemo.cluster import state_dir
from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run

ROOT = Path(__file__).parents[3]

USER_TESTS = """
import pytest
from kazoo.client import KazooClient


def test_sync(brokers):
    topic = brokers.topic("orders", partitions=2, rf=2)
    assert topic.startswith("orders-")
    assert brokers.leader(topic, 0) is not None
    assert brokers.controller in (1, 2, 3)


@pytest.mark.parametrize("again", range(4))
def test_nothing_waits_for_the_kill(brokers, again):
    brokers.kill("controller")


def test_the_next_one_finds_it_whole(brokers):
    assert brokers.view().not_steady() == []
    assert [t["name"] for t in brokers.view().status["topics"]] == ["t"]
    with pytest.raises(AssertionError, match="waited 200ms for the moon"):
        brokers.until(lambda view: False, "the moon", within="200ms")


async def test_trio(brokers):
    await brokers.aio.refresh()
    async with brokers.aio.paused("controller") as fault:
        assert (await brokers.aio.recovered(fault, within="5s")).detected_by == "session_timeout"
    with pytest.raises(RuntimeError, match=r"await brokers.aio.kill"):
        brokers.kill(1)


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


@scenario(brokers=2, topics={"t": (2, 2)}, thresholds={"recovery_ms": "max<0.001"})
async def too_slow(cluster: Cluster) -> None:
    """One is killed."""
    await cluster.recovered(await cluster.kill(1))
'''


def example(page: str, begin: str) -> str:
    """The Python example that begins so; its limit in ms is raised for a busy machine."""
    found = re.search(rf"```python\n({re.escape(begin)}.*?)```", (ROOT / page).read_text(), re.DOTALL)
    assert found is not None
    return re.sub(r"(< ?)1000\b", r"\g<1>20000", found[1])


def test_fixtures(project: Path) -> None:
    marker = '\npytestmark = pytest.mark.brokers(n=3, session_timeout="400ms", topics={"t": (2, 2)})\n'
    (project / "test_mine.py").write_text(USER_TESTS + marker)
    readme = example("README.md", "from confluent_kafka import Consumer")
    (project / "test_readme.py").write_text(f"import pytest\n{readme}{marker}")
    code, out = run(project, "--junitxml=j.xml")
    assert code == 0, out
    assert "10 passed" in out
    assert state_dir.running() == []


REAL_SERVICE = """
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource

from brokerdemo.scenario import Brokers, Fault

pytestmark = pytest.mark.brokers(n=3, session_timeout="800ms", topics={}, settings={"min.insync.replicas": "2"})


def test_random_comes_first(brokers: Brokers) -> None:
    fault: Fault = brokers.kill("random")
    assert fault.target in (1, 2, 3)


def setting_of(brokers, topic, name):
    resource = ConfigResource(ConfigResource.Type.TOPIC, topic)
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap})
    return admin.describe_configs([resource])[resource].result(10)[name].value


def test_coordinators(brokers: Brokers) -> None:
    assert brokers.topic("orders", partitions=1, config={"max.message.bytes": "2000"}, exact=True) == "orders"
    assert setting_of(brokers, "orders", "max.message.bytes") == "2000"
    assert setting_of(brokers, "orders", "min.insync.replicas") == "2"
    with pytest.raises(Exception, match="there is no group or transactional id shop"):
        brokers.kill("coordinator:shop")
    consumer = Consumer({"bootstrap.servers": brokers.bootstrap, "group.id": "shop"})
    consumer.commit(offsets=[TopicPartition("orders", 0, 0)], asynchronous=False)
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "transactional.id": "payments"})
    producer.init_transactions(10)
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap})
    coordinator = admin.describe_consumer_groups(["shop"])["shop"].result(10).coordinator.id
    with brokers.paused("coordinator:shop") as fault:
        assert fault.target == coordinator
    brokers.steady()
    assert brokers.kill("coordinator:payments").target in (1, 2, 3)
    producer.begin_transaction()
    producer.produce("orders", b"paid")
    producer.commit_transaction(20)
    consumer.close()


@pytest.mark.parametrize("role", ["controller", "leader:orders/0"])
def test_the_successor_is_next(brokers: Brokers, role: str) -> None:
    brokers.topic("orders", partitions=1, exact=True)
    assert brokers.kill(role).target != brokers.kill(role).target


def test_the_settings_of_the_marker_stay(brokers: Brokers) -> None:
    brokers.topic("orders", partitions=1, exact=True)
    assert setting_of(brokers, "orders", "min.insync.replicas") == "2"
"""


def test_targets_and_topics_of_a_real_service(project: Path) -> None:
    (project / "pyproject.toml").write_text("")
    (project / "test_shop.py").write_text(REAL_SERVICE)
    code, out = run(project, *PLAIN, "-p", "no:randomly")
    assert code == 0, out


MISTAKES = """
import pytest


def test_several(brokers):
    brokers.kill("all")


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


def test_mistakes_are_told_in_a_few_lines(project: Path) -> None:
    (project / "pyproject.toml").write_text("")
    (project / "test_mistakes.py").write_text(MISTAKES)
    _code, out = run(project, *PLAIN, "test_mistakes.py")
    assert "2 failed, 4 errors" in out
    for told in (
        'kill_together("all")',
        "'contoller' is not a target; did you mean controller?",
        "has no argument 'nodes'; it has n, session_timeout",
        "takes named arguments: brokers(n=3)",
        "brokers(n=1, settings={'min.insync': '2'}): min.insync=2: ",
        "brokers(n=0): 0 brokers cannot be started",
    ):
        assert told in out
    assert "trio" not in out
    assert len(out.splitlines()) < 70


def test_scenarios_are_collected_and_judged(project: Path) -> None:
    (project / "scenarios").mkdir()
    (project / "scenarios" / "kill_twice.py").write_text(example("docs/tutorial.md", '"""A leader dies'))
    (project / "scenarios" / "too_slow.py").write_text(STORY)
    (project / "scenarios" / "unrelated.py").write_text("raise RuntimeError('nobody asked for this file')\n")
    code, out = run(project, "scenarios", "--junitxml=j.xml")
    assert code == 1, out
    assert "1 failed, 1 passed" in out
    assert "FAIL  recovery_ms       max<0.001" in out
    assert "Traceback" not in out
    assert '<property name="recovery_ms"' in (project / "j.xml").read_text()


def test_a_broken_scenario_file_is_a_collection_error(project: Path) -> None:
    (project / "pyproject.toml").write_text("")
    (project / "scenarios").mkdir()
    (project / "scenarios" / "bad.py").write_text("from brokerdemo.scenario import nothing\n")
    code, out = run(project, *PLAIN, "scenarios")
    assert code == 2
    assert "bad.py cannot be loaded" in out


def test_who_does_not_use_it_pays_nothing(project: Path) -> None:
    """Loaded into every pytest of the environment: no event loop, no client, no cluster code."""
    (project / "test_plain.py").write_text(
        "import sys\n\n\ndef test_nothing():\n"
        "    heavy = {'trio', 'kazoo', 'structlog', 'typer', 'brokerdemo.harness.cluster',\n"
        "             'brokerdemo.cluster.control_socket.client'}\n"
        "    assert heavy & set(sys.modules) == set()\n    assert 'brokerdemo.pytest_plugin.plugin' in sys.modules\n"
    )
    (project / "pyproject.toml").write_text("")  # pytest-trio itself imports an event loop
    code, out = run(project, *PLAIN)
    assert code == 0, out


WATCHED = """
import pytest
from confluent_kafka import Consumer, Producer

pytestmark = pytest.mark.brokers(
    n=3, session_timeout="800ms", topics={"orders": (1, 3), "invoices": (1, 3)}, settings={"min.insync.replicas": "2"}
)


def produce(brokers, topic, values, **settings):
    producer = Producer({**brokers.secure_settings, "linger.ms": 0, **settings})
    for value in values:
        producer.produce(topic, value)
    producer.flush(10)


def test_a_careful_producer(brokers):
    with brokers.watch() as seen:
        brokers.kill("leader:orders/0")
        produce(brokers, "orders", [b"%d" % number for number in range(20)])
        with pytest.raises(RuntimeError, match="known at the end of the block"):
            assert seen.lost == 0
    assert (seen.lost, seen.written, seen.stored_twice) == (0, 20, 0)
    assert seen.advice == []


def test_a_record_that_was_given_up(brokers):
    with brokers.watch() as seen:
        for _ in range(2):
            brokers.recovered(brokers.kill("follower:orders/0"))
        produce(brokers, "orders", [b"paid"], **{"delivery.timeout.ms": 1000})
    assert seen.lost == 1
    assert [one.setting for one in seen.advice] == ["delivery.timeout.ms"]
    assert "delivery.timeout.ms: 1 record" in repr(seen)


def test_a_program_that_commits_before_it_has_written_its_copy(brokers):
    produce(brokers, "orders", [b"1", b"2", b"3"])
    consumer = Consumer({
        "bootstrap.servers": brokers.bootstrap, "group.id": "shop", "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
    })
    with brokers.watch(expect={"invoices": "orders"}) as seen:
        consumer.subscribe(["orders"])
        assert len(consumer.consume(3, 20)) == 3
        consumer.commit(asynchronous=False)
        produce(brokers, "invoices", [b"invoice for 1", b"invoice for 3"])
    consumer.close()
    assert (seen.read, seen.lost) == (3, 3)
    assert ([record.value for record in seen.gone_records], seen.at_risk) == ([b"2"], 2)
    assert "2 records were committed before the copy in invoices was acknowledged" in repr(seen)


async def test_trio(brokers):
    async with brokers.aio.watch() as seen:
        await brokers.aio.restart(1)
    assert (seen.lost, seen.written, seen.verdict) == (None, 0, "not judged")
"""


def test_clients_are_judged_in_a_block(project: Path) -> None:
    (project / "test_watched.py").write_text(WATCHED)
    code, out = run(project, *[word for word in PLAIN if word != "no:trio"][1:], "-p", "no:randomly")
    assert code == 0, out
