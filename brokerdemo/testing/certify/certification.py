"""Runs a certification on a new cluster, on an external one, or on the cluster of a test."""

import json
import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from brokerdemo.cluster.external import drill_report, notices
from brokerdemo.cluster.external.requirements import START_OPTIONS
from brokerdemo.common.errors import ClusterError, Code, cause
from brokerdemo.common.plurals import plural
from brokerdemo.kafka.client.connection import ON_THROTTLE
from brokerdemo.testing.certify.check import has_seen_outputs
from brokerdemo.testing.certify.control import Controls, opened
from brokerdemo.testing.certify.counting_judge import CountingJudge
from brokerdemo.testing.certify.decision import decide
from brokerdemo.testing.certify.deployment import Deployment, deployed
from brokerdemo.testing.certify.judge import Judge
from brokerdemo.testing.certify.options import CertifyOptions
from brokerdemo.testing.certify.outcome import CHECK, Outcome
from brokerdemo.testing.certify.pending import leave_undecided
from brokerdemo.testing.certify.progress import Progress
from brokerdemo.testing.certify.report import DRILL_FILE, LOST_FILE
from brokerdemo.testing.certify.request_judge import RequestJudge
from brokerdemo.testing.certify.run import Run
from brokerdemo.testing.harness.control.cluster import Cluster
from brokerdemo.testing.harness.observation.waiting import run_in_real_time
from brokerdemo.testing.harness.programs.record_files import save_records
from brokerdemo.testing.harness.programs.run_variables import RunVariables
from brokerdemo.testing.judge.matching import UnknownFieldError
from coordination.exception_groups import first_leaf

SCHEMA = "brokerdemo.certification/1"
type Notify = Callable[[Outcome], None]


def certify(
    options: CertifyOptions, directory: Path, notify: Notify, on_progress: Callable[[str], None] = lambda text: None
) -> list[Outcome]:
    """Run the program through the faults. Call `notify` with each outcome, and `on_progress` in between.

    On an external cluster, the record of what was done to it is saved as `DRILL_FILE`, however the run ends.

    The program's output, its requests and the cluster's events are saved in `directory`. Raises ClusterError with
    `Code.USAGE` if the program cannot be started or an expectation is wrong, and with `Code.SCENARIO_BROKEN` if the
    program does not work without a fault.
    """

    def report(drill: drill_report.DrillReport) -> None:
        with suppress(OSError):  # that must not hide what the run has left
            (directory / DRILL_FILE).write_text(json.dumps(drill, indent=1) + "\n", encoding="utf-8")
        if drill["stops"]:
            notices.say("\n".join(drill_report.lines([drill])))

    with opened(options, f"certify-{os.getpid()}", report) as cluster:
        return certify_on(cluster, options, directory, notify, RunVariables(), on_progress)


def certify_on(
    cluster: Cluster,
    options: CertifyOptions,
    directory: Path,
    notify: Notify,
    variables: RunVariables,
    on_progress: Callable[[str], None] = lambda text: None,
) -> list[Outcome]:
    """Do what `certify` does, on a running cluster. Unless that is external, it must have the topics already."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    if options.cluster.lacks(START_OPTIONS):
        run_in_real_time(_create_topics, cluster, options)
    progress = Progress(on_progress)
    certification = _Certification(options, directory, notify, progress)
    try:
        with TemporaryDirectory(prefix="certify-", ignore_cleanup_errors=True) as scratch:
            # This copies the service's files, so it must happen before the service first runs.
            controls = Controls(Path(scratch)) if options.is_counted else None
            deployment, judge = run_in_real_time(certification.run_faults, cluster, variables)
            if controls and isinstance(judge, CountingJudge):
                certification.decide(deployment, judge, controls)
    except (BaseExceptionGroup, UnknownFieldError) as raised:
        if isinstance(error := first_leaf(raised), UnknownFieldError):
            do = f"correct {options.service.written('--id-field', 'id_field=')}, or leave it out"
            raise ClusterError(Code.USAGE, str(error), "", do) from None
        raise cause(raised) or error from None
    finally:
        certification.report_rest()
    return certification.outcomes


class _Certification:
    """Collects the outcomes, and reports them in their order as soon as no control can change them."""

    def __init__(self, options: CertifyOptions, directory: Path, notify: Notify, progress: Progress) -> None:
        self.outcomes: list[Outcome] = []
        self._options = options
        self._directory = directory
        self._notify = notify
        self._progress = progress
        self._reported = 0
        self._is_throttled = False

    async def run_faults(self, cluster: Cluster, variables: RunVariables) -> tuple[Deployment, Judge]:
        """Feed the program, take it through the faults and the check, and stop it."""
        ON_THROTTLE.set(self._note_throttle)
        deploying = deployed(cluster, self._options, self._directory, variables, self._progress)
        async with deploying as (deployment, nursery):
            judge = CountingJudge(deployment) if self._options.is_counted else RequestJudge(deployment)
            if self._options.feed_per_s:
                nursery.start_soon(deployment.feed)
            await Run(deployment, judge).run(self._add)
        return deployment, judge

    def _note_throttle(self, throttle_ms: int) -> None:
        self._is_throttled = self._options.cluster.has_quotas

    def _add(self, outcome: Outcome) -> None:
        outcome.feeding.is_throttled = self._is_throttled
        self.outcomes.append(outcome)
        if outcome.decision.awaits_control:
            missing = len(outcome.count.missing) if outcome.count else 0
            so_far = f", and {plural(missing, 'input has', 'inputs have')} no output so far" if missing else ""
            self._progress.say(f"{outcome.fault} is over{so_far}; its row follows after the last fault")
        # The rows keep their order, so one that awaits its control holds back all later ones.
        if not any(earlier.decision.awaits_control for earlier in self.outcomes):
            self.report_rest()

    def decide(self, deployment: Deployment, judge: CountingJudge, controls: Controls) -> None:
        """Decide the outcomes that await a control, and save the records that are lost."""
        if not any(outcome.decision.awaits_control for outcome in self.outcomes):
            return
        is_checked = self.outcomes[-1].fault == CHECK and has_seen_outputs(deployment)
        run = judge.observed()
        decide(run, partial(controls.run, deployment), is_checked=is_checked)
        if lost := [record for outcome in self.outcomes for record in outcome.lost_records]:
            save_records(map(deployment.identifiers.decoded, lost), self._directory / LOST_FILE)

    def report_rest(self) -> None:
        """Report the outcomes that have been held back. One that still awaits its control is not judged."""
        for outcome in self.outcomes[self._reported :]:
            if outcome.decision.awaits_control:
                leave_undecided(outcome, "the run has ended before its control")
            self._reported += 1
            self._notify(outcome)
            self._progress.note_output()


async def _create_topics(cluster: Cluster, options: CertifyOptions) -> None:
    """Create the run's topics on an external cluster. Raise ClusterError if one exists, because it is not ours."""
    existing = {topic["name"] for topic in (await cluster.refresh()).status["topics"]}
    if taken := [topic.name for topic in options.service.topics if topic.name in existing]:
        raise ClusterError(
            Code.CONFLICT,
            f"the cluster already has the topic {', '.join(taken)}",
            "certify writes only to topics that it has created, and deletes them afterwards",
            f"point the service at new topics, such as certify-{taken[0]}, and name those",
        )
    for topic in options.service.topics:
        await cluster.create_topic(topic.name, partitions=topic.partitions, rf=topic.rf)
