"""What the requests of a program say about it, and the settings that follow. No broker is needed for that."""

from pathlib import Path
from typing import Any

import pytest

from brokerdemo.certify.advice import advise
from brokerdemo.certify.certification import TITLES
from brokerdemo.certify.history import Findings, ProgramHistory
from brokerdemo.certify.records import NS_PER_MS, NS_PER_S, OffsetRanges, not_copied
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.record_batch import BatchHeader, Record

WHERE = {"topic": "t", "partition": 0}
NOT_ENOUGH_REPLICAS = 19
MESSAGE_TOO_LARGE = 10


class Program:
    """A program whose requests are written down here, and the log of its one partition. Times are in ms."""

    def __init__(self) -> None:
        self.history = ProgramHistory(wall_clock_ns=0)
        self.log: dict[int, BatchHeader] = {}
        self.events: list[dict[str, Any]] = []
        self.requests = 0
        self.client = "127.0.0.1:1"

    def ask(self, at_ms: int, api: str, *, broker: int = 1, waited_ms: int = 0, **fields: Any) -> None:
        asked_ns = (at_ms - waited_ms) * NS_PER_MS
        about = {
            "broker": broker,
            "client": self.client,
            "client_id": "app",
            "correlation_id": self.requests,
            "api": api,
        }
        self.history.add({"t_ns": at_ms * NS_PER_MS, "asked_ns": asked_ns, **about, **fields})

    def write(
        self, at_ms: int, *, made_ms: int | None = None, acks: int = -1, error: int | None = 0, stored: bool = True,
        broker: int = 1,
    ) -> None:  # fmt: skip
        """Send a batch of one record, which was made at `made_ms`; with `error` None there is no answer."""
        made_ms = at_ms if made_ms is None else made_ms
        record = Record(b"%d" % made_ms, timestamp_ms=made_ms)
        self.send(at_ms, [record], acks=acks, error=error, stored=stored, broker=broker)

    def send(
        self, at_ms: int, records: list[Record], *, acks: int = -1, error: int | None = 0, stored: bool = True,
        broker: int = 1,
    ) -> None:  # fmt: skip
        """Send a batch."""
        offset = max((header.last_offset + 1 for header in self.log.values()), default=0)
        header = record_batch.read_header(record_batch.build(records, base_offset=offset))
        ids = [record.timestamp_ms for record in records]
        sent = {**WHERE, "crc": header.crc, "records": len(records), "producer_id": -1, "ids": ids}
        sent["first_timestamp_ms"] = header.base_timestamp_ms
        self.requests += 1
        self.ask(at_ms, "Produce", broker=broker, acks=acks, batches=[sent])
        if stored and not error:
            self.log[offset] = header
        if error is not None:
            self.ask(at_ms, "Produce", broker=broker, produced=[{**WHERE, "error": error, "offset": offset}])

    def read(self, at_ms: int, begin: int, end: int) -> None:
        found = {"next_offset": end, "first_timestamp_ms": at_ms} if end > begin else {}
        self.ask(at_ms, "Fetch", fetched=[{**WHERE, "error": 0, "offset": begin, **found}])

    def commit(self, at_ms: int, offset: int) -> None:
        self.ask(at_ms, "OffsetCommit", group="g", committed=[{**WHERE, "error": 0, "offset": offset}])

    def leader(self, at_ms: int, broker: int) -> None:
        self.events.append({"event": "leader_started", "t_ns": at_ms * NS_PER_MS, "broker": broker, **WHERE})

    def judge(self) -> tuple[Findings, list[str]]:
        found = self.history.findings({("t", 0): self.log})
        return found, [one.setting for one in advise(found, self.history, self.events)]


@pytest.fixture
def program() -> Program:
    """It has written two records and read them, and now there is a fault."""
    one = Program()
    one.write(100)
    one.write(200)
    one.ask(250, "JoinGroup")
    one.read(300, 0, 2)
    one.history.begin(1000 * NS_PER_MS)
    return one


def test_a_program_without_faults_of_its_own(program: Program) -> None:
    program.write(1100)
    program.read(1150, 2, 3)
    program.commit(1200, 3)
    found, advice = program.judge()
    assert (found.acked, found.read, advice) == (1, 1, [])
    assert (found.lost, found.given_up, found.skipped) == ([], [], {})
    assert found.stored_twice + found.read_twice == 0


