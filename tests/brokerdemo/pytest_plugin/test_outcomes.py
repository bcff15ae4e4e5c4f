"""A test that has done less than it says does not pass, unless it accepts that by name."""

import re

import pytest

from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run

TESTS = """
import asyncio
import contextlib

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, ShareConsumer, TopicPartition
from kazoo.client import KazooClient


@pytest.fixture(scope="session")
def brokers_arguments():
    return {"n": 1, "session_timeout": "8s"}


def either_way(name):
    cases = [pytest.param(0, id="plain"), pytest.param(1, id="accepted", marks=pytest.mark.brokers(accept=name))]
    return pytest.mark.parametrize("_", cases)


@either_way("rejected")
def test_a_misspelt_setting(brokers, _):
    assert brokers.configure("topic:demo", {"min.insync.replica": "3"}).rejected


@either_way("no-effect")
def test_an_ignored_setting(brokers, _):
    brokers.configure("cluster", {"broker.rack": "a"})


@either_way("no-effect")
def test_no_with(brokers, _):
    brokers.cut(1)


def test_no_with_for_a_request(brokers):
    brokers.on("Produce").drop_reply()


def test_no_await(brokers):
    async def main():
        brokers.aio.kill(1)

    asyncio.run(main())


def test_a_caught_exception_of_another_cause(brokers):
    with contextlib.suppress(OSError), brokers.on("Produce", topic="dmeo").drop_reply():
        raise OSError


@pytest.mark.parametrize("client", ["shop", "shpo"])
@pytest.mark.parametrize("ending", ["end", "none"])
def test_a_client(brokers, client, ending):
    faults = brokers.begin("slow", f"client:{client}", delay_ms=1)
    test_a_client.producer = Producer({"bootstrap.servers": brokers.bootstrap, "client.id": "shop"})
    test_a_client.producer.produce("demo", b"paid")
    assert test_a_client.producer.flush(30) == 0
    if ending == "end":
        brokers.end(faults)


def test_a_client_that_comes_and_goes(brokers):
    faults = brokers.begin("slow", "client:job", delay_ms=1)
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "client.id": "job"})
    producer.produce("demo", b"paid")
    producer.close()
    brokers.end(faults)


@pytest.mark.parametrize("group", ["shop", "shpo"])
def test_a_group(brokers, group):
    brokers.configure(f"group:{group}", {"consumer.session.timeout.ms": "50000"})
    consumer = Consumer({"bootstrap.servers": brokers.bootstrap, "group.id": "shop"})
    consumer.commit(offsets=[TopicPartition("demo", 0, 0)], asynchronous=False)
    consumer.close()


@pytest.mark.parametrize("accept", ["crashed", "rejected"])
def test_a_share_group(brokers, accept):
    brokers.service(["sleep", "60"], accept=accept)
    consumer = ShareConsumer({"bootstrap.servers": brokers.bootstrap, "group.id": accept})
    consumer.subscribe(["demo"])
    with contextlib.suppress(KafkaException):
        consumer.poll(20)
    consumer.close()
    brokers.event("share_group_rejected")


def test_no_with_for_zookeeper(zookeeper):
    zookeeper.on("create").drop_reply()


def test_no_await_for_zookeeper(zookeeper):
    zookeeper.until_async(lambda: False)


@pytest.mark.brokers(coordinaton=3)
def test_a_misspelt_marker(zookeeper):
    pass


@pytest.mark.brokers(accept="at-risk")
def test_a_finding_that_cannot_occur(brokers):
    pass


@either_way("outside-chroot")
def test_outside_the_chroot(zookeeper, _):
    client = KazooClient(zookeeper.hosts.partition("/")[0])
    client.start()
    client.create("/jobs-", sequence=True)
    client.stop()
    client.close()
"""
NOT_PASSED = {
    "a_misspelt_setting[plain]": "cannot be set",
    "an_ignored_setting[plain]": "have no effect here: broker.rack",
    "no_with[plain]": "calls `cut` without `with`",
    "no_with_for_a_request": "calls `on` without `with`",
    "no_await": "calls `kill` without `await`",
    "a_caught_exception_of_another_cause": "did not strike",
    "a_client[end-shpo]": "no client with the id 'shpo'",
    "a_client[none-shpo]": "no client with the id 'shpo'",
    "a_group[shpo]": "the group 'shpo' has got settings",
    "a_share_group[crashed]": "share group",
    "no_with_for_zookeeper": "calls `on` without `with`",
    "no_await_for_zookeeper": "calls `until_async` without `await`",
    "a_misspelt_marker": "has no argument 'coordinaton'",
    "a_finding_that_cannot_occur": "there is no finding 'at-risk'",
    "outside_the_chroot[plain]": "dropped the chroot",
}


@pytest.mark.long
def test_a_users_suite(project):
    (project / "pyproject.toml").write_text("")
    (project / "test_it.py").write_text(TESTS)
    _, out = run(project, *PLAIN, "-rfE", COLUMNS="500")
    reasons = dict(re.findall(r"^(?:FAILED|ERROR) test_it.py::test_(\S+)(.*)", out, re.MULTILINE))
    assert reasons.keys() == NOT_PASSED.keys(), out
    assert [name for name, why in NOT_PASSED.items() if why not in reasons[name]] == [], out
