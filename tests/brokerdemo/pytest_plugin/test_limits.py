"""Tests the limits that a test writes for its waits, on a cluster whose default timeouts are raised."""

import re

import pytest

from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run

pytestmark = pytest.mark.processes

WAITS = """
import asyncio, functools, time
import pytest

pytestmark = pytest.mark.brokers(n=1, like_kafka=True)

def after(seconds):
    due = functools.cache(lambda: time.monotonic() + seconds)  # counts from the first check
    return lambda view: time.monotonic() > due()

def test_blocking(brokers):
    brokers.until(after(0.3), within="100ms")

def test_async(brokers):
    asyncio.run(brokers.aio.until(after(0.3), within="100ms"))

def test_nested(brokers):
    brokers.replicated(brokers.pause(1, for_="3s"), within="100ms")

def test_in_time(brokers):
    brokers.until(after(0.1), within="20s")

def test_a_written_limit_is_kept_even_if_it_equals_the_default(brokers, monkeypatch):
    limits_ms = []
    monkeypatch.setattr(brokers, "_poll", lambda holds, what, within_ms: limits_ms.append(within_ms))
    brokers.until(lambda: True, within="10s")
    brokers.until(lambda: True)
    assert limits_ms == [10_000, 63_000]
"""


@pytest.mark.long
def test_a_wait_that_outlasts_its_written_limit_fails(project):
    (project / "pyproject.toml").write_text("")
    (project / "test_waits.py").write_text(WAITS)
    _, out = run(project, *PLAIN, "-rf")
    assert re.findall(r"^FAILED \S+::test_(\w+)", out, re.MULTILINE) == ["blocking", "async", "nested"], out
    assert "2 passed" in out
