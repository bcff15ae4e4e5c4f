"""The points at which a broker is replaced only after seconds, as on Apache Kafka, and how they are judged."""

import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from brokerdemo.cli.explore_options import Options, new_exploration, resumed_exploration, save_progress
from brokerdemo.common.errors import Code
from brokerdemo.kafka.request_faults import Point
from brokerdemo.pytest_plugin.explored_run import default_points
from brokerdemo.testing.explore.planning.plan import FIRST
from brokerdemo.testing.explore.planning.points import points_of
from brokerdemo.testing.explore.reports import report
from brokerdemo.testing.explore.reports.description import described
from brokerdemo.testing.explore.reports.failure_details import advice, details, symptoms
from brokerdemo.testing.explore.state.run_states import Step
from brokerdemo.testing.explore.verdicts.evidence import evidence_of, refusals_in_outage
from brokerdemo.testing.explore.verdicts.outcomes import Results, Status
from brokerdemo.testing.judge.verdict import Evidence, parse_accepted
from tests.brokerdemo.testing.explore.simulated_service import Service, faulty, healthy

OUTAGE, DEATH = "Produce#1:before:kill_broker=10s", "Produce#1:after:kill_broker"
FETCH_OUTAGE = "Fetch#2:before:kill_broker=10s"


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)


def test_an_output_an_input_and_the_coordinator_get_an_outage_but_not_in_a_test():
    history = healthy().runs[0].kafka.history
    outages = [point for point in points_of(history, is_service=True) if point.outage_ms == 10_000]
    assert [point.request for point in outages] == ["Produce", "Fetch", "OffsetCommit"]
    assert not any(point.outage_ms for point in default_points(history, has_service=True))


@pytest.mark.parametrize(
    ("facts", "accepted", "status"),
    [
        ({"has_crashed": True}, "", "FAILED"),
        ({"is_finished": False}, "", "FAILED"),
        ({"has_crashed": True}, "crashed", "accepted"),
        ({"is_finished": False}, "crashed", "FAILED"),
        ({"has_crashed": True, "lost": 1}, "crashed", "FAILED"),
        ({"has_crashed": True, "is_compared": False}, "crashed", "not judged"),
    ],
)
def test_an_exit_or_a_stall_fails_unless_it_is_accepted(facts, accepted, status):
    results = Results(points=[Point.parse(OUTAGE)], accepted=parse_accepted(accepted))
    evidence = Evidence(**{"is_triggered": True, "is_finished": True, "is_compared": True} | facts)
    assert results.row(results.outcome(results.points[0], evidence, None, ""))[1] == status


@pytest.mark.parametrize(("point", "plan"), [(OUTAGE, {}), (DEATH, {"has_slow_failovers": True})])
def test_input_arrives_during_an_outage_and_the_time_to_resume_begins_after_it(point, plan):
    service = faulty(point, **plan)
    assert service.wait() is Step.FEED
    service.feed_next()
    assert service.fed == 11
    service.now_ms += 30_000
    assert service.run.next_step(service.now_ns) is Step.WAIT
    service.run.kafka.outage.ended_ns = service.now_ns
    service.run.next_step(service.now_ns)
    service.work()
    assert service.failures() == "passed"


@pytest.mark.parametrize(("feed_needs_program", "refusals"), [(True, ["503"]), (False, [])])
def test_input_that_the_program_refuses_after_the_death_is_noticed(feed_needs_program, refusals):
    service = faulty(OUTAGE)
    kafka = service.run.kafka
    kafka.baseline = replace(kafka.baseline, feed_needs_program=feed_needs_program)
    kafka.input.offers.refuse("it is still starting", kafka.history.first_trigger.t_ns - 1)
    kafka.input.offers.refuse("503", kafka.history.first_trigger.t_ns + 1)
    assert [refusal.output for refusal in refusals_in_outage(service.run)] == refusals


def test_the_warning_about_refused_input_has_its_time_and_output():
    run = faulty(OUTAGE).run
    run.kafka.baseline = replace(run.baseline, feed_needs_program=True)
    run.kafka.input.offers.refuse("503 Unavailable", run.kafka.history.first_trigger.t_ns + 3 * 10**9)
    survived = Results().outcome(run.point, Evidence(is_triggered=True, is_finished=True, is_compared=True), run, "")
    outcome = replace(survived, status=Status.WARNING)
    assert symptoms(outcome) == "it rejects input, and loses nothing"
    when, output, hint, *_ = details(outcome)
    assert when.endswith("it failed 1 time, first 3.0 s after the death of a broker")
    assert output.endswith("503 Unavailable")
    assert hint.endswith("as in flush(30)")


