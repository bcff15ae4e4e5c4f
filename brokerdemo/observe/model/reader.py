"""One consumer's reading of one partition, across leaders, connections and rebalances, and its stalls.

A reader is stalled while it reads nothing although the partition has a record for it, or would have one but for an
outage. A stall is a wait that is much longer than those of its group before the fault.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Final, NamedTuple

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.samples import READ_NS, CursorSample, Read
from brokerdemo.observe.model.producers import SENT_WITHIN_NS

UNUSUAL: Final = 1.25
"""A wait or a lag is unusual beyond this multiple of the usual one."""
ACTIVE_NS: Final = 30 * NS_PER_S
"""A consumer that has not fetched a partition for this long no longer reads it."""

type OutagesBetween = Callable[[str, int, int], Sequence[range]]
"""Returns the outages of a partition, as far as they are between two times."""


class Pace(NamedTuple):
    """The time since the previous read, the part of it in which a record was waiting, and the lag."""

    gap_ns: int = 0
    wait_ns: int = 0
    lag: int = 0


@dataclass(slots=True)
class Stall:
    """A time without a read. `groups` has more than one group if their client id does not tell them apart."""

    groups: set[str]
    began_ns: int
    ended_ns: int
    lag: int
    is_ongoing: bool = False
    caught_up_ns: int | None = None

    def lag_at(self, t_ns: int, usual: int) -> int:
        """Estimate the lag, as if it had risen evenly from the usual one until the end, and had then fallen evenly."""
        if t_ns == self.ended_ns or (t_ns > self.ended_ns and self.caught_up_ns is None):
            return self.lag
        if not self.began_ns < t_ns < max(self.ended_ns, self.caught_up_ns or 0):
            return 0
        calm_ns = self.began_ns if t_ns < self.ended_ns else self.caught_up_ns or 0
        return self.lag - max(0, self.lag - usual) * (t_ns - self.ended_ns) // (calm_ns - self.ended_ns)


@dataclass(slots=True, eq=False)
class Reader:
    """`cursor` is the latest one. Its stalls count if they begin in `watched`."""

    cursor: CursorSample
    groups: set[str]
    born_ns: int
    offset: int
    furthest: int = 0
    read_ns: int = 0
    level_ns: int = 0
    """When a sample last showed that it had everything."""
    behind: tuple[int, int] | None = None
    """The time and the log end of the first sample since then."""
    bound: int | None = None
    """While it is stalled: an offset that it cannot have passed."""
    end: int = 0
    recent: deque[Pace] = field(default_factory=lambda: deque(maxlen=32))
    usual: Pace = field(default_factory=Pace)
    watched: tuple[float, float] = (inf, inf)
    stalls: list[Stall] = field(default_factory=list)
    present: Stall | None = None
    """The stall since its last read. Each sample estimates it anew."""
    is_undecided: bool = False
    is_due: bool = False
    """True if a record waits for it, or would but for an outage."""
    is_slowed: bool = False
    """True if the fault is a slow link or disk, whose effect no outage shows."""
    has_left: bool = False
    """True if its connection was closed at the latest sample."""

    @property
    def partition(self) -> str:
        return self.cursor["partition"]

    @property
    def patience_ns(self) -> float:
        return UNUSUAL * self.usual.wait_ns + READ_NS

    def is_active(self, now_ns: int) -> bool:
        return self.present is not None or (not self.has_left and now_ns - self.cursor["asked_ns"] < ACTIVE_NS)

    def left_lag(self, committed: Mapping[str, int]) -> int:
        """Return its lag after its group has gone. Without a commit, its last response counts as read."""
        sent = self.cursor["limit"] if self.cursor["sent_ns"] else 0
        return max(0, self.end - max(self.offset, committed.get(self.partition, sent)))

    def recent_pace(self) -> Pace:
        """Return the second highest of each recent value. The highest may be that of the consumer's start."""
        return Pace(*(sorted(values)[-2:][0] for values in zip(*self.recent, strict=True)))

    def move(self, cursor: CursorSample, offset: int) -> None:
        """Continue with another cursor. If that is further on, a broker has died before it could report some reads."""
        if offset > self.offset:
            self.behind = self.bound = None
        self.cursor, self.offset, self.furthest, self.has_left = cursor, offset, max(self.furthest, offset), False

    def read(self, read: Read, outages: OutagesBetween) -> int:
        """Apply a read, and return the number of records that it has had before."""
        if read.last_ns <= self.read_ns:
            return 0  # from a broker that was paused
        after_ns, now_ns = self.read_ns or self.born_ns, read.first_ns
        began_ns, ended_ns = now_ns, now_ns
        if read.stamped_ns:
            began_ns = max(after_ns, self.level_ns, min(read.written_ns, self.behind[0] if self.behind else now_ns))
            was_out = outages(self.partition, after_ns, now_ns)
            held_ns = was_out[0].start - self.usual.gap_ns if was_out else after_ns if self.is_slowed else now_ns
            if read.stamped_ns > after_ns - SENT_WITHIN_NS:  # the fault may have held up the record in its producer
                began_ns = min(began_ns, max(after_ns, read.stamped_ns, held_ns))
            began_ns, ended_ns = self._longest(min(began_ns, now_ns), now_ns, was_out)
        if self._is_stall(began_ns, ended_ns):
            groups = self.present.groups if self.present else set(self.groups)
            self.stalls.append(Stall(groups, began_ns, ended_ns, read.lag if ended_ns == now_ns else 0))
            self.stalls[-1].caught_up_ns = None if ended_ns == now_ns else ended_ns
        elif self.read_ns and not self._is_catching_up:
            self.recent.append(Pace(now_ns - after_ns, ended_ns - began_ns, read.lag))
        if self._is_catching_up:
            self.stalls[-1].lag = max(self.stalls[-1].lag, read.lag)
            if max(read.left, self.end - read.end_offset) <= UNUSUAL * self.usual.lag:
                self.catch_up(read.last_ns)
        # After a truncation, the same offsets have other records.
        again = min(self.furthest, read.end_offset) - read.offset if self.furthest <= read.offset + read.lag else 0
        self.furthest = max(min(self.furthest, read.offset + read.lag), read.end_offset)
        self.offset, self.read_ns = read.end_offset, read.last_ns
        self.present = self.behind = self.bound = None
        return max(0, again)

    @property
    def _is_catching_up(self) -> bool:
        return bool(self.stalls) and self.stalls[-1].caught_up_ns is None

    def catch_up(self, t_ns: int) -> None:
        for stall in self.stalls:
            stall.caught_up_ns = stall.caught_up_ns or t_ns

    def retire(self, t_ns: int) -> None:
        """Stop following it. A present stall has ended at this time, if it had begun by then."""
        if (stall := self.present) and stall.began_ns < t_ns:
            self.stalls.append(Stall(stall.groups, stall.began_ns, t_ns, stall.lag))
        self.catch_up(t_ns)
        self.groups, self.present, self.is_undecided = set(), None, False

    def _longest(self, due_ns: int, now_ns: int, outages: Sequence[range]) -> tuple[int, int]:
        """Return the longest period since the last read in which a record was due, or was held back by an outage."""
        gap_ns = self.usual.gap_ns
        if not (outages and gap_ns) or outages[0].start - self.read_ns > 2 * gap_ns + SENT_WITHIN_NS:
            return due_ns, now_ns  # there was no steady flow
        began_ns, ended_ns = max(outages[0].start, self.read_ns + gap_ns), outages[-1].stop
        if due_ns <= ended_ns + gap_ns or self.cursor["asked_ns"] < ended_ns:
            return min(began_ns, due_ns), now_ns
        return (began_ns, ended_ns) if ended_ns - began_ns > now_ns - due_ns else (due_ns, now_ns)

    def _is_stall(self, began_ns: int, ended_ns: int) -> bool:
        from_ns, until_ns = self.watched
        is_of_fault = from_ns - self.patience_ns <= began_ns < until_ns or self._is_catching_up
        return is_of_fault and ended_ns > from_ns and ended_ns - began_ns > self.patience_ns

    def look(self, now_ns: int, end: int | None, outages: OutagesBetween, *, has_members: bool) -> None:
        """Estimate the present stall. `end` is the partition's log end, if its leader has answered."""
        cursor, self.has_left = self.cursor, not self.cursor["is_open"]
        is_answer_missing = end is None and not outages(self.partition, now_ns - 1, now_ns)
        if is_answer_missing:
            self.is_undecided = has_members
            return
        is_busy = cursor["is_open"] and cursor["sent_ns"] > self.read_ns  # with a response that it has yet to confirm
        after_ns, offset = (cursor["sent_ns"], cursor["limit"]) if is_busy else (self.read_ns, self.offset)
        after_ns, due_ns = after_ns or self.born_ns, now_ns
        self.end = self.end if end is None else end
        if end is not None and end <= offset:
            self.level_ns, self.behind = now_ns, None
            if not is_busy:
                self.catch_up(self.read_ns)
        elif end is not None and self.behind is None:
            self.behind = now_ns, end
        elif self.behind and now_ns - self.behind[0] > self.patience_ns:
            since_ns, (seen_ns, seen_end) = max(after_ns, self.level_ns), self.behind
            due_ns = since_ns + max(0, seen_ns - since_ns) // max(1, seen_end - offset)  # as if the flow were even
            self.bound = end if self.bound is None else self.bound
        was_out = outages(self.partition, after_ns, now_ns)
        began_ns, ended_ns = self._longest(due_ns, now_ns, was_out)
        before, self.present = self.present, None
        if self._is_stall(began_ns, ended_ns) and (has_members or before):  # a group that leaves is not stalled
            groups, lag = before.groups if before else set(self.groups), max(0, self.end - self.offset)
            is_ongoing = ended_ns == now_ns or self.behind is not None
            self.present = Stall(groups, began_ns, ended_ns, lag, is_ongoing, None if is_ongoing else ended_ns)
        is_late = self.behind is not None and now_ns - after_ns > READ_NS
        self.is_undecided = has_members and (is_late or (bool(was_out) and cursor["asked_ns"] < was_out[-1].stop))
        self.is_due = began_ns < ended_ns == now_ns
