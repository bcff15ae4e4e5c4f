"""A simulated service, and the runs that `explore` makes of it."""

from dataclasses import replace
from functools import cache

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.testing.explore.planning.plan import FIRST, Baseline, Plan
from brokerdemo.testing.explore.state.finishing import needs_comparison
from brokerdemo.testing.explore.state.run_states import Step
from brokerdemo.testing.explore.verdicts.clean_runs import CleanRuns
from brokerdemo.testing.explore.verdicts.evidence import evidence_of
from brokerdemo.testing.harness.zookeeper.points import parse_point
from brokerdemo.testing.judge.matching import TopicRecord
from tests.brokerdemo.testing.judge.clients import Clients

ORDERS = tuple(TopicRecord("orders", 0, offset, b"k", b"%d" % (100_001 + offset)) for offset in range(12))
REJECTED, DROPPED, KILLED = "Produce:before:MESSAGE_TOO_LARGE", "Produce:after:drop", "Produce:before:kill_client"


class Service(Clients):
    """Plays both the program and the runner. A method that waits returns the first step that is not `WAIT`."""

    def __init__(self, clean, point=None, sample=None, run=None):
        super().__init__()
        self.now_ms = 1_000_000  # the monotonic clock does not begin with the run
        self.clean = clean
        self.run = run or clean.new_run(point and parse_point(point), sample)
        self.run.kafka.history = self.history
        self.starts_ns = self.run.instances[FIRST].starts_ns
        self.fed = 0
        if not clean.baseline.starts_at_end:
            self.feed_next()
        self.start()

    def feed_next(self):
        if indexes := self.run.next_batch:
            self.feed(*(100_001 + index for index in indexes))
            self.run.kafka.fed(indexes, self.now_ns)
            self.fed = indexes.stop

    def start(self):
        if self.starts_ns:
            self.history.killed(self.now_ns)
        for name in list(self.run.to_start):
            self.run.started(name, self.now_ns)
        self.now_ms += 1

    def wait(self):
        began_ms, is_compared = self.now_ms, False
        while True:
            if not is_compared and (is_compared := needs_comparison(self.run.kafka, self.now_ns)):
                self.compare()
            if (step := self.run.next_step(self.now_ns)) is not Step.WAIT:
                self.waited_ms = self.now_ms - began_ms
                self.waited_s = round(self.waited_ms / 1000)
                return step
            self.now_ms += 100

    def exit(self, code, name=FIRST):
        self.run.ended(name, code, self.now_ns)
        return self.run.next_step(self.now_ns)

    def bill(self, begin, end=None, *, skip=(), topic="invoices", commits=True):
        end = self.fed if end is None else end
        self.read(begin, end, connection=f"process {len(self.starts_ns)}")
        if values := [f"invoice {100_001 + offset}" for offset in range(begin, end) if offset not in skip]:
            self.write(topic, *values, key=None)
        if commits:
            self.commit(end)

    def work(self, begin=0, **how):
        """Process all input from an offset on, and wait for the end of the run."""
        while True:
            self.bill(begin, **how)
            begin = self.fed
            while (step := self.wait()) is Step.INSPECT:
                self.compare()
                self.run.inspected(self.now_ns)
            if step is Step.END:
                return
            self.feed_next()

    def compare(self):
        self.run.kafka.output.logs = self.read_logs()
        self.run.compare(self.clean.references, self.now_ns)

    def failures(self):
        self.compare()
        evidence = evidence_of(self.run, is_compared=not self.clean.doubt)
        return evidence.failures or evidence.verdict


def clean_runs(work=Service.work, *, inputs=ORDERS, **plan):
    clean = CleanRuns(Plan(inputs=inputs, partitions=1, within_ns=15 * NS_PER_S, **plan))
    runs = []
    for sample in range(2):
        service = Service(clean, sample=sample)
        service.join()
        work(service)
        service.compare()
        assert clean.learn(service.run)
        runs.append(service.run)
    clean.add(*runs)
    return clean


@cache
def healthy(**plan):
    """Return the clean runs of the usual service, which the tests share."""
    return clean_runs(**plan)


def faulty(point, clean=None, **plan):
    """Return a service that has joined its group and triggered the fault."""
    service = Service(clean or healthy(**plan), point)
    service.join()
    service.trigger_fault(point)
    return service


def with_baseline(point, *, triggers=True, **baseline):
    """Return a service with these baseline that has joined its group, in a clean run if there is no point."""
    service = Service(replace(healthy(), baseline=replace(Baseline(), **baseline)), point, None if point else 0)
    service.join()
    if point and triggers:
        service.trigger_fault(point)
    return service


def restart(service, offset):
    service.start()
    service.join(offset=offset)


def slow(service, begin=0):
    """Start in 40 s, and commit every 30 s."""
    service.now_ms += 40_000
    while True:
        assert service.run.next_step(service.now_ns) is not Step.END
        service.bill(begin, commits=False)
        service.run.next_step(service.now_ns)
        service.now_ms += 30_000
        assert service.run.next_step(service.now_ns) is not Step.END
        service.commit(begin := service.fed)
        if service.wait() is Step.END:
            return
        service.feed_next()


def produce(service, numbers=range(12)):
    service.write("payments", *(f"payment-{number}" for number in numbers), key=None)
    assert service.exit(0) is Step.END


def idle_for(service, seconds):
    """Let the program be silent for this long. Return False if its run ends before that."""
    for _ in range(int(seconds * 10)):
        if needs_comparison(service.run.kafka, service.now_ns) and service.now_ms % 1000 < 100:
            service.compare()
        if service.run.next_step(service.now_ns) is Step.END:
            return False
        service.now_ms += 100
    return True
