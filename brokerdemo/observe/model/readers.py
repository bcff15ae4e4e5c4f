"""Attributes the brokers' cursors to consumer groups, and says what each fault and stop has meant for them.

A Fetch names no group. Its cursor belongs to the groups that subscribe to the topic, and have a member with its client
id and host. If several consumers of a partition share these, each is followed separately, and a stall counts for all
their groups, until a group commits an offset that the stalled consumer cannot have reached.

A busy broker's answer may miss some samples. Its partitions then stay as they were, until its cursors arrive.
"""

from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from operator import itemgetter
from typing import Final

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.common.moments import STALL_NS
from brokerdemo.common.samples import NAMED_PARTITIONS_MAX, CursorSample, GroupReading, GroupSample, Read
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.fault import Fault
from brokerdemo.observe.model.incident import Member
from brokerdemo.observe.model.reader import OutagesBetween, Reader, Stall
from brokerdemo.observe.model.recovery import needs_load

AFTER_RECOVERY_NS, AFTER_OUTAGE_NS = 10 * NS_PER_S, 60 * NS_PER_S
"""A stall may begin this late, because a consumer learns of a rebalance only with a heartbeat or a timeout."""
BRIEF_NS: Final = 500 * NS_PER_MS
"""A stall of under `STALL_NS` counts only if it begins by this long after the fault's end, or while its reader catches
up. In the moves that follow a fault, it does not count."""
WATCHES_MAX: Final = 10
PEAKS_MAX: Final = 16
"""A lag is added up at about this many moments, because thousands of partitions may have a stall each."""


@dataclass(slots=True, eq=False)
class _Watch:
    """The readers that were active when a fault or a stop began, by group."""

    member: Member
    readers: dict[str, list[Reader]] = field(default_factory=dict)
    again: Counter[Reader] = field(default_factory=Counter)
    left_lags: dict[str, int] = field(default_factory=dict)
    """The lag that each group without members was first seen to have left, or 0 if it had finished."""

    @property
    def until_ns(self) -> float:
        """A stall that begins after this has another cause."""
        member, incident = self.member, self.member.incident
        if member.is_sequel:
            return min(member.next_ns, member.over_ns + STALL_NS)
        ends_ns = incident.recovered_ns + AFTER_RECOVERY_NS, member.shared_over_ns + AFTER_OUTAGE_NS
        return min(member.next_ns, incident.next_ns, max(min(ends_ns), member.over_ns + AFTER_RECOVERY_NS))

    def stalls_of(self, reader: Reader, until_ns: float) -> Iterable[Stall]:
        """Yield the stalls in this watch, and those that follow before the reader has caught up."""
        calm_ns = 0 if self.member.is_sequel else min(until_ns, self.member.over_ns + BRIEF_NS)
        for stall in filter(None, (*reader.stalls, reader.present)):
            is_late_and_long = stall.began_ns < until_ns and stall.ended_ns - stall.began_ns > STALL_NS
            if stall.ended_ns > self.member.t0_ns and (stall.began_ns < calm_ns or is_late_and_long):
                calm_ns = max(calm_ns, stall.caught_up_ns or inf)
                yield stall

    def readers_of(self, group: str) -> list[Reader]:
        """Return a group's readers, without those that have been retired, or that its commits have ruled out."""
        return [reader for reader in self.readers[group] if group in reader.groups]

    def indistinct(self) -> set[Reader]:
        """Return the readers that cannot be told from another one of their partition."""
        on_partition = defaultdict[str, set[Reader]](set)
        for reader in (reader for readers in self.readers.values() for reader in readers if reader.groups):
            on_partition[reader.partition].add(reader)
        return {reader for readers in on_partition.values() for reader in _indistinct(readers)}

    def reading_of(self, group: str, indistinct: set[Reader]) -> GroupReading:
        """Return a group's reading. It names the client id if a stall may be that of another consumer with this id."""
        until_ns, own = self.until_ns, self.readers_of(group)
        stalls = [
            (r, each) for r in self.readers[group] for each in self.stalls_of(r, until_ns) if group in each.groups
        ]
        usual_lags = {reader.partition: reader.usual.lag for reader in own}
        reading = _reading(self.member, stalls, sum(usual_lags.values()))
        shared = indistinct.intersection(own)
        for reader, stall in stalls:
            may_be_of_another_group = len(stall.groups) > 1
            may_be_of_no_group = reader in shared and len(reader.groups) == 1
            if may_be_of_another_group or may_be_of_no_group:
                reading.setdefault("client_id", reader.cursor["client_id"])
        reading["read_again"] = None if shared else sum(self.again[reader] for reader in own)
        return reading

    def note_left_lag(self, group: str, committed: Mapping[str, int], now_ns: int) -> int:
        """Return the lag that a group without members has left. An outage may hide it until its end."""
        if group not in self.left_lags and now_ns < self.until_ns:
            own = self.readers_of(group)
            furthest = {reader.partition: reader for reader in sorted(own, key=lambda reader: reader.offset)}
            lag = sum(reader.left_lag(committed) for reader in furthest.values())
            if lag or not any(reader.is_due for reader in own):
                self.left_lags[group] = lag
        return self.left_lags.get(group, 0)


