"""A fixture with an Apache ZooKeeper ensemble, and a marker for tests that need Apache Kafka's jars."""

import os
import shutil
from collections.abc import Iterator

import pytest

from coordination.testing import apache

KAFKA_LIBS = os.environ.get("KAFKA_LIBS", "")
needs_kafka = pytest.mark.skipif(
    not KAFKA_LIBS or not shutil.which("java"),
    reason="Apache Kafka needs Java, and its jars where KAFKA_LIBS says (libs of a 3.x distribution)",
)


@pytest.fixture(scope="module")
def zoo() -> Iterator[apache.Ensemble]:
    if reason := apache.why_unavailable():
        pytest.skip(reason)
    with apache.ensemble(3, tick_time_ms=500) as three:
        yield three
