"""Which entries of the brokers' request logs belong to a run."""

import json
import time
from types import SimpleNamespace

from brokerdemo.testing.explore.running.kafka_driver import KafkaDriver


def test_a_late_response_to_the_previous_run_is_no_request_of_this_run(tmp_path):
    log = tmp_path / "brokers" / "1" / "requests.ndjson"
    log.parent.mkdir(parents=True)
    cluster = SimpleNamespace(place=SimpleNamespace(state_dir=tmp_path), _lacks=lambda feature: False)
    run = SimpleNamespace(plan=SimpleNamespace(writes=()), directory=tmp_path, kafka=SimpleNamespace())

    def response(api, asked_ns):
        entry = {"broker": 1, "client": api, "client_id": "shop", "api": api, "correlation_id": 1}
        return json.dumps({**entry, "asked_ns": asked_ns, "t_ns": time.monotonic_ns()}) + "\n"

    in_previous_run_ns = time.monotonic_ns() - 1
    driver = KafkaDriver(run, {}, None, cluster, None)
    log.write_text(response("Produce", in_previous_run_ns) + response("Metadata", time.monotonic_ns()))
    driver.read_requests()
    assert [entry.api for entry in run.kafka.history.requests] == ["Metadata"]
