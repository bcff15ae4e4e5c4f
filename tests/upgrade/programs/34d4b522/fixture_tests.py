import threading

import pytest
from confluent_kafka import Producer

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s")


@pytest.mark.parametrize("again", range(2))
def test_each_test_may_use_the_same_names(brokers, again):
    assert brokers.topic("orders", partitions=1, exact=True) == "orders"
    producer = Producer(brokers.secure_settings)
    with brokers.watch() as seen:
        producer.produce("orders", b"paid")
        producer.flush()
    assert (seen.written, seen.lost, seen.stored_twice, seen.advice) == (1, 0, 0, [])


def test_conditions_without_a_view(brokers):
    done = threading.Event()
    done.set()
    brokers.until(done.is_set)
    brokers.until(done.wait)
    brokers.until(lambda partition=0: brokers.leader("demo", partition) is not None)


def test_a_rejected_setting_comes_back_with_the_reasons(brokers):
    rejected = brokers.configure("cluster", {"reassign.delay.ms": "soon"}).rejected
    assert sorted((one["broker"], one["value"]) for one in rejected) == [(1, "soon"), (2, "soon"), (3, "soon")]
    assert all(one["reason"] for one in rejected)
