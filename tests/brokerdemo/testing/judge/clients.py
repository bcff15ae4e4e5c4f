"""Simulated Kafka clients, for testing the judge and the decisions of `explore` without a broker."""

from collections import defaultdict

from brokerdemo.broker.serving import request_log
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.record_batch import Record
from brokerdemo.kafka.request_log_entry import LogEntry
from brokerdemo.testing.judge.advice import advise
from brokerdemo.testing.judge.expectations import Expectation, Service
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.judging import judge
from brokerdemo.testing.judge.observation import Observation
from brokerdemo.testing.judge.records import OWN_CLIENT_ID, Log

NOT_LEADER, MESSAGE_TOO_LARGE, NOT_ENOUGH_REPLICAS, OUT_OF_ORDER = 6, 10, 19, 45
TRANSACTION = {"producer_id": 7, "producer_epoch": 0, "base_sequence": 0, "is_transactional": True}


class Clients:
    """Simulates the request log of clients and the logs of single-partition topics. Each request takes 1 ms."""

    def __init__(self, start_ms=0):
        self.history = ProgramHistory(wall_clock_ns=0, start_ns=start_ms * NS_PER_MS)
        self.service, self.references, self.reported = Service(), None, []
        self.segments = defaultdict(list, orders=[], invoices=[])
        self.logs = {}
        self.log_starts = defaultdict(int)
        self.events = []
        self.now_ms = start_ms + 1
        self.software = ""
        self._requests = 0

    @property
    def now_ns(self):
        return self.now_ms * NS_PER_MS

    def ask(self, api, *, broker=1, took_ms=0, connection="a", client_id="app", **fields):
        assert api != "ApiVersions", "brokers do not log it"
        asked_ns = self.now_ns
        self.now_ms += 1 + took_ms
        self._requests += "produced" not in fields
        about = {"broker": broker, "client": connection, "client_id": client_id, "software": self.software, "api": api}
        self.history.add(
            LogEntry.parse(
                {"t_ns": self.now_ns, "asked_ns": asked_ns, "correlation_id": self._requests, **about, **fields}
            )
        )

    def write(self, topic, *values, acks=-1, error=0, stored=None, made_ms=None, header=None, key=b"k", **how):
        """Send a batch. With `error` None there is no response."""
        encoded = (value if isinstance(value, bytes) else str(value).encode() for value in values)
        records = [Record(data, key, made_ms or self.now_ms) for data in encoded]
        offset = Log((topic, 0), self.segments[topic][-1:], self.log_starts[topic]).end
        batch = record_batch.build(records, base_offset=offset, **header or {})
        where = {"topic": topic, "partition": 0}
        fields = request_log._batch(record_batch.read_header(batch), records)
        self.ask("Produce", asked_ns=0, acks=acks, batches=[{**where, **fields}], **how)
        if error == 0 if stored is None else stored:
            self.segments[topic].append(batch)
        if error is not None and acks:
            self.ask("Produce", produced=[{**where, "error": error, "offset": offset}], **how)

    def trigger_fault(self, point, **fields):
        """Trigger a request fault."""
        self.ask(point.partition(":")[0].partition("#")[0], struck=point, asked_ns=0, **fields)

    def end_transaction(self, *, commits, **fields):
        self.ask("EndTxn", producer=[7, 0], commits=commits, **fields)
        marker = Record(b"", bytes([0, 0, 0, commits]))
        offset = Log(("invoices", 0), self.segments["invoices"]).end
        self.segments["invoices"].append(
            record_batch.build([marker], base_offset=offset, is_control=True, **TRANSACTION)
        )

    def feed(self, *values):
        self.write("orders", *values, client_id=OWN_CLIENT_ID)

    def expire(self, topic="orders"):
        """Delete all records of a topic, as retention does."""
        self.log_starts[topic] = Log((topic, 0), self.segments[topic], self.log_starts[topic]).end
        self.segments[topic] = []

    def step(self, step, group="billing", member="m1", **fields):
        settings = {"instance": None, "session_timeout_ms": 6000} if step == "join" else {}
        self.ask(step, step=step, group=group, member=member, **settings | fields)

    def join(self, group="billing", offset=-1, **fields):
        self.step("join", group, **fields)
        self.ask("OffsetFetch", positions=[{"group": group, "topic": "orders", "partition": 0, "offset": offset}])

    def read(self, begin, end, connection="billing", **fields):
        records = {"next_offset": end, **fields} if end > begin else {}
        fetched = {"topic": "orders", "partition": 0, "error": 0, "offset": begin, **records}
        self.ask("Fetch", connection=connection, fetched=[fetched])

    def commit(self, offset, group="billing", **fields):
        committed = [{"topic": "orders", "partition": 0, "error": 0, "offset": offset}]
        self.ask("OffsetCommit", group=group, member="m1", committed=committed, **fields)

    def fail_over(self, kind="kill"):
        """Broker 1 fails, and broker 2 leads `invoices`."""
        self.now_ms += 1
        self.events.append({"event": "fault_injected", "fault": "f1", "kind": kind, "broker": 1, "t_ns": self.now_ns})
        self.now_ms += 1
        self.events.append(
            {"event": "leader_started", "t_ns": self.now_ns, "broker": 2, "topic": "invoices", "partition": 0}
        )

    def expect(self, outputs="invoices", inputs="orders", **options):
        self.service = Service(expectations=(Expectation(outputs, inputs, **options),))

    def read_logs(self):
        previous, self.logs = self.logs, {}
        for name, batches in self.segments.items():
            partition = TopicPartition(name, 0)
            self.logs[partition] = Log(partition, [b"".join(batches)], self.log_starts[name], previous.get(partition))
        return self.logs

    def judged(self, until_ns=None, **facts):
        facts = {"logs": self.read_logs(), "references": self.references, **facts}
        return judge(Observation(history=self.history, until_ns=until_ns or self.now_ns, **facts), self.service)

    @property
    def activity(self):
        return self.history.waits.activity

    def findings(self, **facts):
        """Run the judge, and store its advice in `advice` and `settings`."""
        self.now_ms += 3000
        findings = self.judged(**facts).after(self.reported)
        self.reported.append(findings)
        advice = advise(findings, self.history, self.events)
        self.advice, self.settings = "\n".join(map(str, advice)), [item.setting for item in advice]
        assert "None" not in repr(advice), "each piece of advice has its evidence"
        return findings

    def unfinished(self, since_ms):
        return self.history.routine.unfinished(since_ms * NS_PER_MS, self.now_ns)
