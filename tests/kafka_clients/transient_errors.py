"""Asks confluent-kafka clients about a cluster that may still be recovering from a fault.

librdkafka retries the requests of producers and consumers, but leaves most retries of queries to its caller.
"""

import time
from collections.abc import Callable, Container
from typing import Any

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient

from .client_process import PATIENCE_S

BACKOFF_S = 0.05
REQUEST_TIMEOUT_MS = 5000
TRANSIENT = {
    # librdkafka has lost a connection, or has none yet.
    KafkaError._TRANSPORT,
    KafkaError._ALL_BROKERS_DOWN,
    KafkaError._TIMED_OUT,
    KafkaError._TIMED_OUT_QUEUE,
    KafkaError._WAIT_COORD,
    KafkaError._DESTROY_BROKER,
    # A role is moving to another broker. Kafka's protocol defines these errors as retriable.
    KafkaError.LEADER_NOT_AVAILABLE,
    KafkaError.NOT_LEADER_FOR_PARTITION,
    KafkaError.OFFSET_NOT_AVAILABLE,
    KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
    KafkaError.COORDINATOR_NOT_AVAILABLE,
    KafkaError.NOT_COORDINATOR,
    KafkaError.NOT_CONTROLLER,
    KafkaError.REQUEST_TIMED_OUT,
}
"""The errors to retry. `KafkaError.retriable()` is no substitute, because it is false for a query's lost connection."""


def ask(query: Callable[[], Any], *, also: Container[int] = (), within_s: float = PATIENCE_S) -> Any:
    """Return the result of `query()`, retrying after transient errors and after the error codes in `also`.

    Raises:
        KafkaException: The query has failed with another error, or still fails after `within_s`.
    """
    deadline_s = time.monotonic() + within_s
    while True:
        try:
            return query()
        except KafkaException as error:
            code = error.args[0].code()
            if (code not in TRANSIENT and code not in also) or time.monotonic() > deadline_s:
                raise
        time.sleep(BACKOFF_S)


def ask_admin(bootstrap: str, request: Callable[[AdminClient], dict[Any, Any]], **options: Any) -> dict[Any, Any]:
    """Send an admin request through `ask`, and return its dictionary with results in place of the futures.

    Each attempt uses a new client. librdkafka keeps waiting for a dead controller as long as it is connected to another
    broker, and keeps a stale leader for a partition that it neither reads nor writes.
    """

    def attempt() -> dict[Any, Any]:
        admin = AdminClient({"bootstrap.servers": bootstrap, "socket.timeout.ms": REQUEST_TIMEOUT_MS, "log_level": 0})
        return {key: future.result() for key, future in request(admin).items()}

    return ask(attempt, **options)
