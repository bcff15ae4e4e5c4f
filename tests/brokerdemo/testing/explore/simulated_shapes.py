"""Simulated programs that only write to Kafka, or only read from it."""

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.testing.explore.planning.destination import parse_point
from brokerdemo.testing.explore.planning.offers import offered_records
from brokerdemo.testing.explore.planning.plan import Plan
from brokerdemo.testing.explore.state.run_states import Step
from brokerdemo.testing.explore.verdicts.clean_runs import CleanRuns
from brokerdemo.testing.explore.verdicts.evidence import evidence_of
from brokerdemo.testing.explore.verdicts.outcomes import Results
from tests.brokerdemo.testing.explore.simulated_service import ORDERS, Service

NUMBERS = range(100_001, 100_013)
OFFERED = offered_records((None, b"%d" % number) for number in NUMBERS)


def learned(program, work, **plan):
    """Return the clean runs of a program, and the simulation of each."""
    clean = CleanRuns(Plan(within_ns=15 * NS_PER_S, **plan))
    services = []
    for sample in range(2):
        services.append(service := program(clean, sample=sample))
        work(service)
        service.compare()
        assert clean.learn(service.run)
    clean.add(*(service.run for service in services))
    return clean, services


def ship(service, numbers=NUMBERS):
    service.write("lines", *numbers)
    assert service.wait() is Step.END


class Api(Service):
    """A service that gets its input from the feed command, and numbers the records that it writes."""

    sequence = 0

    def feed_next(self):
        if indexes := self.run.next_batch:
            self.run.kafka.fed(indexes, self.now_ns)

    def store(self, index):
        self.sequence += 1
        self.write("events", f'{{"id": {NUMBERS[index]}, "sequence": {self.sequence}}}')

    def accept(self, *, skip=()):
        kafka = self.run.kafka
        while kafka.input.is_offering:
            if len(kafka.input.offers.accepted) not in skip:
                self.store(len(kafka.input.offers.accepted))
            kafka.accepted(self.now_ns)

    def work(self, **how):
        self.accept(**how)
        while self.wait() is not Step.END:
            self.feed_next()
            self.accept(**how)


def api(point, program=Api, **plan):
    return program(learned(program, program.work, inputs=OFFERED, has_feed_command=True, **plan)[0], point)


class Sink(Service):
    """Writes each batch of orders with BEGIN, one INSERT for each order, and COMMIT."""

    records_done = 0

    def __init__(self, clean, point=None, sample=None):
        super().__init__(clean, run=clean.new_run(point and parse_point(point), sample))
        self.join()
        self.request()  # its login

    def request(self):
        destination = self.run.destination
        self.now_ms += 1
        request = destination.requested(self.now_ns)
        return not destination.is_injecting and destination.replied(request, self.now_ns)

    def batch(self, *, commits_first=False, commits=True):
        self.read(self.records_done, self.fed, connection=f"process {len(self.starts_ns)}")
        if commits_first:
            self.commit(self.fed)
        if all(self.request() for _ in range(self.fed - self.records_done + 2)):
            if commits:
                self.commit(self.fed)
            self.records_done = self.fed

    def work(self, until=Step.END, **how):
        while True:
            self.batch(**how)
            if (step := self.wait()) is until:
                return
            assert step is Step.FEED
            self.feed_next()


def sink_runs(**how):
    plan = {"inputs": ORDERS, "partitions": 1, "has_check": True, "has_destination": True}
    return learned(Sink, lambda sink: sink.work(**how), **plan)[0]


def failed_at_held_write(*, commits_first=True):
    sink = Sink(sink_runs(), "Destination#3:before:kill_client=1s")
    sink.work(until=Step.KILL, commits_first=commits_first)
    sink.run.destination.ended(sink.now_ns)
    sink.run.check_failure = "rows are missing"
    return Results().outcome(sink.run.point, evidence_of(sink.run, is_compared=True), sink.run, "")
