"""The shipped scenarios and the manual's examples run on Apache Kafka with its default settings, and leave no trace."""

import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AclBinding, AdminClient, ConfigResource, NewTopic

from bench import kafka_peer
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.external.commands import COMMANDS
from brokerdemo.common.internal_topics import DRILL_GROUP
from coordination.testing import apache
from tests.brokerdemo.cluster.external.drill_process import HOLDS_A_BROKER_DOWN, as_words, read_until

pytestmark = [pytest.mark.peers, pytest.mark.timeout(600)]

ROOT = Path(__file__).parents[2]
ONE_BROKER_DOWN = [
    "bounce_before_expiry",
    "kill_leader_under_load",
    "kill_master",
    "kill_worker",
    "pause_leader_under_load",
    "pause_master",
]
WITH_READERS = ["kill_consumer", "kill_group_coordinator", "restart_under_readers"]
TWO_BROKERS_DOWN = ["fast_double_failover", "kill_two_brokers"]

STOCK_CLIENT = """
import time
import pytest
from confluent_kafka import Producer

pytestmark = pytest.mark.brokers(topics={})

FAULTS = [("kill", "leader", 1), ("pause", "follower", 1), ("kill", "follower", 2)]

@pytest.mark.parametrize(("kind", "role", "min_isr"), FAULTS)
def test_writable_ms_is_the_wait_of_a_client(brokers, kind, role, min_isr):
    topic = brokers.topic("orders", partitions=1, rf=2, config={} if min_isr == 1 else {"min.insync.replicas": "2"})
    # With its defaults, the client would add a backoff of a second or more to the cluster's outage.
    quick = {"retry.backoff.max.ms": 100, "reconnect.backoff.max.ms": 100, "topic.metadata.refresh.interval.ms": 200}
    producer = Producer({**brokers.secure_settings, **quick, "log_level": 0})
    producer.produce(topic, b"before")
    assert producer.flush(60) == 0

    fault = getattr(brokers, kind)(f"{role}:{topic}/0")
    deliveries, observed_s = [], time.monotonic() - fault.raw["t_ns"] / 1e9
    producer.produce(topic, b"after", on_delivery=lambda error, message: deliveries.append((error, message.latency())))
    if min_isr == 2:
        assert brokers.recovered(fault).writable_ms is None
        brokers.restart(fault.target)
    assert producer.flush(90) == 0
    ((error, waited_s),) = deliveries
    writable_ms = brokers.writable(fault).writable_ms
    print(f"{kind} {role}: the client waited {waited_s * 1000:.0f} ms, writable_ms {writable_ms:.0f}")
    assert error is None
    assert waited_s > 3
    assert abs(writable_ms - (observed_s + waited_s) * 1000) < 1000
    brokers.heal()
    assert brokers.replicated(fault).replicated_ms >= writable_ms
"""

SETTINGS = """
from brokerdemo.scenario import scenario

@scenario(
    settings={"reassign.delay.ms": "60000", "log.retention.ms": "86400000", "a.plugin.setting": "1"}, accept="no-effect"
)
async def settings(cluster):
    await cluster.configure("topic:payments", {"retention.ms": "7200000", "segment.ms": "7200000"})
    await cluster.configure("broker:2", {"log.retention.ms": "172800000"})
    assert await cluster.config.in_force("topic:payments", "retention.ms") == "7200000"
    assert await cluster.config.get("topic:scratch") == {}, "inherited settings are not the topic's own"
"""

OWN_SETTINGS = """
from brokerdemo.scenario import scenario

@scenario(settings={"log.segment.bytes": "2000000", "min.insync.replicas": "3"})
async def own_settings(cluster):
    await cluster.create_topic("later")
    for topic, is_own in (("demo", True), ("later", True), ("payments", False)):
        assert (await cluster.config.in_force(f"topic:{topic}", "segment.bytes") == "2000000") == is_own
"""

MIN_ISR_WHILE_OFFLINE = """
from brokerdemo.scenario import scenario

@scenario(settings={"min.insync.replicas": "2"})
async def min_isr(cluster):
    await cluster.writable(await cluster.kill(2))
    await cluster.configure("cluster", {"min.insync.replicas": "1"})
"""


