"""Derives statements about the users' logs and clients from successive samples of the page's values."""

from collections import defaultdict, deque
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.common.samples import ProducerSample, delays_of
from brokerdemo.dashboard.page_state import Values, named
from brokerdemo.dashboard.rebalances import Rebalances
from brokerdemo.observe.fault_report import UsersReport
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.conditions import grouped

WATERMARK_WAITS_NS: Final = NS_PER_S
TRANSACTION_OPEN_NS: Final = 3 * NS_PER_S
CHANGES_MAX: Final = 20
END, HIGH_WATERMARK = 1, 2
"""Positions in a `LogSample`."""

type Dated = tuple[int, t.Statement]


def has_writers(values: Mapping[str, Any]) -> bool:
    """Return True if a user's producer is writing, or was until a fault that still holds it up."""
    return any(producer["is_writing"] for producer in named(values, "producer").values())


def update_delays(users: UsersReport, name: str, producers: Mapping[str, ProducerSample]) -> None:
    """Replace the recorded waits and silences in the report of a fault or a stop with those of a live sample."""
    for client_id, producer in producers.items():
        delays = delays_of(producer, name)
        if delays["wait"]:
            users["gaps"][client_id] = delays["wait"]
        if delays["silence"]:
            users["silences"][client_id] = delays["silence"]


class _AwaitedOffset(NamedTuple):
    """A log end offset that the high watermark has not reached."""

    offset: int
    since_ns: int


class Traffic:
    """The present `conditions` of the logs and the consumers, and the latest `changes` of the groups."""

    def __init__(self) -> None:
        self.conditions: list[t.Statement] = []
        self.changes: deque[Dated] = deque(maxlen=CHANGES_MAX)
        self.rebalances = Rebalances()
        self._awaited: dict[tuple[str, int], _AwaitedOffset] = {}
        """By partition and leader epoch."""
        self._stable_ns: dict[tuple[str, int], int] = {}
        """Since when a partition has had its last stable offset, by both."""

    def observe(self, values: Values, now_ns: int) -> Values:
        """Compare the page's values after a sample with those before it. Return the changes of `rebalances.values`."""
        leaders = {  # by partition: the log of its leader, if that is live and sampled
            name: log
            for name, partition in named(values, "partition").items()
            if (log := values.get(f"log {name} {partition['leader']}"))
            and values.get(f"broker {partition['leader']}", {}).get("state") == "live"
        }
        watermarks = self._waiting_watermarks(leaders, values, now_ns)
        self.conditions = [
            *_silent_members(named(values, "group"), leaders),
            *_copies(leaders, values),
            *watermarks,
            *_unreplicated_writes(values, {name for condition in watermarks for name in condition.subjects}),
            *self._open_transactions(leaders, values, now_ns),
        ]
        self.changes.extend((now_ns, change) for change in self.rebalances.observe(values, now_ns / NS_PER_MS))
        return self.rebalances.take_changes()

    def _waiting_watermarks(self, leaders: Values, values: Values, now_ns: int) -> list[t.PartitionsAre]:
        """Return the partitions whose high watermark has waited for a second, by the in-sync replicas that are behind.

        Under load, the high watermark is nearly always below the log's end. So one end offset is remembered until the
        high watermark reaches it, and the wait for that offset counts.
        """
        before, self._awaited = self._awaited, {}
        waiting = []
        for name, log in leaders.items():
            partition = values[f"partition {name}"]
            offset, since_ns = before.get((name, partition["epoch"]), _AwaitedOffset(0, 0))
            if offset <= log[HIGH_WATERMARK]:
                offset, since_ns = log[END], now_ns
            self._awaited[name, partition["epoch"]] = _AwaitedOffset(offset, since_ns)
            if now_ns - since_ns >= WATERMARK_WAITS_NS:
                # A follower may have the records while its next fetch is delayed, which only the leader knows.
                lagging = values.get(f"lagging {name} {partition['leader']}", ())
                ends = {broker: (values.get(f"log {name} {broker}") or log)[END] for broker in sorted(partition["isr"])}
                behind = (broker for broker, end in ends.items() if end < offset or broker in lagging)
                waiting.append((t.PartitionsAre((), t.PartitionState.WATERMARK_WAITS, tuple(behind)), name))
        return [condition._replace(subjects=names) for condition, names in grouped(waiting)]

    def _open_transactions(self, leaders: Values, values: Values, now_ns: int) -> Iterator[t.PartitionsAre]:
        """Yield the partitions whose last stable offset an open transaction has held back for `TRANSACTION_OPEN_NS`."""
        # A sample has this offset only while it is below the high watermark, so an idle partition has none.
        offsets = ((name, values.get(f"stable {name} {values[f'partition {name}']['leader']}")) for name in leaders)
        held = [(name, offset) for name, offset in offsets if offset is not None]
        self._stable_ns = {key: self._stable_ns.get(key, now_ns) for key in held}
        if names := tuple(name for (name, _), t_ns in self._stable_ns.items() if now_ns - t_ns >= TRANSACTION_OPEN_NS):
            yield t.PartitionsAre(names, t.PartitionState.TRANSACTION_OPEN)


