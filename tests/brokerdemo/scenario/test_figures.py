"""The figures of a scenario's restarts and changes of settings agree with the events and with the caller's clock."""

import time

import pytest

from brokerdemo.scenario import experiment, runner, scenario

pytestmark = pytest.mark.processes


def test_restarts_and_settings_are_timed_from_their_request_to_their_event(tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path))
    expected = {"registrations": [1]}

    async def times_ms(cluster, name):
        return {event["broker"]: event["t_ns"] / 1e6 for event in await cluster.events() if event["event"] == name}

    @scenario(brokers=2, session_timeout="8s", topics={"a": (1, 2)})
    async def restarts(cluster):
        asked_ms = time.monotonic() * 1000
        (one,) = await cluster.restart("follower:a/0")
        returned_ms = time.monotonic() * 1000
        began_ms = (await times_ms(cluster, "broker_registered"))[one.process] - one.registered_ms
        assert asked_ms < began_ms < (await times_ms(cluster, "broker_stopping"))[one.process]
        assert began_ms + one.registered_ms < began_ms + one.in_sync_ms < returned_ms

        asked_ms = time.monotonic() * 1000
        change = await cluster.configure("cluster", {"reassign.delay.ms": "77000"})
        applied_ms = await times_ms(cluster, "config_applied")
        written_ms = applied_ms[1] - change.applied_ms[1]
        assert asked_ms < written_ms == pytest.approx(applied_ms[2] - change.applied_ms[2], abs=0.01)
        assert 0 < change.slowest_ms == pytest.approx(max(applied_ms.values()) - written_ms, abs=0.01)
        expected.update(rejoin_ms=[one.registered_ms], in_sync_ms=[one.in_sync_ms])
        expected.update(config_delay_ms=list(change.applied_ms.values()))

    result = experiment.run_variant([restarts], 0, runner.RunOptions())
    assert result.trouble is None
    assert {name: [sample.value for sample in result.runs[0].samples[name]] for name in expected} == expected