class Staging:
    """A Kafka cluster with somebody else's topics and group. Each run checks that it is left as it was.

    Every stop takes a partition of `scratch` offline, so a cluster with that topic is used as a dedicated one.
    """

    def __init__(self, kafka, options, *, has_scratch=True):
        self.kafka, self.options = kafka, options
        self.directory = kafka.directory
        self._is_dedicated = has_scratch
        self._client = {"bootstrap.servers": kafka.bootstrap, "log_level": 0}
        admin = AdminClient(self._client)
        payments = {"retention.ms": "3600000", "min.insync.replicas": "2"}
        topics = [NewTopic("payments", 3, 3, config=payments), *([NewTopic("scratch", 3, 1)] if has_scratch else [])]
        for created in admin.create_topics(topics).values():
            created.result()
        consumer = Consumer({**self._client, "group.id": "billing"})
        consumer.subscribe(["payments"])
        while not consumer.assignment():
            consumer.poll(0.1)
        consumer.commit(offsets=[TopicPartition("payments", 0, 0)], asynchronous=False)
        consumer.close()
        self._before = self._contents()

    def _contents(self):
        admin = AdminClient(self._client)
        topics = admin.list_topics(timeout=30).topics
        resources = [*(ConfigResource("topic", name) for name in topics), ConfigResource("broker", "2")]
        return {
            "partitions": {(t, n): (p.leader, {*p.isrs}) for t in topics for n, p in topics[t].partitions.items()},
            "groups": {group.group_id for group in admin.list_consumer_groups().result().valid},
            "settings": {
                (resource.name, name): (entry.value, entry.source)
                for resource, entries in admin.describe_configs(resources).items()
                for name, entry in entries.result().items()
            },
        }

    def _python(self, *words):
        command, env = [sys.executable, "-m", *words], os.environ | {"BROKERDEMO_HOME": str(self.directory / "home")}
        done = subprocess.run(command, env=env, cwd=self.directory, stdout=subprocess.PIPE, text=True)
        self.check_unchanged()
        return done

    def check_unchanged(self):
        # The run ends with an election, after which a new coordinator must load its groups before it lists them.
        deadline, contents = time.monotonic() + 10, self._contents()
        while contents != self._before and time.monotonic() < deadline:
            contents = self._contents()
        assert contents == self._before

    def scenario(self, name, source="", **options):
        if source:
            (self.directory / name).write_text(source)
        flags = [f"--{option}={value}" for option, value in (self.options | options).items()]
        flags += ["--dedicated"] * self._is_dedicated
        return json.loads(self._python("brokerdemo", "scenario", "run", name, "--repeat=1", "--json", *flags).stdout)

    @contextmanager
    def traffic(self):
        """Write to `payments` with acks=all during the block. Yield a list that gets each write's error and latency."""
        producer, deliveries, is_over = Producer({**self._client, "enable.idempotence": True}), [], threading.Event()

        def write():
            while not is_over.wait(0.05):
                producer.produce(
                    "payments", b"x", on_delivery=lambda error, sent: deliveries.append((error, sent.latency()))
                )
                producer.poll(0)

        (writer := threading.Thread(target=write)).start()
        try:
            yield deliveries
        finally:
            is_over.set()
            writer.join()
            assert producer.flush(60) == 0

    def command(self, *words, broker):
        """Run a command with one broker's address, and return its JSON output."""
        address = self.options["bootstrap"].split(",")[broker - 1]
        command = [sys.executable, "-m", "brokerdemo", *words, "--json", "--bootstrap", address]
        return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)

    def passes(self, name, source=""):
        result = self.scenario(name, source)
        assert result["status"] == "passed", result["trouble"]
        return result

    def refuses(self, name):
        result = self.scenario(name, **dict.fromkeys(COMMANDS, "touch fault # {broker}"))
        return result["exit_code"] == 11 and not (self.directory / "fault").exists()

    def pytest(self, source):
        (self.directory / "test_it.py").write_text(source)
        flags = [f"--brokers-{option}={value}" for option, value in self.options.items()]
        flags += ["--brokers-dedicated"] * self._is_dedicated
        done = self._python("pytest", "-s", "-rs", "test_it.py", *flags)
        print(done.stdout)
        assert done.returncode == 0
        assert "skipped" not in done.stdout.splitlines()[-1]


