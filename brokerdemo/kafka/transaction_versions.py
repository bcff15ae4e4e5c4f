"""The two versions of Kafka's transaction protocol, and the request versions by which a broker tells them apart.

In version 1 a producer adds each partition to its transaction with AddPartitionsToTxn, and keeps its epoch from one
transaction to the next. A request that is delayed for long enough can therefore take effect in the next transaction.

In version 2 (KIP-890) every EndTxn increments the epoch, so such a request is rejected. Produce and TxnOffsetCommit add
their partitions implicitly. A client uses version 2 if ApiVersions reports the feature `transaction.version` at level
2. Brokers serve both versions at any level, so that the level can change while transactions are open.

Kafka counterpart: TransactionVersion.
"""

from collections.abc import Mapping
from typing import Final

V1: Final = 1
V2: Final = 2

V2_SINCE: Final[Mapping[str, int]] = {"Produce": 12, "TxnOffsetCommit": 5, "EndTxn": 5, "WriteTxnMarkers": 2}
"""The first version of each request that belongs to version 2 of the protocol."""
ABORTABLE_SINCE: Final[Mapping[str, int]] = {"Produce": 11, "TxnOffsetCommit": 4}
"""The first version of each write whose response may have the error TRANSACTION_ABORTABLE."""


def transaction_version(api: str, request_version: int) -> int:
    """Return the version of the transaction protocol that a request follows."""
    return V2 if api in V2_SINCE and request_version >= V2_SINCE[api] else V1