@pytest.mark.parametrize(("has_exited", "settings"), [(False, ["delivery.timeout.ms"]), (True, [])])
def test_outputs_that_are_not_sent_in_an_outage_have_expired_unless_the_program_has_exited(has_exited, settings):
    service = Service(healthy(), FETCH_OUTAGE)
    service.join()
    service.bill(0)
    service.now_ms += 1000
    service.trigger_fault(FETCH_OUTAGE)
    assert service.wait() is Step.FEED
    service.feed_next()
    service.bill(6, skip=range(12))
    service.now_ms += 10_000
    if has_exited:
        service.exit(1)
        service.run.started(FIRST, service.now_ns)
    service.run.kafka.outage.ended_ns = service.now_ns
    service.now_ms += 100
    service.feed_next()
    service.work(11)
    assert "lost" in service.failures()
    outcome = Results().outcome(service.run.point, evidence_of(service.run, is_compared=True), service.run, "")
    assert [suggestion.setting for suggestion in advice(outcome)] == settings


def saved_after_an_exit(**options):
    """Save an exploration whose only point has made the program exit, and return its folder."""
    service = faulty(OUTAGE)
    service.write("invoices", "invoice 100001", error=None)
    service.now_ms += 5000
    service.exit(1)
    service.run.kafka.outage.ended_ns = service.now_ns
    service.start()
    service.run.next_step(service.now_ns)
    service.work()
    service.compare()
    options = Options(command="./billing", at=[OUTAGE], session_timeout="7s", **options)
    exploration = new_exploration(options)
    evidence = evidence_of(service.run, is_compared=True)
    exploration.outcomes = [described(exploration.outcome(exploration.points[0], evidence, service.run, ""))]
    save_progress(exploration, options)
    return exploration.directory


@pytest.mark.parametrize(
    ("accept", "line"), [([], "FAILED: crashed at 1 point"), (["crashed"], "passed; accepted: crashed; not covered:")]
)
def test_an_exit_is_in_the_verdicts_line_also_after_a_resumption(project, accept, line):
    resumed, _ = resumed_exploration(Options(), str(saved_after_an_exit(accept=accept)))
    assert resumed.cluster.options.session_timeout_ms == 7000
    assert report.conclusion(resumed)[-1].startswith(f"verdict    {line}")


@pytest.mark.parametrize("status", ["warning", "known client bug"])
def test_a_failure_that_an_earlier_release_has_excused_is_tried_again(project, status):
    path = saved_after_an_exit() / "progress.json"
    saved = json.loads(path.read_text())
    saved["options"]["feed_from"] = ""
    saved["outcomes"][0]["status"] = status
    path.write_text(json.dumps(saved))
    resumed, options = resumed_exploration(Options(), str(path.parent))
    assert (list(map(str, resumed.remaining)), options.feed_from) == ([OUTAGE], [])


RELAY = """
import sys
from confluent_kafka import Consumer, KafkaException, Producer

cluster, errors = {"bootstrap.servers": sys.argv[1], "log_level": 0}, []
# librdkafka expires no record during a reconnect backoff.
timeouts = {"delivery.timeout.ms": 1500, "reconnect.backoff.max.ms": 500}
producer = Producer({**cluster, "enable.idempotence": True, **timeouts})
consumer = Consumer({**cluster, "group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False})
consumer.subscribe(["orders"])
while True:
    if orders := [order for order in consumer.consume(50, 0.1) if order.error() is None]:
        for order in orders:
            producer.produce("invoices", order.value(), on_delivery=lambda error, _: error and errors.append(error))
        producer.flush()
        if errors and sys.argv[2] == "exits":
            raise KafkaException(errors[0])
        consumer.commit()
"""
LIKE_KAFKA = ["--like-kafka", "--session-timeout", "4s", "--set", "group.initial.rebalance.delay.ms=0"]


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("style", "options", "code", "status"),
    [
        ("exits", ["--at", "Produce:before:kill_broker=4s"], Code.THRESHOLD, "failed"),
        ("exits", ["--at", "Produce:before:kill_broker", *LIKE_KAFKA], Code.THRESHOLD, "failed"),
        ("ignores", ["--at", OUTAGE], Code.THRESHOLD, "failed"),
    ],
)
def test_a_short_delivery_timeout_is_named(style, options, code, status, project):
    Path("relay.py").write_text(RELAY)
    completed = subprocess.run(
        [
            sys.executable,
            "-m",
            "brokerdemo",
            "explore",
            f"{sys.executable} relay.py {{bootstrap}} {style}",
            "--json",
            "--topic",
            "orders:1",
            "--topic",
            "invoices:1",
            "--feed",
            "12",
            "--jobs",
            "1",
            *options,
        ],
        capture_output=True,
        text=True,
        check=False,
    )
    assert completed.returncode == code, completed.stderr
    (point,) = json.loads(completed.stdout)["points"]
    assert point["status"] == status
    assert bool(point["lost"]) is (style == "ignores")
    assert point["advice"][0]["setting"] == "delivery.timeout.ms"
    assert ('relay.py", line 17' in completed.stderr) is (style == "exits")