class Readers:
    """The readers of a cluster."""

    def __init__(self) -> None:
        self._readers: defaultdict[str, list[Reader]] = defaultdict(list)
        """By partition."""
        self._groups: dict[str, GroupSample] = {}
        self._groups_at_answer: dict[str, Mapping[str, GroupSample]] = {}
        """By partition: the groups when its leader last answered. Their commits precede its unreported reads."""
        self._beginning: list[Member] = []
        self._watches: list[_Watch] = []
        self.is_undecided = False
        """True if a group with members is stalled or behind, or may turn out to be."""
        self.is_watching = False
        """True while a later sample may change a reading of a group that has members."""

    def begin(self, member: Member) -> None:
        """Measure a fault or a stop, from the next sample on."""
        if member not in (*self._beginning, *(watch.member for watch in self._watches)):  # as for a second turn
            self._beginning.append(member)

    def sample(
        self,
        now_ns: int,
        cursors: Sequence[CursorSample],
        ends: Mapping[str, int],
        groups: Mapping[str, GroupSample],
        outages: OutagesBetween,
    ) -> dict[str, dict[str, GroupReading]]:
        """Apply what the brokers have reported. Return the readings that may have changed, by fault or stop."""
        earlier = self._groups
        self._groups = {**(earlier if self._watches or self._beginning else {}), **groups}  # a coordinator may be dead
        self._set_periods()
        self._replay(now_ns, cursors, earlier, outages)
        watched = {reader for watch in self._watches for readers in watch.readers.values() for reader in readers}
        for partition, readers in list(self._readers.items()):
            for reader in list(readers):
                has_members = any(map(self._has_members, reader.groups))
                reader.look(now_ns, ends.get(partition), outages, has_members=has_members)
                self._check_commits(reader)
            readers[:] = [each for each in readers if each.groups and (each in watched or each.is_active(now_ns))]
        readings = {watch.member.id: self._readings(watch, now_ns) for watch in self._watches}
        self._close_watches(now_ns, readings)
        self._groups_at_answer |= dict.fromkeys(ends.keys() & self._readers.keys(), self._groups)
        return {name: of_groups for name, of_groups in readings.items() if of_groups}

    def unread(self) -> dict[str, list[tuple[str, int]]]:
        """Return for each group the partitions with records that it has yet to read, each since which sample."""
        unread = defaultdict[str, list[tuple[str, int]]](list)
        for reader in (reader for readers in self._readers.values() for reader in readers):
            for group in reader.groups:
                unread[group] += [(reader.partition, reader.behind[0])] if reader.behind else []
        return unread

    def keep(self, partitions: Container[TopicPartition]) -> None:
        """Stop following the readers of partitions that no longer exist."""
        for name in [name for name in self._readers if TopicPartition.parse(name) not in partitions]:
            self._groups_at_answer.pop(name, None)
            for reader in self._readers.pop(name):
                reader.retire(reader.read_ns)

    def _has_members(self, group: str) -> bool:
        return group in self._groups and bool(self._groups[group]["members"])

    def _earlier_commit(self, group: str, partition: str) -> int:
        """Return what a group had committed in a partition when the leader last answered."""
        return _committed(self._groups_at_answer.get(partition, {}), group, partition)

    def _set_periods(self) -> None:
        for watch in self._watches:
            until_ns = watch.until_ns
            for reader in (reader for readers in watch.readers.values() for reader in readers):
                reader.watched = reader.watched[0], until_ns

    def _replay(
        self, now_ns: int, cursors: Sequence[CursorSample], earlier: Mapping[str, GroupSample], outages: OutagesBetween
    ) -> None:
        """Apply the beginnings of cursors, their reads, and the beginnings of faults, in the order of their times."""
        clients = defaultdict[tuple[str, str, str], set[str]](set)
        for name, group in self._groups.items():
            for client_id, host in {(member["client_id"], member.get("host", "")) for member in group["members"]}:
                for topic in group["topics"]:
                    clients[client_id, host, topic].add(name)
        latest = _merged(cursors)
        bound = {_key(reader.cursor): reader for readers in self._readers.values() for reader in readers}
        for key in bound.keys() & latest.keys():
            bound[key].cursor = latest[key]
        watches = [*self._watches, *(_Watch(member) for member in self._beginning)]
        steps: list[tuple[int, _Watch | CursorSample, Read | None]] = [(w.member.t0_ns, w, None) for w in watches]
        steps += [(each["start"][0], each, None) for each in latest.values() if each["start"] and each["is_open"]]
        steps += [(read[0], each, Read(*read)) for each in latest.values() for read in each["reads"]]
        self._beginning, known = [], {reader for readers in self._readers.values() for reader in readers}
        for t_ns, cursor, read in sorted(steps, key=itemgetter(0)):
            if isinstance(cursor, _Watch):
                self._watch(cursor, earlier, known)
                continue
            reader = bound.get(_key(cursor))
            if reader is None or reader.cursor is not cursor:
                groups = clients.get((*_client(cursor), cursor["partition"].rpartition("/")[0]), set())
                if (reader := self._reader_for(cursor, groups, t_ns, read)) is None:
                    continue
                bound[_key(cursor)] = reader
            if read and (again := reader.read(read, outages)) and self._watches:
                self._watches[-1].again[reader] += again
        del self._watches[:-WATCHES_MAX]

    def _reader_for(self, cursor: CursorSample, groups: set[str], t_ns: int, read: Read | None) -> Reader | None:
        """Return the reader that a cursor continues at this time, or else a new one. Without a group, it has none."""
        partition, offset = cursor["partition"], read.offset if read else (cursor["start"] or (0, 0))[1]
        related = [each for each in self._readers[partition] if each.groups & groups or _is_same(each.cursor, cursor)]
        if any(
            each.cursor["pid"] != cursor["pid"] and each.cursor["first_ns"] > cursor["first_ns"] for each in related
        ):
            return None  # a late report of a former leader
        commits = (min(self._earlier_commit(g, partition), _committed(self._groups, g, partition)) for g in groups)
        is_resumption = offset >= min(commits, default=0)

        def distance(reader: Reader) -> tuple[bool, bool, int]:
            old = reader.cursor
            return old["address"] != cursor["address"], old["pid"] == cursor["pid"], abs(reader.offset - offset)

        left = [each for each in related if _may_continue(each, cursor, t_ns, offset, is_resumption=is_resumption)]
        if (reader := min(left, key=distance, default=None)) is not None:
            reader.groups = set(groups or reader.groups)
            reader.move(cursor, offset)
        elif groups:
            self._readers[partition].append(reader := Reader(cursor, set(groups), t_ns, offset))
        return reader

    def _check_commits(self, reader: Reader) -> None:
        """Rule out the groups that have committed an offset which a stalled reader cannot have reached."""
        if (stall := reader.present) is None or reader.bound is None:
            return
        groups = {name for name in reader.groups if self._earlier_commit(name, reader.partition) <= reader.bound}
        if groups:
            reader.groups, stall.groups = groups, groups & stall.groups
            return
        # Either it had no group, or its group has gone on from an unexpected offset, as after a reset.
        heirs = (each.born_ns for each in self._readers[reader.partition] if each.groups & reader.groups)
        reader.retire(min((born_ns for born_ns in heirs if born_ns > stall.began_ns), default=reader.read_ns))

    def _watch(self, watch: _Watch, earlier: Mapping[str, GroupSample], known: set[Reader]) -> None:
        """Begin to measure the active readers of the groups that have members, against their pace until now.

        A watch that has begun gets only the readers that a late answer has just revealed, which are not yet `known`.
        """
        member, is_new = watch.member, watch not in self._watches
        candidates = (each for readers in self._readers.values() for each in readers if is_new or each not in known)
        active = [each for each in candidates if each.is_active(member.t0_ns)]
        added = defaultdict[str, list[Reader]](list)
        for reader in active:
            for group in reader.groups:
                if reader.present or self._has_members(group) or (group in earlier and earlier[group]["members"]):
                    added[group].append(reader)
        paces, until_ns = {reader: reader.recent_pace() for reader in active}, watch.until_ns
        for group, readers in added.items():
            watch.readers.setdefault(group, []).extend(readers)
            wait_ns = max(paces[reader].wait_ns for reader in readers)
            for reader in readers:
                is_watched = reader.watched[0] < member.t0_ns <= reader.watched[1] or reader.present is not None
                reader.is_slowed = isinstance(member, Fault) and needs_load(member)
                reader.usual = paces[reader]._replace(wait_ns=wait_ns)
                reader.watched = reader.watched[0] if is_watched else member.t0_ns, until_ns
        if is_new and (watch.readers or any(map(self._has_members, self._groups))):
            self._watches.append(watch)

    def _readings(self, watch: _Watch, now_ns: int) -> dict[str, GroupReading]:
        """Return the reading of each group."""
        indistinct, readings = watch.indistinct(), {}
        for group in sorted(watch.readers):
            reading = readings[group] = watch.reading_of(group, indistinct)
            if self._has_members(group):
                watch.left_lags.pop(group, None)
                continue
            reading["is_gone"] = True
            committed = self._groups[group]["offsets"] if group in self._groups else {}
            if left_lag := watch.note_left_lag(group, committed, now_ns):
                reading["left_lag"] = left_lag
        return readings

    def _close_watches(self, now_ns: int, readings: Mapping[str, Mapping[str, GroupReading]]) -> None:
        """Forget the watches whose readings are final, and say whether more samples are needed."""
        remaining = []
        self.is_undecided = self.is_watching = False
        for watch in self._watches:
            behind = [reading for reading in readings[watch.member.id].values() if reading["caught_up_ms"] is None]
            is_open = now_ns < watch.until_ns
            readers = (reader for readers in watch.readers.values() for reader in readers)
            is_undecided = is_open and any(reader.is_undecided for reader in readers)
            self.is_undecided |= is_undecided or any(not reading.get("is_gone") for reading in behind)
            self.is_watching |= self.is_undecided or is_open
            if is_open or behind or any(watch.left_lags.values()):  # such a group may return
                remaining.append(watch)
        self._watches = remaining
        oldest_ns = min((watch.member.t0_ns for watch in remaining), default=inf)
        for reader in (reader for readers in self._readers.values() for reader in readers):
            reader.stalls = [stall for stall in reader.stalls if (stall.caught_up_ns or inf) >= oldest_ns]