def test_what_a_killed_program_is_told_is_no_progress(program: Program) -> None:
    program.history.killed(1010 * NS_PER_MS)
    program.read(1030, 2, 2)  # the broker has not noticed yet
    assert program.history.unfinished(1020 * NS_PER_MS, 1040 * NS_PER_MS) == ["to write a record", "to read t/0"]
    program.client = "127.0.0.1:2"
    for at_ms in (1500, 2100):
        program.write(at_ms)
        program.read(at_ms + 50, len(program.log) - 1, len(program.log))
    assert program.history.unfinished(1020 * NS_PER_MS, 2200 * NS_PER_MS) == []


@pytest.mark.parametrize(("acks", "setting"), [(1, "acks=all"), (0, "acks=all"), (-1, "")])
def test_lost_records(program: Program, acks: int, setting: str) -> None:
    program.write(1100, acks=acks, stored=False, error=None if acks == 0 else 0)
    program.write(1200)
    found, advice = program.judge()
    assert (len(found.lost), advice) == (1, [setting])
    program.history.begin(2000 * NS_PER_MS)
    assert program.judge()[0].lost == [], "a record is lost once"


def test_records_that_were_given_up(program: Program) -> None:
    program.write(1100, error=NOT_ENOUGH_REPLICAS)
    program.write(1200)
    found, advice = program.judge()
    assert (len(found.given_up), advice) == (1, ["retries"])

    program.history.begin(2000 * NS_PER_MS)
    for at_ms in (2100, 2200, 2300):
        program.write(at_ms, made_ms=2100, error=NOT_ENOUGH_REPLICAS)
    assert program.judge()[1] == ["delivery.timeout.ms"]

    program.history.begin(2500 * NS_PER_MS)
    program.write(2600, error=None, stored=False)
    assert program.judge()[1] == ["delivery.timeout.ms"], "nobody has answered"

    program.history.begin(3000 * NS_PER_MS)
    program.write(3100, error=MESSAGE_TOO_LARGE)
    assert program.judge()[1] == [""], "no retry helps"


def test_a_record_that_was_given_up_counts_once(program: Program) -> None:
    """A client without idempotence fills other batches before it sends again."""
    first, second, third = (record_batch.Record(b"%d" % n, timestamp_ms=1100 + n) for n in range(3))
    program.send(1100, [first], error=NOT_ENOUGH_REPLICAS)
    program.send(1200, [first, second], error=NOT_ENOUGH_REPLICAS)
    program.send(1300, [first, second, third], error=NOT_ENOUGH_REPLICAS)
    program.send(1400, [third])
    found, _ = program.judge()
    assert sum(batch.records for batch in found.given_up) == 2


def test_a_client_that_hangs_waits_for_ever(program: Program) -> None:
    found = program.history.findings({("t", 0): program.log}, 9000 * NS_PER_MS, runs=True)
    assert program.history.unfinished(1100 * NS_PER_MS, 9000 * NS_PER_MS)
    assert found.longest_wait is not None
    assert (found.longest_wait.is_over, found.longest_wait.ms) == (False, 8000)


def test_one_more_record_is_not_a_rhythm(program: Program) -> None:
    program.write(1500)
    program.write(1510)  # what it had collected
    assert "to write a record" in program.history.unfinished(1400 * NS_PER_MS, 9000 * NS_PER_MS)


