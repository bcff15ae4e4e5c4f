"""The timeouts and intervals of a consumer. They decide for how long a fault keeps it from reading."""

from typing import Final, NamedTuple

from brokerdemo.kafka.client.partitions import METADATA_MAX_AGE_S


class Timings(NamedTuple):
    """A consumer's timings, in seconds. With the consumer protocol, the brokers choose the first two."""

    session_s: float
    heartbeat_s: float
    commit_s: float
    rebalance_s: float
    retry_s: float
    hang_s: float
    """A broker that owes a response for this long is presumed to hang, and may have been replaced."""
    metadata_age_s: float


QUICK: Final = Timings(
    session_s=10,
    heartbeat_s=0.5,
    commit_s=0.5,
    rebalance_s=60,
    retry_s=0.05,
    hang_s=0.75,  # a fetch may wait half a second for records
    metadata_age_s=METADATA_MAX_AGE_S,
)
STOCK: Final = Timings(
    session_s=45,  # session.timeout.ms
    heartbeat_s=3,  # heartbeat.interval.ms
    commit_s=5,  # auto.commit.interval.ms
    rebalance_s=300,  # max.poll.interval.ms
    retry_s=0.1,  # retry.backoff.ms
    hang_s=30,  # request.timeout.ms
    metadata_age_s=300,  # metadata.max.age.ms
)
"""The defaults of Kafka's Java consumer."""
