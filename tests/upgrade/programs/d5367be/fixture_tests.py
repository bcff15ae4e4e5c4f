import pytest
from confluent_kafka.admin import AdminClient, NewTopic

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s")


def test_nothing_is_lost(brokers):
    brokers.load("100/s")
    metrics = brokers.recovered(brokers.kill("leader:__prober/0"), within="60s").metrics()
    assert (metrics["acked_lost"], metrics["duplicates"]) == (0, 0)


def test_a_condition_with_a_default_gets_the_view(brokers):
    brokers.until(lambda view=None: len(view.live) == 3, "three brokers")


def test_step_1_creates_a_topic(brokers):
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap})
    admin.create_topics([NewTopic("shared", 1, 3)])["shared"].result(60)


def test_step_2_uses_it(brokers):
    brokers.until(lambda view: view.leader("shared", 0) is not None, "a leader")
