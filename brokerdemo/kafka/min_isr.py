"""The rule for how many in-sync replicas a write with `acks=all` needs.

A leader enforces it. The cluster's model applies it too, and everything that reports an outage asks the model.
"""

from collections.abc import Collection, Container, Iterable, Sized

from brokerdemo.common.internal_topics import TRANSACTIONS_TOPIC


def configured_min_isr(topic: str, *, of_topic: int | None, of_transactions: int | None, of_cluster: int) -> int:
    """Return a topic's `min.insync.replicas`. `of_transactions` is `transaction.state.log.min.isr`, if that is set."""
    if of_topic is not None:
        return of_topic
    return of_transactions if topic == TRANSACTIONS_TOPIC and of_transactions is not None else of_cluster


def effective_min_isr(configured: int, original: Sized, target: Sized) -> int:
    """Cap the setting at the number of replicas, so that a single replica is writable.

    `original` and `target` are the replicas before and after a reassignment, and the same if none is in progress.
    """
    return min(configured, len(original), len(target))


def eligible_replicas(
    candidates: Container[int], isr: Collection[int], replicas: Iterable[int], minimum: int
) -> tuple[int, ...]:
    """Return the eligible leader replicas beside this ISR (`controller/eligible_leaders.py`), in order of their ids.

    `candidates` have every committed record now. They keep having them only while the ISR is too small to commit more.
    """
    if len(isr) >= minimum:
        return ()
    return tuple(sorted(broker for broker in replicas if broker in candidates and broker not in isr))