def _key(cursor: CursorSample) -> tuple[object, ...]:
    return cursor["pid"], cursor["address"], cursor["partition"], cursor["first_ns"]


def _merged(cursors: Iterable[CursorSample]) -> dict[tuple[object, ...], CursorSample]:
    """Return one report of each cursor. A broker's late answer comes in the same sample as its next one."""
    merged: dict[tuple[object, ...], CursorSample] = {}
    for cursor in cursors:
        if (late := merged.get(_key(cursor))) is not None:
            cursor = {**cursor, "start": late["start"] or cursor["start"], "reads": late["reads"] + cursor["reads"]}
        merged[_key(cursor)] = cursor
    return merged


def _client(cursor: CursorSample) -> tuple[str, str]:
    return cursor["client_id"], cursor["address"].rpartition(":")[0]


def _is_same(one: CursorSample, other: CursorSample) -> bool:
    return _client(one) == _client(other)


def _committed(groups: Mapping[str, GroupSample], group: str, partition: str) -> int:
    return groups[group]["offsets"].get(partition, 0) if group in groups else 0


def _may_continue(reader: Reader, cursor: CursorSample, t_ns: int, offset: int, *, is_resumption: bool) -> bool:
    """Return True if a reader's cursor had stopped by this time, and the reader can have gone on at this offset."""
    old = reader.cursor
    if old["pid"] != cursor["pid"]:  # that broker may have sent more than it could report
        has_stopped = all(Read(*read).first_ns <= t_ns for read in old["reads"])
        return has_stopped and is_resumption and (reader.bound is None or offset <= reader.bound)
    has_stopped = old["asked_ns"] <= t_ns and old["asked_ns"] <= cursor["first_ns"]
    return has_stopped and (old["address"] == cursor["address"] or (is_resumption and offset <= old["limit"]))


