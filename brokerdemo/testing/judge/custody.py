"""Follows each input through the topics of its service, to find when the service could last have read it again.

A crash loses nothing as long as the input is uncommitted, or its own copy is acknowledged and uncommitted in a
*relay*: a topic that the service both writes and reads, such as one for retries, a repartition or an outbox. An input
is *released* when neither holds any more, and its output must be safe by then.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import accumulate
from math import inf
from typing import NamedTuple

from brokerdemo.common.errors import ClusterError
from brokerdemo.testing.judge.expectations import Expectation, WrongExpectationError
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.matching import Match, TopicRecord, UnknownFieldError
from brokerdemo.testing.judge.observation import Observation, Output
from brokerdemo.testing.judge.reads import Group
from brokerdemo.testing.judge.records import RETRY_NS, SentBatch
from brokerdemo.testing.judge.ties import Ties


class Hold(NamedTuple):
    """For how long the service has held one input. A time is `inf` if it has not come."""

    committed_ns: float = inf
    """When the offset of the input itself was committed."""
    released_ns: float = inf
    """Until when the input was certainly safe."""
    latest_ns: float = inf
    """Until when it may have been safe, if a doubtful relay counts too."""
    doubt: str = ""
    """Why those two times differ, and which option would decide."""
    waits_in: str = ""
    """The relay from which the service has yet to finish the input."""
    released_in: str = ""
    """The relay in which the last copy of the input was committed, if it has gone through one."""
    is_given_up: bool = False
    """True if the service will not come back to the input."""


class GroupChange(NamedTuple):
    previous: str
    new: str


class _Copy(NamedTuple):
    """A record in a relay."""

    safe_ns: float
    committed_ns: float
    topic: str
    doubt: str = ""
    read_ns: float = 0
    """When a reader first got it, or 0 if that shows nothing."""


class Custody:
    """The commits of one service. Raises `WrongExpectationError` if the user has named a group that does not exist."""

    def __init__(self, observation: Observation, ties: Ties, outputs: Mapping[TopicRecord, Output]) -> None:
        self._observation = observation
        self._history = observation.history
        self._ties = ties
        self._outputs = outputs
        batches = [output.batch for output in outputs.values() if output.batch]
        candidates = _service_groups(ties.expectation, self._history, batches)
        self.group = max(candidates, key=self._fit, default=None) if len(candidates) != 1 else candidates[0]
        """The consumer group of the service, or None if it reads its input without one."""
        self.rivals = [group.name for group in candidates if group is not self.group]
        """The other consumer groups that read the input and might have been the service."""
        self.has_commits = self.group is not None and ties.expectation.inputs in self.group.committed_topics

    def _fit(self, group: Group) -> tuple[int, int]:
        """Rank a group by how well its commits follow the outputs.

        On a tie, more commits win, so that a group which commits nothing does not hide a service whose commits are all
        too early.
        """
        in_time = commits = 0
        for inputs, outputs in self._ties.matching.matches:
            commits_ns = sorted(t_ns for record in inputs if (t_ns := self._commit_ns(group, record)) < inf)
            safe_ns = sorted(self._outputs.get(record, Output()).safe_ns for record in outputs)
            in_time += sum(safe <= commit for safe, commit in zip(safe_ns, commits_ns, strict=False))
            commits += len(commits_ns)
        return in_time, commits

    def _commit_ns(self, group: Group | None, record: TopicRecord) -> float:
        cursor = group and group.cursors.get(record.topic_partition)
        commit = cursor and cursor.commit_of(record.offset)
        return commit.t_ns if commit and commit.t_ns <= self._observation.until_ns else inf

    def is_before_start(self, record: TopicRecord) -> bool:
        """Return whether the service's group has begun to read at a later offset."""
        cursor = self.group and self.group.cursors.get(record.topic_partition)
        return bool(cursor and cursor.start and record.offset < cursor.start)

    def of(self, record: TopicRecord) -> Hold:
        committed_ns = self._commit_ns(self.group, record)
        if not self.relays:
            is_given_up = committed_ns < inf or self._has_moved_past(record)
            return Hold(committed_ns, committed_ns, committed_ns, is_given_up=is_given_up)
        own = sorted(self._doubted_if_bypassed(copy, record) for copy in self._copies.get(record, ()))
        if own and record in self._observation.accepted_ns:  # until then, the caller of the feed would try again
            committed_ns = max(own[0].safe_ns, self._observation.accepted_ns[record])
        possible = own
        for _ in self._untied if committed_ns < inf else ():  # each of these relays may be one step of the input's way
            latest_ns, _ = _release(committed_ns, possible)
            possible = sorted({*possible, *self._possible_copies(record, latest_ns)})
        has_had_time = self._observation.is_time_up and self._ties.inputs_ns[record] <= self._observation.due_ns
        waits_in = next((copy.topic for copy in possible if self._is_waiting(copy, has_had_time=has_had_time)), "")
        released_ns, released_in = _release(committed_ns, [copy for copy in own if not copy.doubt])
        return Hold(
            committed_ns=committed_ns,
            released_ns=released_ns,
            latest_ns=_release(committed_ns, possible)[0],
            doubt=next((copy.doubt for copy in possible if copy.doubt), ""),
            waits_in=waits_in,
            released_in=released_in,
            is_given_up=not waits_in and (committed_ns < inf or self._has_moved_past(record)),
        )

    def _doubted_if_bypassed(self, copy: _Copy, record: TopicRecord) -> _Copy:
        """Doubt a copy if all outputs of its input were sent before anybody read it, as with an audit log."""
        batches = [self._outputs.get(output, Output()).batch for output in self._ties.outputs.get(record, ())]
        if self._ties.is_exact and batches and all(batch and batch.first_sent_ns < copy.read_ns for batch in batches):
            why = (
                f"the outputs do not come from their copies in {copy.topic}; accept at-risk if they would after a crash"
            )
            return copy._replace(doubt=why)
        return copy

    def _possible_copies(self, record: TopicRecord, until_ns: float) -> Iterator[_Copy]:
        """Yield one copy for each relay whose records name no input, if any of them came while this one was held."""
        for copies in self._untied:
            before = bisect_right(copies, until_ns, key=lambda copy: copy.safe_ns)
            if before and copies[before - 1].safe_ns > self._ties.inputs_ns[record]:
                yield copies[before - 1]

    @property
    def has_copies(self) -> bool:
        return bool(self._copies)

    @property
    def has_doubtful_copies(self) -> bool:
        return any(copy.doubt for _, copy in self._relayed)

    @cached_property
    def of_any(self) -> Hold:
        """The hold on an input that cannot be named, because the outputs are compared as a whole."""
        waits_in = next((copy.topic for _, copy in self._relayed if self._is_waiting(copy)), "")
        return Hold(waits_in=waits_in, is_given_up=not waits_in and self._observation.is_finished)

    def _is_waiting(self, copy: _Copy, *, has_had_time: bool = False) -> bool:
        """Return whether the service may yet finish an input from a copy. A changelog has no commit to show that."""
        if copy.topic in self._consumed_relays:
            return copy.committed_ns == inf
        return not self._observation.is_finished and not has_had_time

    @cached_property
    def _consumed_relays(self) -> set[str]:
        return set(filter(self._history.reads.is_read_by_group, self.relays))

    # --- inputs that are given up without a commit

    def _has_moved_past(self, record: TopicRecord) -> bool:
        if self.regrouped_at(record):
            return True
        if self.has_commits:  # its next start would read the input again, unless it has begun at a later offset
            return self._observation.is_finished and self.is_before_start(record)
        return self._observation.is_finished or record.offset in self._answered_spans.get(record.partition, ())

    @cached_property
    def _answered_spans(self) -> Mapping[int, range]:
        """For each partition, the offsets between the first and the last input that has an output.

        Without commits, only a gap in the outputs shows that the service has moved past an input. Only outputs that are
        older than `RETRY_NS` count, so that a retry of the missing output has had its time.
        """
        if self._observation.inputs_ns is not None or self._observation.references is not None:
            return {}  # we have fed the service, so we also learn when it has finished
        settled_ns, done = self._observation.until_ns - RETRY_NS, defaultdict(list)
        for inputs, outputs in self._ties.matching.matches:
            # If inputs share an identifier, an output does not show which of them was processed.
            if len(inputs) == 1 and any(self._outputs[record].safe_ns < settled_ns for record in outputs):
                done[inputs[0].partition].append(inputs[0].offset)
        return {partition: range(min(offsets), max(offsets)) for partition, offsets in done.items()}

    def regrouped_at(self, record: TopicRecord) -> GroupChange | None:
        """Return the change of group by which the service has skipped an input, as with a random `group.id`.

        Example: the old group has committed the offsets 0 to 2, and the new one begins at 4. Offset 3 is skipped.
        """
        for old, new in self._restarts:
            before, after = old.cursors.get(record.topic_partition), new.cursors.get(record.topic_partition)
            if before and after and before.committed <= record.offset < (after.start or 0):
                return GroupChange(old.name, new.name)
        return None

    @cached_property
    def _restarts(self) -> list[tuple[Group, Group]]:
        """Each group that has ended, with one that began after it. Mere counting does not show the skipped inputs."""
        groups = () if self._ties.matching.only_counted else self._history.reads.groups.values()
        return [
            (old, new) for old in groups for new in groups if self.group in (old, new) and old.last_ns < new.first_ns
        ]

    # --- relays

    @cached_property
    def relays(self) -> Mapping[str, str]:
        """The topics from which the service may finish an input, each with the reason to doubt that, if any."""
        service, reads = self._ties.service, self._history.reads
        named = {*service.named_topics, self._ties.expectation.inputs, *self._ties.expectation.output_topics}
        inputs = self._ties.expectation.inputs
        relays = {inputs: ""} if service.has_our_inputs and inputs in relay_topics(self._history) else {}
        for topic in sorted(relay_topics(self._history) - named):
            is_read_by_service = self.group is not None and self.group.has_started_in(topic)
            if service.is_alone or is_read_by_service or topic in service.reads or topic.endswith("-changelog"):
                relays[topic] = ""
            elif topic in reads.committed_topics and not self._ties.expectation.group:
                option = service.written(f"--reads {topic}", f'"{topic}" in reads')
                relays[topic] = f"another group reads their copies in {topic}; if that is the service too, add {option}"
        return relays

    @cached_property
    def _relayed(self) -> list[tuple[TopicRecord | None, _Copy]]:
        """The records of the relays, each after the input whose copy it is, or None if it names no single input."""
        return [pair for topic, doubt in self.relays.items() for pair in self._copies_in(topic, doubt)]

    def _copies_in(self, topic: str, doubt: str) -> Iterator[tuple[TopicRecord | None, _Copy]]:
        stored, logs = self._observation.stored_in(topic), self._observation.logs
        if topic == self._ties.expectation.inputs:
            stored = {record: output for record, output in stored.items() if output.batch}
        readers = [group for group in self._history.reads.groups.values() if topic in group.committed_topics]
        readers = [self.group] if self.group in readers else readers

        def copy(record: TopicRecord, output: Output, why: str) -> _Copy:
            commit_ns = max((self._commit_ns(reader, record) for reader in readers), default=inf)
            # A changelog is read only after a crash, and an older record may have been read before the history began.
            shows_read = output.batch is not None and topic in self._consumed_relays
            read_ns = self._history.reads.first_read_ns(record.topic_partition, record.offset) if shows_read else 0
            # Without an acknowledgement, the service has relied on luck.
            is_unconfirmed = output.batch is not None and output.batch.lacks_acknowledgement
            return _Copy(inf if is_unconfirmed else output.safe_ns, commit_ns, topic, why, read_ns)

        if matches := self._matches(topic, stored):
            yield from ((inputs[0], copy(each, stored[each], doubt)) for inputs, records in matches for each in records)
        else:
            option = self._ties.service.written("--decode", "decode=")
            why = f"the records of {topic} do not show which inputs they save; {option} can make their ids readable"
            yield from ((None, copy(record, output, why)) for record, output in stored.items())
        # Kafka Streams deletes the records that it has finished.
        why = f"their copies in {topic} may have been deleted; accept at-risk if the service deletes finished records"
        for batch in self._history.writes.batches:
            is_in_relay = batch.partition.topic == topic and batch.is_delivered and batch.partition in logs
            if is_in_relay and batch.offset < logs[batch.partition].start:
                output = Output(batch.committed_ns or batch.acked_ns, batch)
                yield from ((None, copy(record, output, why)) for record in batch.named_records())

    def _matches(self, topic: str, records: Collection[TopicRecord]) -> list[Match]:
        """Return the records of a relay that name one input, as they are or else by the user's ids and decoder."""
        ties = self._ties
        for is_raw in (True, False):
            with suppress(ClusterError, UnknownFieldError):  # those are meant for the inputs and the outputs
                matcher = ties.service.matcher(ties.expectation, topic, is_raw=is_raw)
                matches = matcher.match(list(ties.inputs_ns), list(records)).matches
                answered = [match for match in matches if match.outputs]
                if answered and all(len(match.inputs) == 1 for match in answered):
                    return answered
        return []

    @cached_property
    def _copies(self) -> Mapping[TopicRecord, list[_Copy]]:
        copies = defaultdict(list)
        for source, copy in self._relayed:
            if source is not None:
                copies[source].append(copy)
        return copies

    @cached_property
    def _untied(self) -> list[list[_Copy]]:
        """The records of each relay that names no input, by their time. Each has the latest commit up to itself."""
        untied = sorted(copy for source, copy in self._relayed if source is None)
        by_topic = ([copy for copy in untied if copy.topic == topic] for topic in self.relays)
        return [list(accumulate(copies, _with_later_commit)) for copies in by_topic if copies]


