import pytest

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s")


def test_a_new_controller_is_elected(brokers):
    old = brokers.controller
    recovery = brokers.recovered(brokers.kill("controller"), within="60s")
    assert recovery.new_controller == brokers.controller != old
    assert recovery.metrics()["recovery_ms"] == recovery.serving_ms


def test_the_cluster_was_healed(brokers):
    brokers.until(lambda view: len(view.live) == 3, "three brokers")