def test_timestamps_that_the_program_sets_are_not_the_time_of_sending() -> None:
    program = Program()
    for at_ms in (1000, 2000, 3000):
        program.write(at_ms, made_ms=5 + at_ms // 1000)
    program.history.begin(3500 * NS_PER_MS)
    program.write(4001, made_ms=77)
    found, _ = program.judge()
    assert found.longest_wait is not None
    assert found.longest_wait.ms == 1


def test_equal_records_are_several() -> None:
    program = Program()
    program.history.begin(500 * NS_PER_MS)
    for at_ms in (1000, 2000, 3000):
        program.write(at_ms, made_ms=7)
    found, advice = program.judge()
    assert (found.acked, found.stored_twice, advice) == (3, 0, [])


def test_records_that_are_sent_again(program: Program) -> None:
    program.write(1100, error=NOT_ENOUGH_REPLICAS)
    assert program.history.unfinished(1050 * NS_PER_MS, 1200 * NS_PER_MS) == [
        "to write a record",
        "to read t/0",
        "to write to t/0",
    ]
    program.write(1300, made_ms=1100)
    program.write(1900)
    assert program.history.unfinished(1050 * NS_PER_MS, 2000 * NS_PER_MS) == ["to read t/0"]
    assert program.judge()[1] == []

    program.write(2100, error=None)  # stored, but its leader died before it could say so
    program.write(2200, made_ms=2100)
    found, advice = program.judge()
    assert (found.stored_twice, advice) == (1, ["enable.idempotence=true"])


def test_records_that_are_skipped(program: Program) -> None:
    for at_ms in range(1100, 1700, 100):
        program.write(at_ms)
    program.read(1800, 5, 8)
    found, advice = program.judge()
    assert (found.skipped, advice) == ({("t", 0): 3}, [""])
    assert program.judge()[0].skipped == {("t", 0): 3}, "they are counted once"

    program.history.begin(2000 * NS_PER_MS)
    program.write(2100)
    program.ask(2200, "ListOffsets", latest=[["t", 0]])
    program.commit(2300, 9)
    assert program.judge()[1] == ["auto.offset.reset=earliest"]


def test_records_that_are_read_twice(program: Program) -> None:
    program.read(1100, 2, 2)
    program.read(1200, 0, 2)
    found, advice = program.judge()
    assert (found.read_twice, advice) == (2, ["enable.auto.commit"])


@pytest.mark.parametrize(
    ("commits_ms", "setting"),
    [((1000, 2000, 3000, 4010), ["auto.commit.interval.ms"]), ((1000, 1080, 1200, 4000), [])],
)
def test_a_program_that_commits_by_hand_has_no_interval(program: Program, commits_ms: tuple[int], setting: str) -> None:
    for offset, at_ms in enumerate(commits_ms):
        program.commit(at_ms, offset)
    program.read(4100, 2, 2)
    program.read(4200, 0, 2)
    assert program.judge()[1] == setting


def test_copies() -> None:
    def records(*values: str) -> list[tuple[Record, float]]:
        """`b2`: the value b at the time 2."""
        return [(Record(one[:-1].encode(), b"key"), float(one[-1])) for one in values]

    assert not_copied(records("a2", "b2"), records("a1", "b1")) == 0
    assert not_copied(records("a2", "b2"), records("a1", "b3")) == 1
    assert not_copied(records("a2", "b2", "b3"), records("a1", "a1", "b1")) == 1
    assert not_copied(records("a2", "b2"), records("copy of a1", "copy of b1", "b1")) == 0
    assert not_copied(records("a2", "b2"), []) == 2
    assert not_copied(records("a2", "b2", "c2"), [(Record(b"%d" % n), 1.0) for n in range(2)]) == 1


def test_a_response_that_was_lost_is_not_read_twice(program: Program) -> None:
    program.read(1100, 0, 2)
    assert program.judge()[0].read_twice == 0


def test_a_client_that_does_not_look_for_the_new_leader(program: Program) -> None:
    program.leader(1100, 2)
    program.write(5000, made_ms=1050, broker=2)
    found, advice = program.judge()
    assert found.longest_wait is not None
    assert (found.longest_wait.ms, advice) == (3950.0, ["metadata.max.age.ms"])


def test_a_client_that_waits_before_it_connects_again(program: Program) -> None:
    program.leader(1100, 2)
    program.ask(1200, "Metadata", broker=3)
    program.write(5000, made_ms=1050, broker=2)
    assert program.judge()[1] == ["reconnect.backoff.max.ms"]


def test_a_client_that_waits_for_a_broker_that_hangs(program: Program) -> None:
    program.events.append({"event": "fault_injected", "kind": "pause", "fault": "f1", "t_ns": NS_PER_S})
    program.leader(2100, 2)
    program.write(9000, made_ms=1050, broker=2)
    assert program.judge()[1] == ["request.timeout.ms"]


def test_a_group_that_waits_for_a_member_that_is_gone(program: Program) -> None:
    program.leader(1100, 2)
    program.ask(8900, "JoinGroup", waited_ms=7000)
    program.write(9000, made_ms=1050, broker=2)
    assert program.judge()[1] == ["session.timeout.ms"]


def test_the_page_describes_every_fault() -> None:
    page = (Path(__file__).parents[3] / "docs" / "certify.md").read_text()
    assert [name for name, title in TITLES.items() if f"| `{name}` | {title} |" not in page] == []


def test_offset_ranges() -> None:
    ranges = OffsetRanges()
    for begin, end in [(5, 8), (0, 2), (8, 9), (12, 12)]:
        ranges.add(begin, end)
    assert list(ranges) == [(0, 2), (5, 9)]
    assert ranges.common(1, 6) == 2
    assert ranges.missing(0, 12) == [(2, 5), (9, 12)]
    ranges.add(1, 20)
    assert (list(ranges), ranges.missing(0, 20)) == ([(0, 20)], [])
