"""The option `--throttle` of `reassign apply`.

Our brokers store the rate with each move, so it ends with that move whatever happens to the command. Apache Kafka has
only settings, which stay until somebody removes them. There the command sets them, and restores the earlier values when
it exits. It first cancels the moves that it has started and that are unfinished, or they would go on at full speed.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Annotated

import trio
import typer

from brokerdemo.broker.settings.definitions import THROTTLED_RATE, THROTTLED_REPLICAS
from brokerdemo.broker.settings.rates import parse_rate
from brokerdemo.broker.znodes import UNTHROTTLED
from brokerdemo.cli import kafka_admin, screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.reassign_progress import Moving
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.events import partition_name
from brokerdemo.common.plurals import plural, some
from brokerdemo.common.suggestions import suggest
from brokerdemo.common.topic_partition import PartitionKey
from brokerdemo.kafka.client.admin import AdminClient
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.schema import INT64_MAX

RATES = [setting.name for setting in THROTTLED_RATE.values()]
LEADERS, FOLLOWERS = THROTTLED_REPLICAS["leader"].name, THROTTLED_REPLICAS["follower"].name
PLAIN_RATE_MIN = 1000
"""Someone who writes a lower number without a unit hardly means bytes per second."""
OWNER_RESTORES_WITHIN_S = 2.0

Option = Annotated[
    str,
    typer.Option(
        "--throttle",
        metavar="RATE",
        description="Limit what each broker sends and receives for the moves, such as 10MB/s. "
        "Apply the plan again to change the rate, or with none to lift it.",
    ),
]
type Plan = Mapping[PartitionKey, list[int] | None]


@contextmanager
def throttling(text: str, bootstrap: str, client_config: str) -> Iterator[Throttle]:
    """Yield the throttle that the option asks for, and afterwards undo its changes of Kafka's settings."""
    throttle = Throttle(_rate(text))
    try:
        yield throttle
    finally:
        if throttle.earlier_rates:  # Ctrl-C has closed the first client's connections
            do = "kafka-reassign-partitions --cancel with the same plan, which removes it"
            kafka_admin.ask(bootstrap, client_config, "the throttle is still set", do, throttle.undo)


def _rate(text: str) -> int:
    if not text:
        return 0
    try:
        rate = parse_rate(text)
        if text.strip().replace(".", "").isdecimal() and rate < PLAIN_RATE_MIN:
            raise ValueError(f"{text} needs a unit; use {text}MB/s or {text}B/s")
    except ValueError as error:
        raise opt.usage(f"--throttle: {error}", opt.corrected("--throttle", text, "10MB/s")) from None
    return rate


