"""Builds the command that repeats some results, for the terminal and for reports. It shows no secret."""

from collections.abc import Iterator, Sequence

from brokerdemo.cluster.external.commands import COMMANDS
from brokerdemo.common.durations import format_ms
from brokerdemo.common.redaction import shown_command
from brokerdemo.common.suggestions import Selection
from brokerdemo.scenario import discovery
from brokerdemo.scenario.result import Result
from brokerdemo.scenario.runner import RunOptions
from brokerdemo.scenario.thresholds import parse_flag
from brokerdemo.scenario.variants import varied_options, vary_words


def command(results: Sequence[Result], options: RunOptions) -> str:
    """Return the command for results of one scenario. For a single one, it makes only the first run that has failed."""
    first = results[0]
    failed = [run.number for run in first.measured_runs if run.trouble] if len(results) == 1 else []
    # Without `--against`, another brokerdemo might run.
    if first.baseline and (options.against or (not failed and any(it.is_ratio for it in first.scenario.thresholds))):
        results = [first.baseline, *results]
    words = [*_run_words(results, failed, options), *_cluster_words(results[-1], options)]
    return Selection().command("scenario", "run", *map(str, words))


def _run_words(results: Sequence[Result], failed: Sequence[int], options: RunOptions) -> Iterator[object]:
    result = results[-1]
    yield from (discovery.selector_of(result.scenario), "--seed", result.seed)
    if options.for_ms:
        yield from ("--for", format_ms(options.for_ms))
    elif options.only_run or (failed and (result.repeat > 1 or result.baseline)):
        yield from ("--only-run", options.only_run or failed[0])
    elif result.repeat != result.scenario.repeat or len(results) > 1:
        yield from ("--repeat", result.repeat)
    yield from vary_words([it.scenario.variant for it in results])
    if results[0].checkout:
        yield from ("--against", results[0].checkout)
    for text in options.thresholds:
        if len(results) > 1 or not parse_flag(text).is_ratio:
            yield from ("--threshold", text)
    if (alerts := result.scenario.alerts).files:
        labels = map("=".join, alerts.labels.items())
        given = {"alerts": alerts.files, "alert-label": labels, "targets": filter(None, [alerts.targets])}
        yield from (word for option, values in given.items() for value in values for word in (f"--{option}", value))
        yield from ("--scrape-interval", format_ms(alerts.interval_ms))
    for finding in sorted(options.accept):
        yield from ("--accept", finding)


def _cluster_words(result: Result, options: RunOptions) -> Iterator[object]:
    scenario, external = result.scenario, options.external
    if external:
        values = {"bootstrap": external.bootstrap, "client-config": external.client_config}
        values |= {name: shown_command(getattr(external, name)) for name in COMMANDS}
        yield from (word for name, value in values.items() if value for word in (f"--{name}", value))
    elif options.cluster:
        yield from ("--on", options.cluster)
    elif varied_options(scenario).isdisjoint({"like_kafka", "kafka_version"}):
        yield from ["--kafka-version", scenario.kafka_version] if scenario.kafka_version else []
        yield from ["--like-kafka"] if scenario.like_kafka else {"--no-like-kafka"} & set(options.passed_on)
    else:
        yield from options.passed_on
    if options.dedicated or (external and not external.shared):
        yield "--dedicated"
