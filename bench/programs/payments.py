"""Writes twelve payments with confluent-kafka and exits. Each payment must be stored exactly once."""

import json
import os
import sys
import time
import uuid
from typing import Any

from confluent_kafka import Producer

VARIANT = sys.argv[1]
SETTINGS: dict[str, dict[str, Any]] = {
    "no_idempotence": {"enable.idempotence": False},
    "acks_1": {"enable.idempotence": False, "acks": 1, "retries": 0},
}


def main() -> None:
    producer = Producer(
        {
            "bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"],
            "enable.idempotence": True,
            **SETTINGS.get(VARIANT, {}),
        }
    )

    def delivered(error: object, _: object) -> None:
        if error is not None and VARIANT != "ignores_errors":
            sys.exit(f"not delivered: {error}")

    for number in range(12):
        payment = json.dumps({"request": str(uuid.uuid4()), "at": time.time(), "payment": f"p-{number}"}).encode()
        producer.produce("payments", payment, on_delivery=delivered)
        if VARIANT == "resends_after_timeout" and producer.flush(2):
            producer.produce("payments", payment, on_delivery=delivered)
        producer.flush()


if __name__ == "__main__":
    main()