@contextmanager
def staging_on(cluster, *, sasl=False, has_scratch=True):
    if reason := apache.why_unavailable():
        pytest.skip(reason)
    with cluster as kafka, kafka.shell_commands() as commands:
        options = {"bootstrap": kafka.bootstrap, **commands}
        if sasl:
            (kafka.directory / "client.properties").write_text(kafka_peer.SASL_CLIENT)
            options |= {"bootstrap": kafka.sasl_bootstrap, "client-config": "client.properties"}
        yield Staging(kafka, options, has_scratch=has_scratch)


def example(page, name):
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    return next(block for block in blocks if f"def {name}" in block)


def admin_commands_work_at_each_broker(staging):
    for broker in (1, 2, 3):
        run = partial(staging.command, broker=broker)
        assert len(run("topics", "create", "admin", "-p", "1")["partitions"]) == 1
        run("topics", "alter", "admin", "-p", "2")
        assert len(run("topics", "describe", "admin")["partitions"]) == 2
        assert len(run("config", "set", "topic:admin", "retention.ms=3600000")["applied"]) == 3
        assert run("config", "get", "topic:admin")["config"] == {"retention.ms": "3600000"}
        run("elect", "admin")
        run("reassign", "status")
        run("groups", "describe", "billing")
        run("topics", "delete", "admin", "-y")
        assert [topic["name"] for topic in run("topics", "list")["topics"]] == ["payments", "scratch"]


@pytest.fixture(scope="class")
def combined():
    with staging_on(kafka_peer.with_kraft()) as staging:
        yield staging


@pytest.fixture(scope="class")
def separate():
    with staging_on(kafka_peer.with_kraft(separate_controller=True), sasl=True) as staging:
        yield staging


class TestBrokersThatAreControllers:
    @pytest.mark.parametrize("name", ONE_BROKER_DOWN)
    def test_shipped_scenario(self, combined, name):
        result = combined.passes(name)
        assert any(row["metric"].endswith("_ms") and row["value"] > 1000 for row in result["thresholds"])
        assert any("offline: scratch" in warning for warning in result["warnings"])

    @pytest.mark.parametrize("name", WITH_READERS)
    def test_shipped_scenario_with_readers(self, combined, name):
        assert combined.passes(name)["metrics"]["caught_up_ms"]["n"] >= 1

    @pytest.mark.parametrize("returns_early", [False, True])
    def test_rolling_restart(self, combined, returns_early):
        restart = combined.options["restart"]
        commands = {"stop": "", "restart": f"(sleep 6; {restart}) &"} if returns_early else {}
        with combined.traffic() as deliveries:
            result = combined.scenario("rolling_restart", **commands)
        assert result["status"] == "passed", result["trouble"]
        assert result["metrics"]["writable_ms"]["n"] == 3
        assert result["metrics"]["rejoin_ms"]["min"] > (6000 if returns_early else 0)
        assert {error for error, _ in deliveries} == {None}
        assert max(latency_s for _, latency_s in deliveries) < 15, "with two brokers down, writes would wait longer"

    def test_rolling_restart_of_the_wrong_broker(self, combined):
        restart = combined.options["restart"].replace("{broker}", "3 # {broker}")
        with combined.traffic() as deliveries:
            result = combined.scenario("rolling_restart", stop="", restart=restart)
        assert result["trouble"]["message"].startswith(
            "the restart command was run for broker 1, and broker 3 has stopped meanwhile"
        )
        assert result["not_restored"] is None
        assert {error for error, _ in deliveries} == {None}
        # The stop of broker 1 counts as pending, so the drills of later tests would warn of it.
        (journal,) = (combined.directory / "home/drills").glob("*.json")
        journal.unlink()

    def test_admin_commands(self, combined):
        admin_commands_work_at_each_broker(combined)

    def test_the_other_scenarios_are_refused(self, combined):
        allowed = {*ONE_BROKER_DOWN, *WITH_READERS, "rolling_restart", "soak", "outages"}
        others = {path.stem for path in (ROOT / "scenarios").glob("*.py")} - allowed
        assert [name for name in sorted(others) if not combined.refuses(name)] == []

    def test_settings_are_restored(self, combined):
        (warning,) = combined.passes("settings.py", SETTINGS)["warnings"]
        assert "no such setting: reassign.delay.ms" in warning

    def test_an_offline_partition_keeps_its_eligible_leader(self, combined):
        result = combined.scenario("min_isr.py", MIN_ISR_WHILE_OFFLINE)
        assert "scratch would need an unclean election" in result["trouble"]["message"]

    def test_example_of_the_manual(self, combined):
        combined.pytest(example("docs/testing.md", "test_orders"))

    def test_tutorial(self, combined):
        result = combined.scenario("twice.py", example("docs/tutorial.md", "kill_twice"))
        (failed,) = (row for row in result["thresholds"] if not row["passed"])
        assert (result["exit_code"], failed["metric"], failed["n"]) == (10, "writable_ms", 2)
        assert failed["value"] > 5000


