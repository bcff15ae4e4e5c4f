"""Follows the consumer groups from sample to sample: members that fall silent, and partitions that change hands.

    consumer LETTER       {group, coordinator, state, session, at_ms}   a member that is dead, paused or silent
    taken TOPIC/P GROUP   {group, from, to, offset, again, at_ms}       the letters of its old and its new owner

A consumer's `session` is {until_ms, timeout_ms}, like that of a broker, and None once it has expired at `at_ms`.
`offset` is the committed offset at which the new owner starts, and `again` the number of records from there that the
old owner has read already. Both are None unless the samples prove them.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from brokerdemo.client.group_member import SESSION_TIMEOUT_MS as DEMO_TIMEOUT_MS
from brokerdemo.dashboard.page_state import Values, named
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


class _SilentConsumer(NamedTuple):
    group: str
    coordinator: int | None
    state: str
    session: Values | None
    at_ms: float


class Rebalances:
    """The page's `values` for the consumers. Call `observe` after each sample."""

    def __init__(self) -> None:
        self._consumers: dict[str, _SilentConsumer] = {}
        """By letter."""
        self._takeovers: dict[tuple[str, str], Values] = {}
        """By group and partition."""
        self._owners: dict[tuple[str, str], _Owner] = {}
        """By group and partition."""

    @property
    def values(self) -> Values:
        consumers = {f"consumer {letter}": consumer._asdict() for letter, consumer in self._consumers.items()}
        return consumers | {f"taken {partition} {group}": move for (group, partition), move in self._takeovers.items()}

    def observe(self, values: Values, now_ms: float) -> list[t.Statement]:
        """Update the values from those of a new sample, and return the sessions that have expired and the moves."""
        groups, consumers = named(values, "group"), self._consumers

        def is_kept(group: str, at_ms: float) -> bool:
            return group in groups and now_ms - at_ms < KEPT_MS

        self._consumers = {letter: old for letter, old in consumers.items() if is_kept(old.group, old.at_ms)}
        self._takeovers = {key: move for key, move in self._takeovers.items() if is_kept(move["group"], move["at_ms"])}
        self._owners = {key: owner for key, owner in self._owners.items() if key[0] in groups}
        changes: list[t.Statement] = []
        for name, group in groups.items():
            running_down = {letter: old for letter, old in consumers.items() if old.group == name and old.session}
            for member in group["members"]:
                running_down.pop(member["letter"], None)
                self._note_silence(name, member, values, now_ms)
            changes += self._expiries(name, running_down, now_ms)
            changes += self._moves(name, group, values, now_ms)
        return changes

    def _note_silence(self, group: str, member: Values, values: Values, now_ms: float) -> None:
        letter, state = member["letter"], member["state"]
        if state == "live":
            self._consumers.pop(letter, None)
            return
        coordinator, before = values[f"group {group}"].get("coordinator"), self._consumers.get(letter)
        if overdue := member.get("session"):
            session = {"until_ms": overdue[0], "timeout_ms": overdue[1]}
        elif before and before.session and before.coordinator == coordinator:
            session = before.session
        else:  # a demo consumer has just stopped, or a new coordinator has begun its session again
            session = {"until_ms": now_ms + DEMO_TIMEOUT_MS, "timeout_ms": DEMO_TIMEOUT_MS}
        self._consumers[letter] = _SilentConsumer(group, coordinator, state, session, now_ms)

    def _expiries(self, group: str, gone: dict[str, _SilentConsumer], now_ms: float) -> Iterator[t.MemberExpired]:
        """Note the silent members that are `gone`. One whose session has not run out has left by itself."""
        for letter, consumer in gone.items():
            self._consumers.pop(letter, None)
            if consumer.session and consumer.session["until_ms"] <= now_ms:
                self._consumers[letter] = consumer._replace(session=None, at_ms=now_ms)
                yield t.MemberExpired((letter,), group, consumer.session["timeout_ms"])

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
                    self._takeovers[name, partition] = {"group": name, **move, "at_ms": now_ms}
                offset = group["offsets"].get(partition) if letter in self._consumers else None
                self._owners[name, partition] = _Owner(letter, offset, positions.get(partition))
            if taken:
                yield t.OwnerChanged(tuple(taken), letter, name)