def relay_topics(history: ProgramHistory) -> set[str]:
    """Return the topics that the clients both write and read. Kafka Streams reads a changelog only after a crash."""
    reads, written = history.reads, {topic for topic, _ in history.writes.partitions}
    return {
        each for each in written if each in reads.topics or reads.is_read_by_group(each) or each.endswith("-changelog")
    }


def _with_later_commit(earlier: _Copy, copy: _Copy) -> _Copy:
    return copy._replace(committed_ns=max(earlier.committed_ns, copy.committed_ns))


def _release(committed_ns: float, copies: Sequence[_Copy]) -> tuple[float, str]:
    """Return when a chain of copies, in the order in which they became safe, has ended, and in which relay."""
    released_ns, topic = committed_ns, ""
    for copy in copies:
        if copy.safe_ns <= released_ns <= copy.committed_ns:
            released_ns, topic = copy.committed_ns, copy.topic
    return released_ns, topic


# --- which group is the service


def _service_groups(expectation: Expectation, history: ProgramHistory, batches: list[SentBatch]) -> list[Group]:
    """Return the consumer groups that may belong to the service that wrote the output `batches`.

    Other groups, such as that of an audit tool, may read the same input. Unless the user has named the group, each
    clue narrows the candidates, the strongest first. A clue that fits no candidate is ignored.
    """
    groups = [group for group in history.reads.groups.values() if group.has_started_in(expectation.inputs)]
    if expectation.group is not None and history.requests:
        if named := [group for group in groups if group.name == expectation.group]:
            return named
        readers = ", ".join(group.name for group in groups) or "none"
        raise WrongExpectationError(f"no group {expectation.group!r} read {expectation.inputs} (groups: {readers})")
    for clue in (_committed_by_the_writer, _present_during_the_writes, _sharing_a_client_id):
        if fitting := clue(groups, batches):
            groups = fitting
    return groups


def _committed_by_the_writer(groups: list[Group], batches: list[SentBatch]) -> list[Group]:
    """Return the groups whose offsets the producers of the outputs commit in their transactions."""
    producer_ids = {batch.fields.producer_id for batch in batches if batch.producer is not None}
    return [group for group in groups if group.producer_ids & producer_ids]


def _present_during_the_writes(groups: list[Group], batches: list[SentBatch]) -> list[Group]:
    """Return the groups that were active for at least half as many outputs as any other group.

    Example: a test reads the input with a group of its own, after the service has written all of its outputs.
    """
    seen = {group: sum(group.first_ns <= batch.first_sent_ns <= group.last_ns for batch in batches) for group in groups}
    return [group for group in groups if 2 * seen[group] >= max(seen.values())]


def _sharing_a_client_id(groups: list[Group], batches: list[SentBatch]) -> list[Group]:
    """Return the groups whose consumers have the same `client.id` as a producer of the outputs."""
    client_ids = {batch.client_id for batch in batches}
    return [group for group in groups if group.client_ids & client_ids]
