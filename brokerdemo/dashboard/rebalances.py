"""Follows the consumer groups from sample to sample: members that fall silent, and partitions that change hands.

    consumer LETTER       {group, coordinator, state, session, at_ms}   a member that is dead, paused or silent
    taken TOPIC/P GROUP   {group, from, to, offset, again, at_ms}       the letters of its old and its new owner

A consumer's `session` is {until_ms, timeout_ms}, like that of a broker, and None once it has expired at `at_ms`.
`offset` is the committed offset at which the new owner starts, and `again` the number of records from there that the
old owner has read already. Both are None unless the samples prove them.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from brokerdemo.dashboard.page_state import Tracked, Values, named
from brokerdemo.kafka.client.group_member import SESSION_TIMEOUT_MS as DEMO_TIMEOUT_MS
from brokerdemo.observe.statements import types as t

KEPT_MS: Final = 120_000
"""For how long an expiry or a move keeps its value. The page shows them for less, unless a replay has hidden them."""


class _Owner(NamedTuple):
    """The member that last owned a partition.

    A live member commits once more when it gives the partition up, so only a silent one has a known `offset`. Brokers
    do not know how far a consumer has read, so only a demo consumer has a `position`.
    """

    letter: str
    offset: int | None = None
    position: int | None = None


class Rebalances(Tracked):
    """The page's `values` for the consumers. Call `observe` after each sample."""

    def __init__(self) -> None:
        super().__init__()
        self._owners: dict[tuple[str, str], _Owner] = {}
        """By group and partition."""

    def observe(self, values: Values, now_ms: float) -> list[t.Statement]:
        """Update the values from those of a new sample, and return the sessions that have expired and the moves."""
        groups, consumers = named(values, "group"), named(self.values, "consumer")
        for key, old in list(self.values.items()):
            if old["group"] not in groups or now_ms - old["at_ms"] >= KEPT_MS:
                self._set(key, None)
        self._owners = {key: owner for key, owner in self._owners.items() if key[0] in groups}
        changes: list[t.Statement] = []
        for name, group in groups.items():
            running_down = {letter: old for letter, old in consumers.items() if old["group"] == name and old["session"]}
            for member in group["members"]:
                silence = _silence_of(member, name, group, running_down.pop(member["letter"], None), now_ms)
                self._set(f"consumer {member['letter']}", silence)
            for letter, gone in running_down.items():  # one whose session has not run out has left by itself
                has_expired = gone["session"]["until_ms"] <= now_ms
                self._set(f"consumer {letter}", gone | {"session": None, "at_ms": now_ms} if has_expired else None)
                if has_expired:
                    changes.append(t.MemberExpired((letter,), name, gone["session"]["timeout_ms"]))
            changes += self._moves(name, group, values, now_ms)
        return changes

    def _moves(self, name: str, group: Values, values: Values, now_ms: float) -> Iterator[t.OwnerChanged]:
        """Note the owner of each partition, and yield those that it has taken over. The first owner takes over none."""
        for member in group["members"]:
            letter, taken = member["letter"], []
            positions = values.get(f"demo {member['client_id']}", {}).get("positions", {})
            for partition in member["partitions"]:
                old = self._owners.get((name, partition), _Owner(letter))
                if old.letter != letter:
                    taken.append(partition)
                    again = None if old.offset is None or old.position is None else max(0, old.position - old.offset)
                    move = {"from": old.letter, "to": letter, "offset": old.offset, "again": again}
                    self._set(f"taken {partition} {name}", {"group": name, **move, "at_ms": now_ms})
                offset = group["offsets"].get(partition) if member["state"] != "live" else None
                self._owners[name, partition] = _Owner(letter, offset, positions.get(partition))
            if taken:
                yield t.OwnerChanged(tuple(taken), letter, name)


def _silence_of(member: Values, name: str, group: Values, before: Values | None, now_ms: float) -> Values | None:
    """Return the value `consumer LETTER` for a member of a group, given the one `before`, or None if it is live."""
    if member["state"] == "live":
        return None
    coordinator = group.get("coordinator")
    if overdue := member.get("session"):
        session = {"until_ms": overdue[0], "timeout_ms": overdue[1]}
    elif before and before["coordinator"] == coordinator:
        session = before["session"]
    else:  # a demo consumer has just stopped, or a new coordinator has begun its session again
        session = {"until_ms": now_ms + DEMO_TIMEOUT_MS, "timeout_ms": DEMO_TIMEOUT_MS}
    return {"group": name, "coordinator": coordinator, "state": member["state"], "session": session, "at_ms": now_ms}
