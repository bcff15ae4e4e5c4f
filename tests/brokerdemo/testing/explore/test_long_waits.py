"""A quiet program is failed for missing output only if a control with a long wait fails too."""

from itertools import chain, repeat

import pytest

from brokerdemo.kafka.request_faults import Point
from brokerdemo.testing.explore.exploration import Exploration, _Explorer
from brokerdemo.testing.explore.reports import failure_details
from brokerdemo.testing.explore.running.execution import Subject
from brokerdemo.testing.harness.control.cluster_spec import ClusterSpec
from tests.brokerdemo.testing.explore.simulated_service import Service, clean_runs, idle_for
from tests.brokerdemo.testing.explore.simulated_shapes import Api, api

POINT = Point.parse("Fetch:after:drop")
NEVER = 1000
NO_WAIT_S, LONG_WAIT_S, FLUSH_S = 0, 15, 6


def inbox(service, delay_s):
    """Commit all orders, and write the last invoice later."""
    service.join()
    service.feed_next()
    service.bill(0, skip=[11])
    if idle_for(service, delay_s):
        service.write("invoices", "invoice 100012", key=None)
        service.wait()


def sink(service, delay_s):
    """Commit all orders, and store the last row later."""
    service.join()
    service.feed_next()
    service.bill(0, skip=range(12))
    if idle_for(service, delay_s):
        service.wait()
    else:
        service.run.check_failure = "11 of 12 rows"


def outbox(service, delay_s):
    """Accept all rows, and relay the last one when its lease has run out."""
    service.feed_next()
    service.accept(skip=[11])
    if idle_for(service, delay_s):
        service.store(11)
        service.wait()


async def explored(tmp_path, program, delays_s, *, are_chosen=False):
    """Try one point, with one of `delays_s` in each run and then the last. Return the outcome, and each run's wait."""
    if program is outbox:
        clean, simulation = api(None).clean, Api
    else:
        skip = range(12) if program is sink else ()
        clean, simulation = clean_runs(lambda service: service.work(skip=skip), has_check=program is sink), Service
    subject, delays_s, waits_s = Subject(command="app", plan=clean.plan), chain(delays_s, repeat(delays_s[-1])), []
    exploration = Exploration(
        subject=subject, clean=clean, cluster=ClusterSpec(), directory=tmp_path, are_chosen=are_chosen
    )
    exploration.spare_s = 0
    explorer = _Explorer(exploration, lambda _: None)

    async def execute(runner, run, references, alone):
        service, run.directory, run.seconds = simulation(clean, run=run), tmp_path / "run", 60
        service.trigger_fault(str(POINT))
        program(service, next(delays_s))
        service.compare()
        waits_s.append(round(run.kafka.grace.final_idle_ns / 1e9))

    explorer.pool.execute = execute
    return await explorer._try_point(None, POINT), waits_s


@pytest.mark.parametrize("are_chosen", [False, True])
@pytest.mark.parametrize(
    ("program", "delay_s", "waits_s"), [(inbox, NEVER, [2, 15]), (sink, NEVER, [0, 15]), (outbox, NEVER, [15, 75])]
)
async def test_a_loss_is_confirmed_by_a_long_wait_that_the_failure_names(
    tmp_path, program, delay_s, waits_s, are_chosen
):
    outcome, waited_s = await explored(tmp_path, program, [delay_s], are_chosen=are_chosen)
    assert outcome.status == "failed"
    assert waited_s == waits_s
    assert f"waited:    {waits_s[-1]} s after the program's last progress; --within allows more time" in (
        failure_details.details(outcome)
    )


@pytest.mark.parametrize(("program", "delay_s"), [(inbox, 8), (outbox, 60), (sink, 2), (sink, 13)])
async def test_a_program_that_is_only_late_survives(tmp_path, program, delay_s):
    outcome, _ = await explored(tmp_path, program, [delay_s])
    assert outcome.status == "survived"


async def test_the_wait_for_a_check_grows_no_more_than_necessary(tmp_path):
    _, waits_s = await explored(tmp_path, sink, [2])
    # Three pairs show that only a long wait passes. Twice no wait is still none, so the next step is the minimum.
    assert waits_s == [NO_WAIT_S, LONG_WAIT_S] * 3 + [FLUSH_S]


@pytest.mark.parametrize("are_chosen", [False, True])
@pytest.mark.parametrize(
    ("program", "delays_s"), [(inbox, [NEVER, 0]), (sink, [NEVER, 0]), (sink, [NEVER, 0, NEVER, 0])]
)
async def test_a_control_that_passes_without_needing_its_wait_excuses_no_loss(tmp_path, program, delays_s, are_chosen):
    outcome, _ = await explored(tmp_path, program, delays_s, are_chosen=are_chosen)
    assert outcome.status == "not repeated"
    assert outcome.evidence.shows_loss is True
