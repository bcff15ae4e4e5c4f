"""Compares every figure of the page with the JSON of `timeline`, for the random sequences of the witness."""

import os
import random

import pytest

from brokerdemo.cluster import state_dir
from brokerdemo.dashboard.recording import Recording
from tests.brokerdemo.cli.conftest import cli, home  # noqa: F401 (fixtures)
from tests.brokerdemo.cli.lecture import PAUSES_S, Lecture
from tests.brokerdemo.cli.lecture import no_cluster_is_left as no_cluster_is_left
from tests.brokerdemo.dashboard.figures import differing_figures, of_incident


@pytest.mark.long
@pytest.mark.timeout(400, method="signal")
@pytest.mark.parametrize("seed", range(*map(int, os.environ.get("SEQUENCES", "0:4").split(":"))))
def test_every_figure_is_that_of_the_timeline(seed, cli):  # noqa: F811
    rng, recording = random.Random(seed), Recording()
    with Lecture(
        cli, "-n 4 --topic demo:4:3", "reassign.delay.ms=2000 leader.imbalance.check.interval.seconds=1"
    ) as lecture:
        for command in lecture.random_commands(rng):
            lecture.step(command, rng.choice(PAUSES_S))
        lecture.repair()
        place = state_dir.select()
    assert cli("down --keep-data").code == 0

    for event in state_dir.recorded_events(place):
        recording.apply(event)
        recording.summaries()  # as for an open page
    recording.advance(recording.model.now_ns, {})
    assert differing_figures(recording.values, recording.model) == []
    model = recording.model
    for first in {member.incident[0] for member in [*model.faults.values(), *model.stops.values()]}:
        reports = [cli(f"timeline {member.id} --json").json for member in first.incident]
        faults, stops = ([report for report in reports if kind in report] for kind in ("fault", "stop"))
        assert [*of_incident(recording.values, {"reports": faults, "stops": stops})] == []