def _silent_members(groups: Values, leaders: Values) -> Iterator[t.MemberSilent]:
    """Yield the members that miss their heartbeats, and the demo consumers that are known to be dead or paused."""
    for name, group in groups.items():
        for member in group["members"]:
            if member["state"] == "live":
                continue
            owned, offsets = member["partitions"], group["offsets"]
            lags = [leaders[own][HIGH_WATERMARK] - offsets[own] for own in owned if own in leaders and own in offsets]
            is_known = len(lags) == len(owned) and min(lags, default=0) >= 0  # an offset may be beyond the end
            lag = sum(lags) if is_known else None
            yield t.MemberSilent(member["letter"], name, member["state"], lag)


def _unreplicated_writes(values: Values, waiting: set[str]) -> Iterator[t.AckedOnlyOn | t.AwaitingAck]:
    """Yield what has become of the writes to partitions that are out, or whose high watermark is `waiting`.

    A healthy partition also has such records, for a millisecond. A dead or paused leader has no current sample.
    """
    only_on: defaultdict[int, dict[str, int]] = defaultdict(dict)
    unanswered: dict[str, int] = {}
    producers = named(values, "producer").values()
    backlog = {name: count for producer in producers for name, count in producer.get("backlog", {}).items()}
    for name, partition in named(values, "partition").items():
        leader = partition["leader"]
        writes = values.get(f"writes {name} {leader}")
        is_held_up = name in waiting or values.get(f"problems {name}", {}).get("outage")
        if not writes or not is_held_up or values[f"broker {leader}"]["state"] in ("dead", "paused"):
            continue
        # A replica without a sample, such as one on another host, may have the records too.
        are_all_sampled = all(f"log {name} {broker}" in values for broker in partition["replicas"])
        if writes["only_here"] and are_all_sampled:
            only_on[leader][name] = writes["only_here"]
        if writes["waiting"]:
            unanswered[name] = writes["waiting"]
    for broker, counts in only_on.items():
        yield t.AckedOnlyOn(tuple(counts), broker, sum(counts.values()))
    if unanswered:
        is_reported = all(backlog.get(name, 0) >= count for name, count in unanswered.items())
        counts = backlog if is_reported else unanswered
        yield t.AwaitingAck(tuple(unanswered), sum(counts[name] for name in unanswered), is_reported)


def _copies(leaders: Values, values: Values) -> Iterator[t.Copying]:
    """Yield the progress of each new replica of a reassignment that is behind its leader, unless its broker is away."""
    for name, move in named(values, "move").items():
        for broker in sorted(set(move["adding"]) - set(values[f"partition {name}"]["isr"])):
            log = values.get(f"log {name} {broker}")
            if log and name in leaders and log[END] < leaders[name][END] and not values[f"broker {broker}"]["away"]:
                yield t.Copying((name,), broker, log[END], leaders[name][END])
