"""`config set` and `unset` say where a change has no effect, and which step gives it one."""

import pytest


@pytest.mark.brokers(n=2, session_timeout="8s", topics={"orders": (1, 2)})
def test_a_change_says_where_it_has_no_effect(brokers, cli):
    def said(line: str) -> str:
        ran = cli(f"--cluster {brokers.name} config {line}")
        assert ran.code == 0, ran.err
        return ran.err

    assert "replica.fetch.backoff.ms" in said("set replica.fetch.backoff.ms=5 --within 2s")

    assert said("set broker:1 log.retention.hours=1") == said("set topic:orders retention.ms=5000") == ""
    both = said("set log.retention.ms=9000")
    assert "broker:1 keeps its own log.retention.hours=1" in both
    assert "topic:orders keeps its own retention.ms=5000; to remove it: brokerdemo config unset topic:orders" in both
    assert "cluster keeps its own log.retention.ms=9000" in said("set log.retention.minutes=5")
    assert said("unset log.retention.ms") == both
    assert said("set broker:2 log.retention.ms=7000").count("keeps") == 1

    said("set group:a/b consumer.session.timeout.ms=50000")
    assert "group:a/b keeps its own" in said("set group.consumer.session.timeout.ms=55000")
    assert said("set log.segment.bytes=2000000") == ""
    assert "topics alter" in said("set num.partitions=3")
