"""Invariants of the samples that brokers take for the dashboard and for Prometheus."""

import json
from collections import Counter
from typing import Any

from brokerdemo.kafka.server_connection import Request
from tests.samples import samples_of
from tests.simulation.cluster import BrokerProcess, Observer
from tests.simulation.system.kernel import kernel

RESPONSES_PER_SAMPLE = 200


class SampleInvariants(Observer):
    """Asks a broker for a sample now and then, between two of its tasks, and checks these invariants:

    * A log's high watermark is not beyond its end.
    * In a group of the consumer protocol, no partition has two owners.
    * No counter of the whole broker decreases in its Prometheus series.
    """

    def __init__(self) -> None:
        self._responses = 0
        self._totals: dict[tuple[BrokerProcess, str], float] = {}

    def responded(self, broker: BrokerProcess, _request: Request, _response: Any) -> None:
        self._responses += 1
        if self._responses % RESPONSES_PER_SAMPLE == 0:
            broker.call_soon(lambda: self._check(broker))

    def _check(self, broker: BrokerProcess) -> None:
        for (name, *labels), value in samples_of(broker.metrics.rows()).items():
            if name.endswith("_total") and not labels:
                if value < self._totals.get((broker, name), 0):
                    kernel.fail(f"{name} of {broker.name} has fallen to {value}")
                self._totals[broker, name] = value
        sample = json.loads(json.dumps(broker.channel.take_sample(None)))
        for name, (start, end, high_watermark, _epochs) in sample["logs"]["partitions"].items():
            if max(start, high_watermark) > end:
                kernel.fail(f"{broker.name} reports {name} from {start} to {end}, with high watermark {high_watermark}")
        for name, group in (sample["groups"] or {}).items():
            owners = Counter(partition for member in group["members"] for partition in member["partitions"])
            if group["protocol"] == "consumer" and max(owners.values(), default=0) > 1:
                kernel.fail(f"{broker.name} reports a partition with two owners in {name}: {group['members']}")