def _indistinct(of_partition: set[Reader]) -> Iterable[Reader]:
    """Yield the readers of a partition that cannot be told from the others that may be in their groups."""
    for reader in of_partition:
        if len(reader.groups) > 1:
            yield reader
            continue
        rivals = [other for other in of_partition if reader.groups <= other.groups]
        if len(rivals) > len(set[str]().union(*(other.groups for other in rivals))):
            yield reader


def _peak_lag(stalls: Sequence[tuple[Reader, Stall]]) -> int:
    """Return the highest lag that the stalled partitions had at one time. That is at the end of some stall."""

    def total_at(t_ns: int) -> int:
        lags = Counter[str]()
        for reader, stall in stalls:
            lags[reader.partition] = max(lags[reader.partition], stall.lag_at(t_ns, reader.usual.lag))
        return lags.total()

    ends_ns = sorted({stall.ended_ns for _, stall in stalls}, reverse=True)
    highest = max((stall for _, stall in stalls), key=lambda stall: stall.lag)
    return max(map(total_at, [highest.ended_ns, *ends_ns[:: 1 + len(ends_ns) // PEAKS_MAX]]))


def _reading(member: Member, stalls: Sequence[tuple[Reader, Stall]], usual_lag: int) -> GroupReading:
    """Add up the stalls of a group."""

    def length_ns(stall: Stall) -> int:
        return stall.ended_ns - max(stall.began_ns, member.incident_ns)

    ordered = sorted(stalls, key=lambda pair: (pair[1].is_ongoing, length_ns(pair[1])), reverse=True)
    longest = max((stall for _, stall in stalls), key=length_ns, default=None)
    caught_up = [stall.caught_up_ns or inf for _, stall in stalls]
    reading = GroupReading(
        stalled_ms=0, partitions=[], is_ongoing=False, peak_lag=usual_lag, caught_up_ms=0, read_again=0
    )
    if longest is None:
        return reading
    notable = [pair for pair in ordered if pair[1].is_ongoing or 2 * length_ns(pair[1]) >= length_ns(longest)]
    reading["stalled_ms"] = round(length_ns(longest) / NS_PER_MS, 1)
    reading["partitions"] = [*dict.fromkeys(reader.partition for reader, _ in notable)][:NAMED_PARTITIONS_MAX]
    reading["is_ongoing"] = ordered[0][1].is_ongoing
    reading["peak_lag"] = _peak_lag(stalls)
    reading["reading_ms"] = None if reading["is_ongoing"] else member.ms(max(stall.ended_ns for _, stall in notable))
    reading["caught_up_ms"] = None if inf in caught_up else member.ms(max(caught_up))
    return reading