class TestSeparateControllerAndSasl:
    def test_stock_client(self, separate):
        separate.pytest(STOCK_CLIENT)

    @pytest.mark.parametrize("name", TWO_BROKERS_DOWN)
    def test_shipped_scenario(self, separate, name):
        separate.passes(name)

    def test_manual(self, separate):
        result = separate.passes("manual.py", example("docs/external.md", "bounce_leader"))
        assert result["metrics"]["replicated_ms"]["max"] > result["metrics"]["writable_ms"]["max"] > 5000

    @pytest.mark.parametrize("name", ["kill_master", "pause_master", "kill_master_and_worker"])
    def test_faults_of_the_controller_are_refused(self, separate, name):
        assert separate.refuses(name)


@pytest.fixture(scope="class")
def shared():
    with staging_on(kafka_peer.with_kraft(has_acls=True), has_scratch=False) as staging:
        yield staging


class TestTheManualsRollingRestartOnASharedCluster:
    def drill(self, shared, *flags, on_line=lambda line: None):
        """Run it with a stop that returns early, beside another client, which must lose nothing."""
        stop, start = (shared.options["stop"].replace(" stop ", f" {action} ") for action in ("term", "start"))
        command = [sys.executable, "-m", "brokerdemo", "scenario", "run", "rolling_restart", "--json"]
        command += ["--bootstrap", shared.kafka.bootstrap, "--stop", stop, "--restart", start, *flags]
        env, output = os.environ | {"BROKERDEMO_HOME": str(shared.directory / "home")}, shared.directory / "out.json"
        with (
            shared.traffic() as deliveries,
            output.open("w") as file,
            subprocess.Popen(command, env=env, stdout=file, stderr=subprocess.PIPE, text=True) as process,
        ):
            for line in process.stderr:
                print(line, end="")
                on_line(line)
        assert {error for error, _ in deliveries} == {None}
        return json.loads(output.read_text()), max(latency_s for _, latency_s in deliveries)

    def test_a_stop_that_returns_early(self, shared):
        result, waited_s = self.drill(shared)
        assert result["status"] == "passed", result["trouble"]
        assert waited_s < 15
        drill = result["runs"][0]["drill"]
        assert [(stop["broker"], stop["outages"]) for stop in drill["stops"]] == [(1, []), (2, []), (3, [])]
        assert drill["after"]["caught_up_voters"] == [1, 2, 3]
        shared.check_unchanged()

    def test_settings_reach_only_the_scenarios_topics(self, shared):
        shared.passes("own_settings.py", OWN_SETTINGS)

    def test_example_of_the_manual(self, shared):
        shared.pytest(example("docs/testing.md", "test_orders"))

    def test_a_drill_from_another_machine_waits_and_the_next_one_names_what_a_killed_one_has_left(self, shared):
        (shared.directory / "drill.py").write_text(HOLDS_A_BROKER_DOWN.replace("(2)", f'("coordinator:{DRILL_GROUP}")'))
        command = [sys.executable, "-m", "brokerdemo", "scenario", "run", "drill.py", *as_words(shared.options)]
        env = os.environ | {"BROKERDEMO_HOME": str(shared.directory / "home"), "BROKERDEMO_SHOW_SECRETS": "1"}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        with subprocess.Popen(command, env=env, cwd=shared.directory, **pipes) as first:
            lines = read_until(first, "supervisor")
            (undo,) = (line.partition(" back with: ")[2] for line in lines if line.startswith("if this run is killed"))
            for file in state_dir.layout().socket_path.parent.glob("drill-*.lock"):
                if file.read_text().startswith(f"{first.pid} "):
                    file.unlink()  # another machine would not see it
            with subprocess.Popen(command, env=env, cwd=shared.directory, **pipes) as second:
                assert f"external-{first.pid}-1" in read_until(second, "waiting for the drill of")[-1]
                os.kill(int(lines[-1].split()[1]), signal.SIGKILL)
                first.kill()
                output, _ = second.communicate()
        assert (second.returncode, f"is down; try: {undo}" in output) == (11, True), output
        assert "the topic mine is left behind" in output
        subprocess.run(undo, shell=True, check=True)
        shared.command("topics", "delete", "mine", "-y", broker=1 + undo.endswith("1"))
        admin = AdminClient({"bootstrap.servers": shared.kafka.bootstrap, "log_level": 0})
        while any(len(p.isrs) < 3 for t in admin.list_topics().topics.values() for p in t.partitions.values()):
            time.sleep(0.2)
        shared.command("elect", broker=1)
        shared.check_unchanged()

    def test_a_user_with_few_acls_and_then_with_those_of_the_manual(self, shared):
        admin = AdminClient({"bootstrap.servers": shared.kafka.bootstrap, "log_level": 0})

        def allow(kind, name, *operations):
            acls = [
                AclBinding(kind, name, "LITERAL", "User:tester", "*", operation, "ALLOW") for operation in operations
            ]
            for created in admin.create_acls(acls).values():
                created.result()

        (shared.directory / "client.properties").write_text(kafka_peer.SASL_CLIENT)
        login = ["--bootstrap", shared.kafka.sasl_bootstrap, "--client-config", shared.directory / "client.properties"]
        assert "cannot be created: __prober, demo" in self.drill(shared, *login, "--dry-run")[0]["refused"]
        for topic in ("demo", "__prober"):
            allow("TOPIC", topic, "CREATE", "DELETE", "READ", "WRITE", "DESCRIBE_CONFIGS")
        assert "topics that ACLs hide" in self.drill(shared, *login)[0]["trouble"]["message"]
        result, waited_s = self.drill(shared, *login, "--dedicated")
        assert result["status"] == "passed", result["trouble"]
        assert waited_s < 15
        assert any("quorum cannot be checked" in warning for warning in result["warnings"])
        assert any("topics that the client cannot see" in warning for warning in result["warnings"])
        shared.command("elect", broker=1)  # the run could not see these leaders

        allow("TOPIC", "*", "DESCRIBE", "DESCRIBE_CONFIGS")
        allow("BROKER", "kafka-cluster", "DESCRIBE", "DESCRIBE_CONFIGS", "ALTER")
        assert self.drill(shared, *login, "--dry-run")[0]["lock"].endswith(f"lacks Read on the group {DRILL_GROUP}")
        result, _ = self.drill(shared, *login)
        assert (result["status"], result["runs"][0]["drill"]["unseen"]) == ("passed", []), result["trouble"]
        assert result["runs"][0]["drill"]["lock"].endswith(f"lacks Read on the group {DRILL_GROUP}")
        assert result["runs"][0]["drill"]["kafka_version"].startswith("4.")
        shared.check_unchanged()

    def test_a_broker_that_is_stopped_by_hand(self, shared):
        by_hand = shared.kafka.nodes[3]

        def colleague(line):
            if line.startswith("running the restart command for broker 1") and by_hand.is_running:
                by_hand.signal(signal.SIGTERM)

        result, _ = self.drill(shared, on_line=colleague)
        assert result["exit_code"] == 11
        drill = result["runs"][0]["drill"]
        assert ([stop["broker"] for stop in drill["stops"]], drill["after"]["down"]) == ([1], [3])
        assert drill["after"]["undone"] == ["deleted the topic __prober", "deleted the topic demo"]
        assert not by_hand.is_running


def test_zookeeper_mode():
    with staging_on(kafka_peer.with_zookeeper()) as staging:
        admin_commands_work_at_each_broker(staging)
        staging.passes("kill_master_and_worker")


CERTIFIED = """
import pytest

def test_healthy(certify):
    assert len(certify(SHOP, reads="orders", writes="invoices").faults) == 4

def test_impatient(certify):
    with pytest.raises(pytest.fail.Exception, match="it lost records in output_outage"):
        certify(SHOP + " drops", reads="orders", writes="invoices", faults="output_outage", within="20s")
"""


def test_the_one_line_judges_a_service_behind_sasl():
    shop = f"{sys.executable} {ROOT / 'tests/brokerdemo/testing/certify/shop.py'} {{bootstrap}}"
    with staging_on(kafka_peer.with_kraft(), sasl=True) as staging:
        staging.pytest(f"SHOP = {shop!r}{CERTIFIED}")
