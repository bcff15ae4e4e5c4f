"""Metrics: histograms, slow syncs, Host headers, and the metrics that the alert rules and the dashboard use."""

import json
import math
import re
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coordination.http_server import split_host
from coordination.processors.stats import Histogram
from coordination.server.group_commit import LogWriter
from coordination.storage.txn_log import MemoryLog
from coordination.testing import apache
from coordination.testing.server import member_command
from tests.example_counts import at_most


@settings(max_examples=at_most(50))
@given(st.lists(st.tuples(st.integers(0, 1 << 40), st.integers(1, 5)), max_size=50), st.floats(0.01, 1.0))
def test_a_histogram_agrees_with_the_list_of_values(runs: list[tuple[int, int]], share: float) -> None:
    summary = Histogram()
    values: list[int] = []
    for value, times in runs:
        summary.observe(value, times)
        values += [value] * times
    values.sort()
    assert summary.count == len(values)
    assert summary.total == sum(values)
    assert summary.min == (values[0] if values else 0)
    assert summary.max == (values[-1] if values else 0)
    assert summary.average == (round(sum(values) / len(values), 4) if values else 0.0)
    if values:
        exact = values[max(math.ceil(share * len(values) - 1e-9), 1) - 1]
        assert exact * (1 - 1 / 64) <= summary.percentile(share) <= exact
    else:
        assert summary.percentile(share) == 0


def test_a_histogram_stays_small() -> None:
    summary = Histogram()
    for value in range(0, 10_000_000, 997):
        summary.observe(value)
    assert len(summary._buckets) < 1500


def test_a_slow_sync_is_reported_and_counted() -> None:
    told: list[int] = []
    writer = LogWriter(MemoryLog(), slow_sync_ms=-1, on_slow_sync=told.append)
    try:
        writer.append([bytes(19) + b"\x01" + bytes(12)], 1)
    finally:
        writer.close()
    assert len(told) == writer.slow_syncs == writer.sync_ms.count == 1
    writer.reset_statistics()
    assert writer.sync_ms.count == writer.batch_sizes.count == 0
    assert writer.slow_syncs == 1  # not reset, like ZooKeeper's fsyncThresholdExceedCount


@pytest.mark.parametrize(
    ("host", "parts"),
    [
        ("localhost:8080", ("localhost", 8080)),
        ("localhost", ("localhost", 80)),
        ("[::1]:8080", ("::1", 8080)),
        ("[::1]", ("::1", 80)),
        ("a:b", ("a", -1)),
        ("a:-1", ("a", -1)),
        ("a:1:2", ("a", -1)),
        ("a:99999999999", ("a", -1)),
        ("", ("", 80)),
        ("[::1", ("::1", 80)),
    ],
)
def test_a_host_header_is_split(host: str, parts: tuple[str, int]) -> None:
    assert split_host(host) == parts


MONITORING = Path(__file__).parents[3] / "docs" / "monitoring"
_SELECTED = re.compile(r"\b([a-z_]+)\{job=")
OF_LEADERS = {"quorum_size", "learners", "synced_followers", "leader_uptime", "pending_syncs"}
OF_MEMBERS = {"quorum_size", "looking_count", "election_time_count", "leader_unavailable_time_count"}


def metrics(port: int) -> dict[str, float]:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=10) as answer:
        lines = answer.read().decode().splitlines()
    return {line.split(" ")[0]: float(line.split(" ")[1]) for line in lines if line and line[0] != "#"}


@pytest.fixture(scope="module")
def leader() -> Iterator[dict[str, float]]:
    """The metrics of a leader with one follower."""
    settings = {
        "metricsProvider.className": "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider",
        "metricsProvider.httpPort": "0",
    }
    with apache.ensemble(2, program=member_command, settings=settings) as ensemble:
        lines = ensemble.leader().output.read_text().splitlines()
        said = [json.loads(line) for line in lines if "serving_metrics" in line]
        yield metrics(said[0]["port"])


@pytest.mark.processes
def test_a_member_of_an_ensemble_has_apaches_metrics(leader: dict[str, float]) -> None:
    assert leader.keys() >= OF_LEADERS | OF_MEMBERS
    assert leader["quorum_size"] == 2
    assert leader["synced_followers"] == leader["learners"] == 1
    assert leader["looking_count"] >= leader["election_time_count"] >= leader["leader_unavailable_time_count"] >= 1


@pytest.mark.processes
@pytest.mark.parametrize("file", ["alerts.yml", "grafana.json"])
def test_alerts_and_dashboard_use_metrics_that_exist(file: str, leader: dict[str, float]) -> None:
    used = set(_SELECTED.findall((MONITORING / file).read_text())) - {"up"}
    assert len(used) > 5
    assert used <= leader.keys()