@dataclass
class Throttle:
    """A rate in bytes per second, which is 0 without the option, and the changes on Kafka that have to be undone."""

    rate: int
    started: set[PartitionKey] = field(default_factory=set)
    earlier_rates: dict[str, dict[str, str | None]] = field(default_factory=dict)
    """The brokers' own settings, by scope."""
    listed: dict[tuple[str, str], list[str]] = field(default_factory=dict)
    """The entries that were added to the lists of throttled replicas, by topic and setting."""
    is_owner: bool = True
    """False if the moves were throttled already, by a command that will remove the throttle."""

    @property
    def _value(self) -> str:
        return str(INT64_MAX if self.rate == UNTHROTTLED else self.rate)

    async def prepare(self, admin: AdminClient, plan: Plan) -> None:
        """Set Kafka's throttle for a plan that is about to start. Do nothing if the cluster is one of ours."""
        if not self.rate or await admin.throttles_moves():
            return
        metadata, partitions = await admin.cluster()
        moving = await admin.moving()
        adding = {where: set(move.adding_replicas) for where, move in moving.items()}
        sources = {
            where: set(partitions[where].replica_nodes) - adding.get(where, set())
            for where in plan.keys() & partitions.keys()
        }
        copies = {where: new for where, old in sources.items() if (new := set(plan[where] or ()) - old)}
        throttled = await _throttled_moves(admin, adding)
        only_changes_rate = all(where in throttled and new == adding[where] for where, new in copies.items())
        if throttled and not only_changes_rate:
            why = f"a throttle applies to {some(partition_name(*where) for where in sorted(throttled))}"
            why += ", and Kafka has only one rate for each broker"
            raise ClusterError(Code.CONFLICT, "another move is in progress", why, suggest("reassign", "status"))
        has_nothing_to_lift = self.rate == UNTHROTTLED and not throttled
        if not copies or has_nothing_to_lift:
            return

        self.is_owner = not throttled
        holders = {where: sources[where] | new for where, new in copies.items()}
        involved = set[int]().union(*holders.values())
        for broker in metadata.brokers:
            if broker.node_id in involved:
                await self._set_rate(admin, f"broker:{broker.node_id}")
        if self.is_owner:
            await self._list(admin, LEADERS, holders)
            await self._list(admin, FOLLOWERS, copies)
            self.started = copies.keys() - adding.keys()
        ending = "cancels the unfinished moves" if self.started else "restores the earlier rate"
        screen.say(f"Kafka cannot remove a throttle by itself, so ending this command early {ending}")

    async def _set_rate(self, admin: AdminClient, scope: str) -> None:
        own = await admin.own_settings(scope)
        await admin.validate_settings(scope, dict.fromkeys(RATES, self._value))
        # This comes before the change, so that `undo` also covers a change that Ctrl-C interrupts.
        self.earlier_rates[scope] = {name: own.get(name) for name in RATES}
        await admin.change_settings(scope, dict.fromkeys(RATES, self._value))

    async def _list(self, admin: AdminClient, setting: str, replicas: Mapping[PartitionKey, set[int]]) -> None:
        """Add replicas to one of their topics' lists of throttled replicas."""
        lists = await _lists(admin, setting, {topic for topic, _ in replicas})
        for (topic, number), brokers in sorted(replicas.items()):
            missing = [f"{number}:{broker}" for broker in sorted(brokers) if not _has(lists[topic], number, broker)]
            self.listed.setdefault((topic, setting), []).extend(missing)
        await _store(admin, setting, {topic: old + self.listed[topic, setting] for topic, old in lists.items()})

    async def undo(self, admin: AdminClient) -> None:
        """Cancel the unfinished moves that this command has started, and restore the settings."""
        moving = await admin.moving()
        if unfinished := self.started & moving.keys():
            errors = await admin.move(dict.fromkeys(unfinished))  # a move to None cancels
            for error in errors.values():
                if error.code is not ErrorCode.NO_REASSIGNMENT_IN_PROGRESS:
                    raise error
            screen.warn(f"cancelled {plural(len(unfinished), 'unfinished move')}, to remove the throttle safely")
        existing = await admin.topic_ids()
        for setting in (LEADERS, FOLLOWERS):
            added = {topic: set(new) for (topic, name), new in self.listed.items() if name == setting}
            lists = await _lists(admin, setting, added.keys() & existing.keys())
            kept = {topic: [each for each in entries if each not in added[topic]] for topic, entries in lists.items()}
            await _store(admin, setting, kept)
        if not self.is_owner:
            await trio.sleep(OWNER_RESTORES_WITHIN_S)  # only the owner knows the rates from before the throttle
        live = {f"broker:{broker.node_id}" for broker in (await admin.cluster())[0].brokers}
        for scope in sorted(self.earlier_rates, key=lambda scope: scope not in live):  # one that is down raises
            if self.is_owner or (await admin.own_settings(scope)).get(RATES[0]) == self._value:
                await admin.change_settings(scope, self.earlier_rates[scope])


async def rates_of(
    admin: AdminClient, moving: Moving, leaders: Mapping[PartitionKey, int], live: set[int]
) -> dict[str, int]:
    """Return the lowest throttle of each throttled move: its own, or that of Kafka's settings at either end."""
    limits = {where: [move.throttle] for where, move in moving.items() if move.adding_replicas}
    for side, rate in THROTTLED_RATE.items():
        lists = await _lists(admin, THROTTLED_REPLICAS[side].name, {topic for topic, _ in limits})
        listed: dict[int, list[PartitionKey]] = defaultdict(list)
        for topic, number in limits.keys() & leaders.keys():
            ends = [leaders[topic, number]] if side == "leader" else moving[topic, number].adding_replicas
            for broker in live.intersection(ends):
                if _has(lists[topic], number, broker):
                    listed[broker].append((topic, number))
        for broker, partitions in listed.items():
            with suppress(KafkaError):  # the user may not be allowed to see a broker's settings
                values = {entry.name: entry.value for entry in await admin.settings(f"broker:{broker}")}
                for where in partitions:
                    limits[where].append(int(values.get(rate.name) or UNTHROTTLED))
    rates = {where: [rate for rate in each if 0 < rate < INT64_MAX] for where, each in limits.items()}
    return {partition_name(*where): min(each) for where, each in rates.items() if each}


async def _throttled_moves(admin: AdminClient, adding: Mapping[PartitionKey, set[int]]) -> set[PartitionKey]:
    """Return the partitions that are being copied to a throttled follower."""
    lists = await _lists(admin, FOLLOWERS, {topic for topic, _ in adding})
    return {
        (topic, number)
        for (topic, number), brokers in adding.items()
        if any(_has(lists[topic], number, broker) for broker in brokers)
    }


def _has(entries: list[str], number: int, broker: int) -> bool:
    return entries == ["*"] or f"{number}:{broker}" in entries


async def _lists(admin: AdminClient, setting: str, topics: set[str]) -> dict[str, list[str]]:
    values = await admin.topic_setting(topics, setting) if topics else {}
    return {topic: values.get(topic, "").replace(",", " ").split() for topic in topics}


async def _store(admin: AdminClient, setting: str, lists: Mapping[str, list[str]]) -> None:
    if lists:
        await admin.change_topics({topic: {setting: ",".join(entries) or None} for topic, entries in lists.items()})
