"""Every public member of the fixtures works in a plain test, before and after a service has ended."""

import inspect
import os
import shutil
import signal
import sys
import time
from unittest.mock import Mock

import pytest
from confluent_kafka import Consumer, Producer

from brokerdemo.broker.settings.definitions import STANDARD_AUTHORIZER
from brokerdemo.testing.harness.fixtures.synchronous_cluster import Brokers
from brokerdemo.testing.harness.programs.service import Service

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s", topics={}, settings={"min.insync.replicas": "2"})

WAITS = """
import os, signal
signal.signal(signal.SIGUSR1, lambda *_: os._exit(3))
print("ready", flush=True)
signal.pause()
"""


def read_properties(fixture):
    """Return the value of each public attribute or property."""
    members = {name: getattr(fixture, name) for name in dir(fixture) if not name.startswith("_")}
    return {name: value for name, value in members.items() if not inspect.ismethod(value)}


@pytest.mark.parametrize("next_call", ["exit_code", "start", "stop", "kill"])
@pytest.mark.parametrize("ended_by", ["crash", pytest.param("kill_client", marks=pytest.mark.long)])
def test_a_service_that_has_ended_by_itself(brokers, tmp_path, ended_by, next_call):
    (tmp_path / "shop.py").write_text(WAITS)
    service = brokers.service([sys.executable, tmp_path / "shop.py"])
    brokers.until(lambda: service.output, within="60s")
    running = read_properties(service)
    assert running == {"command": service.command, "pid": service.pid, "exit_code": None, "output": "ready\n"}
    if ended_by == "crash":
        os.kill(service.pid, signal.SIGUSR1)
    else:
        producer = Producer({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
        with brokers.on("Metadata").kill_client(service, delay="1ms") as fault:
            brokers.struck(fault, within="60s")
        assert read_properties(fault)["struck"] == 1
        del producer
    exit_code = 3 if ended_by == "crash" else -signal.SIGKILL
    if hasattr(os, "waitid"):
        os.waitid(os.P_PID, service.pid, os.WEXITED | os.WNOWAIT)
    if next_call == "start":
        service.start()
        brokers.until(lambda: service.output == "ready\n" * 2, within="60s")
        assert (service.exit_code, service.stop()) == (None, -signal.SIGTERM)
    else:
        if next_call != "exit_code":
            getattr(service, next_call)()
        brokers.until(lambda: service.exit_code is not None, within="60s")
        assert read_properties(service) == running | {"exit_code": exit_code}
    crashes = [("exit code 3\n| ready" in crash.text, crash.is_expected) for crash in service._take_failures()]
    assert crashes == [(True, next_call != "start")] * (ended_by == "crash")


def methods_of(cls):
    return {name for name, _ in inspect.getmembers(cls, inspect.isfunction) if not name.startswith("_")}


def test_no_method_of_a_service_is_left_out():
    assert methods_of(Service) == {"start", "stop", "kill"}


# The methods that need a cluster with other options, and have tests of their own below.
OF_USERS = {"set_user", "users", "delete_user", "allow", "deny", "acls", "remove_acls", "logins", "secure_arguments"}
OF_CREDENTIALS = {
    "rotate_password",
    "revoke",
    "expire_certificate",
    "renew_certificate",
    "stop_token_endpoint",
    "affected",
}
OF_ALERTS = {"prometheus", "alerted", "alerts"}


@pytest.fixture(params=["running", "crashed"])
def spy(request, brokers, tmp_path):
    """`brokers` beside a service, with a record of the methods that the test has called."""
    (tmp_path / "shop.py").write_text(WAITS)
    service = brokers.service([sys.executable, tmp_path / "shop.py"])
    brokers.until(lambda: service.output, within="60s")
    if request.param == "crashed":
        os.kill(service.pid, signal.SIGUSR1)
        brokers.until(lambda: service.exit_code == 3, within="60s")
    return Mock(wraps=brokers)


def called(spy):
    return {name for name, *_ in spy.method_calls}


@pytest.mark.long
def test_every_method_of_the_brokers_works_beside_a_service(brokers, spy):
    within = "60s"
    since, since_ns, topic = spy.now(), time.monotonic_ns(), spy.topic("orders", partitions=1)
    spy.create_topic("short-lived", partitions=1, within=within)
    spy.fill("short-lived", megabytes=0.1, within=within)
    spy.delete_topic("short-lived", within=within)
    spy.configure(f"topic:{topic}", {"retention.ms": "600000"})
    spy.mark("one")
    spy.emit({"event": "mark", "label": "two"})
    assert spy.event("mark", label="two", since=since, within=within) in spy.events(since=since)
    assert spy.leader(topic, 0) in spy.isr(topic, 0)
    spy.controller_is(spy.refresh().controller, within=within)

    producer = Producer({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
    with spy.watch(), spy.on("Produce", topic=topic).delay("1ms") as fault:
        producer.produce(topic, b"order")
        assert producer.flush(60) == 0
        spy.struck(fault, within=within)
    with spy.paused(1), spy.cut(2, "clients"), spy.slow(2, 3, "1ms"), spy.disk(3, "slow", "1ms"):
        assert spy.view().status["faults"]
    spy.end(spy.begin("cut", 1, peers=["clients"]))
    spy.pause(1)
    spy.resume(1)

    consumer = Consumer({"bootstrap.servers": brokers.bootstrap, "group.id": "g", "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    assert consumer.poll(60).value() == b"order"
    assert spy.caught_up(spy.kill(f"follower:{topic}/0"), group="g").caught_up_ms >= 0
    spy.heal(within=within)
    consumer.close()

    spy.load("20/s", topic=topic)
    assert spy.refresh().status["prober"]["topic"] == topic
    killed = spy.kill(1)
    spy.recovered(killed, within=within)
    assert spy.timeline(killed.id)["recovered"]
    spy.led(within=within)
    assert spy.writable(killed, within=within).writable_ms is not None
    spy.restart(1, within=within)
    assert spy.replicated(killed, within=within).replicated_ms is not None
    spy.in_sync(within=within)
    assert (spy.check().lost, spy.last_check(since_ns, within_ms=60_000)["lost"]) == (0, 0)
    spy.terminate(2)
    spy.kill_together(1, 3)
    spy.heal(within=within)
    spy.remove_broker(spy.add_broker(within=within))
    spy.steady(within=within)

    assert called(spy) | {"service", "until"} == methods_of(Brokers) - OF_USERS - OF_CREDENTIALS - OF_ALERTS


SECURE = {"authorizer.class.name": STANDARD_AUTHORIZER, "ssl.client.auth": "required"}


@pytest.mark.long
@pytest.mark.brokers(
    n=1, session_timeout="8s", topics={}, sasl="shop:secret", tls=True, oauth="endpoint", settings=SECURE
)
def test_the_methods_for_users_and_credentials_work_beside_a_service(spy):
    spy.set_user("ann", "secret")
    assert "ann" in spy.users()
    own = [*spy.allow("User:ann", "Read", topic="a"), *spy.deny("User:ann", "Write", topic="a")]
    assert set(own) <= set(spy.acls())
    assert "security_protocol" in spy.secure_arguments("aiokafka")
    assert spy.logins() == []
    with spy.rotate_password("ann") as fault, spy.revoke("User:ann", "Read", topic="a"), spy.stop_token_endpoint():
        assert not spy.affected(fault).refused
    with spy.expire_certificate():
        spy.renew_certificate()
    spy.remove_acls(own)
    spy.delete_user("ann")
    assert called(spy) == OF_USERS | OF_CREDENTIALS


@pytest.mark.skipif(not shutil.which("prometheus"), reason="Prometheus is not installed")
@pytest.mark.long
@pytest.mark.brokers(n=2, session_timeout="8s", topics={}, metrics=True)
def test_the_methods_for_alerts_work_beside_a_service(brokers, spy, tmp_path):
    (tmp_path / "rules.yaml").write_text("groups: [{name: mine, rules: [{alert: Down, expr: up == 0, for: 1s}]}]")
    with spy.prometheus(tmp_path / "rules.yaml", scrape_interval="1s"):
        killed = brokers.kill(1)
        assert spy.alerted("Down", killed).name == "Down"
        assert [alert.name for alert in spy.alerts(killed).fired] == ["Down"]
    assert called(spy) == OF_ALERTS


def test_the_properties_of_the_fixtures_can_be_read(brokers, zookeeper):
    assert read_properties(brokers)["live"] == (1, 2, 3)
    brokers.kill("controller")
    brokers.until(lambda view: view.controller in view.live and len(view.live) == 2, within="60s")
    assert len(read_properties(brokers)["live"]) == 2
    with pytest.raises(AssertionError, match="did not strike"), zookeeper.on("create").drop_reply() as fault:
        seen = read_properties(fault)["seen"]
    assert seen == {}
    assert read_properties(zookeeper)["hosts"] == zookeeper.proxy_hosts
