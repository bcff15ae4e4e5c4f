"""Lists what an exploration has not tried, so that a pass does not promise more than it has shown.

Each item names the option that would try it, or the reason why it could not be tried.
"""

from collections.abc import Iterator

from brokerdemo.common.durations import format_ms
from brokerdemo.common.plurals import plural
from brokerdemo.kafka.request_faults import EXPIRED_ID, INPUT
from brokerdemo.testing.explore.exploration import Exploration
from brokerdemo.testing.explore.planning.plan import Kind
from brokerdemo.testing.explore.planning.points import OUTAGE_MS, left_out_hang
from brokerdemo.testing.explore.verdicts.clean_runs import CleanRuns
from brokerdemo.testing.explore.verdicts.outcomes import Status
from brokerdemo.testing.judge.reference import BY_COUNTING


def not_tried(exploration: Exploration) -> list[str]:
    """Return the items of the report's line `not tried`."""
    clean = exploration.clean
    return [
        *_points_and_topics(exploration),
        *_duplicates(clean),
        *_order(clean),
        *_id_field(clean),
        *_odd_input(exploration),
        *_effects_outside_kafka(exploration),
        *_other_deployments(exploration),
        *_faults_without_points(exploration),
        "pairs of faults",
    ]


def not_covered(exploration: Exploration) -> list[str]:
    """Return what limits a pass so much that the verdict's line states it: what the runs could not see."""
    clean = exploration.clean
    items = [f"the contents of {output.topic}" for output in clean.outputs if output.method == BY_COUNTING]
    if clean.outputs and clean.inputs_with_output is not None:
        unanswered = len(clean.plan.inputs) - clean.inputs_with_output
        if unanswered:
            items.append(f"{plural(unanswered, 'input')} that got no output in the clean runs either")
    if clean.plan.once and not clean.shows_duplicates:
        items.append("duplicates, which the outputs do not show")
    if clean.zookeeper.tree and not clean.plan.has_check:
        items.append("effects outside ZooKeeper and Kafka")
    if exploration.are_chosen:
        items.append("the points that --at does not name")
    elif clean.runs and (hang := left_out_hang(clean.runs[0].kafka.history)):
        items.append(hang)
    return items


def _points_and_topics(exploration: Exploration) -> Iterator[str]:
    """Yield the points that had no fault, and the declared topics that the program did not use."""
    if exploration.are_chosen:
        yield "the points that --at does not name"
    for point in exploration.with_status(Status.NOT_REACHED):
        yield f"{point} (not reached)"
    for topic in exploration.clean.unused_topics:
        yield f"{topic} (no clean run wrote to it)"


def _duplicates(clean: CleanRuns) -> Iterator[str]:
    """Yield where a duplicate would have gone unnoticed: everywhere without `--once`, or where that does not apply."""
    if not clean.plan.once:
        if clean.uses_kafka:
            yield "duplicates (--once)"
        return
    if not clean.outputs:
        yield "--once (there is no output topic)"
        return
    if topics := [reference.topic for reference in clean.outputs if not reference.shows_duplicates]:
        yield f"--once for {', '.join(topics)} (its duplicates cannot be recognised)"
    starts_from_scratch = not clean.plan.inputs and clean.baseline.kind is not Kind.SOURCE
    if starts_from_scratch:
        yield "--once after a restart (a program without input starts from scratch)"


def _order(clean: CleanRuns) -> Iterator[str]:
    """Yield where a wrong order would have gone unnoticed: everywhere without `--ordered`, or in some topics."""
    if not clean.plan.ordered:
        if clean.uses_kafka:
            yield "the order of records (--ordered)"
        return
    if topics := [reference.topic for reference in clean.outputs if not reference.shows_order]:
        yield f"--ordered for {', '.join(topics)} (its order cannot be checked)"


def _id_field(clean: CleanRuns) -> Iterator[str]:
    """Yield `--id-field` if it was given, and has had no effect."""
    has_records_to_match = bool(clean.plan.inputs) and bool(clean.references)
    if clean.id_field and not has_records_to_match:
        yield "--id-field (there are no inputs and outputs to match)"


def _odd_input(exploration: Exploration) -> Iterator[str]:
    """Yield odd input if no point has fed any, although the user has asked for it or could have."""
    if any(point.request == INPUT for point in exploration.points):
        return
    plan = exploration.subject.plan
    is_input_written_by_us = bool(plan.inputs) and not plan.has_feed_command
    # `--odd-input` needs a topic that we write. Nor is it suggested with `--at`, where the user has chosen the faults.
    if exploration.odd_input:
        yield "--odd-input (--at names none of its points)"
    elif is_input_written_by_us and not exploration.are_chosen:
        yield "odd input (--odd-input)"


def _effects_outside_kafka(exploration: Exploration) -> Iterator[str]:
    """Yield the effects that no check has verified, and the faults of a destination that were not injected."""
    clean = exploration.clean
    if not clean.baseline.can_check_fail:
        yield "effects outside Kafka (the check showed nothing)"
    if exploration.subject.plan.has_destination:
        yield "error replies of the destination"
        yield f"outages of the destination beyond {format_ms(OUTAGE_MS)}"
    elif clean.relies_on_check:  # so its results are in a database or the like
        yield "a slow or failing destination (--destination)"
    if clean.zookeeper.tree and not exploration.subject.check:
        yield "effects outside ZooKeeper and Kafka (--check)"
        if clean.zookeeper.baseline.has_ephemerals:
            yield "whether two holders of a lock, or two leaders, work at the same time (--check)"


def _other_deployments(exploration: Exploration) -> Iterator[str]:
    """Yield the ways in which production may differ from the runs: more instances, and another Kafka."""
    clean = exploration.clean
    # With `--instances 2`, every run has had a second instance. With `--at`, the user has chosen the faults.
    if clean.baseline.runs_alone and clean.plan.instances == 1 and not exploration.are_chosen:
        yield f"a second instance ({clean.baseline.runs_alone})"
    if clean.would_use_transactions_v2 and exploration.cluster.options.kafka_version < 4:
        yield "Kafka 4's transaction protocol (--kafka-version 4)"
    if clean.uses_kafka and not exploration.cluster.has_kafka_timing:
        yield "the other defaults of Apache Kafka (--like-kafka)"


def _faults_without_points(exploration: Exploration) -> Iterator[str]:
    """Yield the faults that could affect this program, but for which `explore` derives no point."""
    clean, errors = exploration.clean, {point.error for point in exploration.points}
    if clean.uses_transactions and EXPIRED_ID not in errors:
        yield "an expired transactional id (transactional.id.expiration.ms)"
    if clean.uses_kafka and exploration.cluster.options.sasl and "SASL_AUTHENTICATION_FAILED" not in errors:
        yield "a failed authentication (SASL_AUTHENTICATION_FAILED)"
    if clean.uses_controller and "NOT_CONTROLLER" not in errors:
        yield "a change of the controller at an admin request (NOT_CONTROLLER)"
    if clean.uses_kafka:
        yield "the closing of all idle connections (connections.max.idle.ms)"
    # There is a reference for each topic to which the clean runs have written, so the program has a producer.
    if clean.references:
        yield "enough load to fill a producer's buffer during an outage (certify)"
