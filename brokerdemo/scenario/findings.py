"""Applies the rule of all our tools to a run: a loss or a stall fails it, even if no threshold asks about them."""

from collections.abc import Sequence
from typing import NamedTuple, cast

from brokerdemo.common.event_types import CommitsLost, RecordsChecked
from brokerdemo.common.plurals import plural
from brokerdemo.observe.statements import answers
from brokerdemo.observe.statements.wording import say
from brokerdemo.scenario.declare import Scenario
from brokerdemo.scenario.run import Run, Trouble
from brokerdemo.scenario.thresholds import Threshold
from brokerdemo.testing.harness.observation.waiting import Event
from brokerdemo.testing.judge.verdict import ACCEPTABLE, Evidence, Verdict, how_to_accept


class Seen(NamedTuple):
    """What a run has shown, beyond its metrics."""

    events: Sequence[Event]
    """From the call of the scenario's function until the cluster was healed."""
    final_check: RecordsChecked | None
    """The prober's check after the healing, if there is a load."""
    doubts: Sequence[tuple[str, str]]
    """The name and the sentence of each reason why the run has tested less than it says."""
    not_compared: str
    """Why a loss would not have been noticed, or an empty string."""
    why_unread: str = ""
    """Why the readers have not reached the end of the load, or an empty string."""


def judge(run: Run, scenario: Scenario, seen: Seen) -> None:
    """Note a run's losses and accepted findings, and give it a trouble if the rule says so and it has none yet."""
    ranges = [lost for event in seen.events if event["event"] == "records_lost" for lost in event["records"]]
    of_users = answers.total_of(ranges)
    of_load = round(sum(sample.value for sample in run.samples_of("acked_lost")))
    # If the load writes to one of the user's topics, both counts include its records.
    is_counted_twice = seen.final_check is not None and any(
        lost["partition"].startswith(f"{seen.final_check['topic']}/") for lost in ranges
    )
    run.lost = max(of_users.records, of_load) if is_counted_twice else of_users.records + of_load
    if any(map(_decides_about_losses, scenario.thresholds)):
        of_load = 0  # that limit is judged as written
    commits = answers.lost_commits(
        [cast("CommitsLost", event) for event in seen.events if event["event"] == "commits_lost"]
    )
    losses = [say(of_users)] if ranges else []
    losses += map(say, commits)
    losses += [f"the load has lost {plural(of_load, 'acknowledged record')}"] if of_load else []
    unread = round(sum(sample.value for sample in run.samples_of("never_read"))) if scenario.readers else 0
    if unread:
        losses.append(f"the readers have never read {plural(unread, 'record')}")
        losses += [seen.why_unread] if seen.why_unread else []
    sentences = {"lost": "; ".join(losses), "stuck": "writes of the load still wait, although the cluster is healed"}
    doubts = [with_advice(name, sentence) for name, sentence in seen.doubts if name not in scenario.accepted]
    has_failed_reader = bool(seen.why_unread) and not unread  # the others have taken over its partitions
    not_compared = seen.why_unread if has_failed_reader else seen.not_compared
    evidence = Evidence(
        is_triggered=not doubts,
        is_finished=seen.final_check is None or seen.final_check["waiting_ms"] is None,
        is_compared=not not_compared,
        lost=of_users.records + of_load + len(commits) + unread,
        accepted=scenario.accepted.intersection(ACCEPTABLE),
    )
    run.accepted = {finding: sentences[finding] for finding in evidence.accepted_findings}
    run.accepted |= {name: sentence for name, sentence in seen.doubts if name in scenario.accepted}
    if run.trouble is None and evidence.verdict is Verdict.FAILED:
        finding = evidence.failures[0]
        run.trouble = Trouble("finding", "story", with_advice(finding, sentences[finding]))
    elif run.trouble is None and evidence.verdict is Verdict.NOT_JUDGED:
        run.trouble = Trouble("not_judged", "story", not_compared or doubts[0])


def with_advice(finding: str, sentence: str) -> str:
    return f"{sentence}\n{how_to_accept(finding)} or pass --accept {finding}"


def _decides_about_losses(threshold: Threshold) -> bool:
    """Return True if a threshold limits every loss of the load, or expects one. `med==0` would hide a rare loss."""
    if threshold.name != "acked_lost" or threshold.is_ratio:
        return False
    return threshold.aggregation in ("count", "max") or not threshold.is_met_by(0)
