"""Fixtures for the tests that need Apache's programs."""

from collections.abc import Iterator

import pytest

from coordination.testing import apache


@pytest.fixture(scope="module")
def java_and_maven() -> None:
    if reason := apache.why_unavailable():
        pytest.skip(reason)


@pytest.fixture(scope="module")
def zoo(java_and_maven: None) -> Iterator[apache.Ensemble]:
    with apache.ensemble(3, tick_time_ms=500) as three:
        yield three
