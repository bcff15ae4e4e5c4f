"""The commands `scenario list|show|run`: run scenarios and check their thresholds."""

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from brokerdemo.cli import external_options, screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.app import Interrupted, cleaning_up_first
from brokerdemo.cli.report_files import write_report
from brokerdemo.cli.up_settings import chosen_behaviour, command_line_option, parse_fields
from brokerdemo.cluster import state_dir
from brokerdemo.errors import ClusterError, Code
from brokerdemo.plurals import plural

if TYPE_CHECKING:
    from brokerdemo.external.commands import ExternalOptions
    from brokerdemo.scenario.declare import Scenario
    from brokerdemo.scenario.report import Result
    from brokerdemo.scenario.runner import RunOptions


def add(app: typer.Typer) -> None:
    scenario = typer.Typer(no_args_is_help=True, rich_markup_mode=None)
    scenario.command("list")(list_)
    scenario.command()(show)
    scenario.command(
        epilog=opt.examples(
            "brokerdemo scenario run kill_master",
            "brokerdemo scenario run kill_worker --repeat 10 --seed 7",
            "brokerdemo scenario run kill_worker --threshold 'writable_ms:p(95)<200'",
            "brokerdemo scenario run kill_worker --like-kafka",
            "brokerdemo scenario run ./my_scenario.py --json --junit junit.xml",
            "brokerdemo scenario run kill_master --self-test   # verify that it can fail",
            "brokerdemo scenario run kill_leader_under_load --bootstrap localhost:9092 \\",
            "    --kill 'docker kill kafka-{broker}' \\",
            "    --restart 'docker restart kafka-{broker}'",
        )
    )(run)
    app.add_typer(scenario, name="scenario", help="Run scripted failure scenarios.")


def list_(as_json: opt.Json = False) -> None:
    """List the built-in scenarios and those in ./scenarios."""
    from brokerdemo.scenario import declare

    scenarios: list[Scenario] = []
    for path in declare.files():
        try:
            scenarios += declare.load_file(path)
        except ClusterError as error:
            # One broken file must not hide the others.
            screen.warn(f"{error.what}: {error.why}")
    if as_json:
        screen.emit({"scenarios": [_described(scenario) for scenario in scenarios]}, schema="brokerdemo.scenarios/1")
        return
    width = max((len(scenario.name) for scenario in scenarios), default=0)
    for scenario in scenarios:
        screen.out(f"{screen.look().paint(scenario.name.ljust(width), 'strong')}  {scenario.title}")


def show(
    name: Annotated[str, typer.Argument(metavar="NAME|FILE", help="Scenario name or Python file.", show_default=False)],
    as_json: opt.Json = False,
) -> None:
    """Show a scenario's description, cluster and thresholds."""
    from brokerdemo.scenario.declare import find

    for scenario in find(name):
        if as_json:
            screen.emit(_described(scenario), schema="brokerdemo.scenario/1")
            continue
        screen.out(screen.look().paint(scenario.name, "strong") + f"   {_needs(scenario)}, seed {scenario.seed}")
        screen.document(f"\n{scenario.doc}\n")
        for threshold in scenario.thresholds:
            screen.out(f"  {threshold.metric:<18}{threshold.expr}")
        for threshold in scenario.external_thresholds:
            screen.out(f"  {threshold.metric:<18}{threshold.expr}   on an external cluster")
        screen.document(f"\n  {scenario.file}\n  run it: brokerdemo scenario run {scenario.name}")


def _described(scenario: "Scenario") -> dict[str, object]:
    return {
        "name": scenario.name,
        "title": scenario.title,
        "doc": scenario.doc,
        "file": str(scenario.file),
        "brokers": scenario.brokers,
        "topics": scenario.topic_flags,
        "session_timeout_ms": scenario.session_timeout_ms,
        "certificates": scenario.certificates,
        "like_kafka": scenario.like_kafka,
        "repeat": scenario.repeat,
        "seed": scenario.seed,
        "thresholds": [{"metric": t.metric, "expr": t.expr} for t in scenario.thresholds],
        "external_thresholds": [{"metric": t.metric, "expr": t.expr} for t in scenario.external_thresholds],
        "metrics": dict(scenario.metrics),
    }


def _needs(scenario: "Scenario") -> str:
    topics = ", ".join(f"{t.name} {t.partitions}x{t.rf}" for t in scenario.topics) or "no topic"
    sure = "" if scenario.certificates else ", no certificates"
    like = "like " if scenario.like_kafka else ""
    kafka = f", {like}Kafka {scenario.kafka_version}" if scenario.kafka_version else ""
    return f"{plural(scenario.brokers, 'broker')}, {topics}, session {scenario.session_timeout_ms} ms{sure}{kafka}"


@opt.with_option_groups
def run(
    names: Annotated[
        list[str],
        typer.Argument(metavar="NAME|FILE...", help="Scenario names, Python files, or FILE::NAME.", show_default=False),
    ],
    repeat: Annotated[
        str,
        typer.Option(
            "--repeat", metavar="N", help="Number of runs, each on a new cluster (default: set by the scenario)."
        ),
    ] = "",
    seed: Annotated[str, typer.Option("--seed", metavar="N", help="Random seed (default: set by the scenario).")] = "",
    only_run: Annotated[
        str, typer.Option("--only-run", metavar="K", help="Execute only run number K, to reproduce a failure.")
    ] = "",
    threshold: Annotated[
        list[str] | None, typer.Option("--threshold", metavar="METRIC:EXPR", help="Add a threshold (repeatable).")
    ] = None,
    out: Annotated[
        str,
        typer.Option(
            "--out", metavar="DIR", help="Directory for the result files (default: a new one in the state directory)."
        ),
    ] = "",
    junit: Annotated[
        str, typer.Option("--junit", metavar="FILE", help="Also write a JUnit XML report to this file.")
    ] = "",
    self_test: Annotated[
        bool, typer.Option("--self-test", help="Make all thresholds impossible, and exit with 0 only if they fail.")
    ] = False,
    kafka_version: Annotated[
        str,
        typer.Option(
            "--kafka-version",
            metavar="3|4",
            help="Use the transaction protocol and the limits of this version of Apache Kafka (default: set by the "
            "scenario, or else as for up).",
        ),
    ] = "",
    like_kafka: Annotated[bool | None, command_line_option("like-kafka")] = None,
    on: Annotated[
        str,
        typer.Option(
            "--on", metavar="CLUSTER", help="Use this running cluster, and restore its settings and load afterwards."
        ),
    ] = "",
    *,
    external_flags: external_options.ExternalFlags,
    dry_run: Annotated[
        bool,
        typer.Option(
            "--dry-run", help="With --bootstrap: change nothing, and show the scenario's plan and what it would block."
        ),
    ] = False,
    as_json: opt.Json = False,
) -> None:
    """Run scenarios and check their thresholds.

    Each run starts a new cluster. Exits with code 10 if an assertion or a threshold fails, and with code 11 if a
    scenario could not run.
    \f
    A scenario cannot run if, for example, the brokers reject one of its `settings`. The exit code is also 11 if the
    cluster could not be healed afterwards. Besides the metrics, `result.json` records the machine's load.

    Args:
        NAME|FILE: A name selects the scenario with that name, or else all scenarios in the file with that name.
            Scenarios in `./scenarios` come before the built-in ones. `FILE::NAME` selects one scenario of a file.
        --out: The run replaces earlier results there, and refuses to replace any other file.
        --on: The cluster keeps the topics that the scenario has created. If a topic has records already, the scenario
            is refused at a step that could destroy them: a lost disk, a power cut, a clean restart, the topic's
            deletion, or a setting for retention, compaction or unclean elections. `--dedicated` allows those steps.
        --like-kafka: A `session_timeout` or `certificates` that the scenario declares still applies.
        --dry-run: Exits with 11 if the real run certainly would, because the cluster is unfit, an ACL is missing, a
            declared topic or setting is invalid, or a stop would be refused. If the scenario names its brokers by id,
            as in `kill(2)`, only those brokers count. Otherwise any broker that must not be stopped counts as a
            refusal. Unless the scenario declares `away=2`, only consecutive kills are certain to overlap, because
            Kubernetes may restart a broker during a wait, and a loop may end early. If stops that may overlap would be
            refused, the dry run says `MAY BE REFUSED`, and exits with 0.
    """
    from brokerdemo.scenario import declare, runner
    from brokerdemo.scenario.thresholds import ThresholdError

    bootstrap = external_flags.bootstrap
    if on and bootstrap:
        raise opt.usage("--on and --bootstrap name two different clusters", "leave out one of the two options")
    if dry_run and not bootstrap:
        raise opt.usage("--dry-run requires --bootstrap", "--bootstrap HOST:PORT")
    wanted = runner.RunOptions(
        repeat=opt.whole_if_given(repeat, "--repeat"),
        seed=opt.whole_if_given(seed, "--seed"),
        only_run=opt.whole_if_given(only_run, "--only-run"),
        thresholds=tuple(threshold or ()),
        out=Path(out) if out else None,
        junit=Path(junit) if junit else None,
        cluster=state_dir.select(on).name if on else None,
        dedicated=external_flags.shared is False,
        external=(external_flags._replace(shared=None) if on else external_flags).parse(),
        self_test=self_test,
    )
    scenarios = [scenario for name in names for scenario in declare.find(name)]
    if on or bootstrap:
        option = "--on" if on else "--bootstrap"
        external_options.refuse_for_running_cluster(option, kafka_version=kafka_version, like_kafka=like_kafka)
    else:
        scenarios = _with_behaviour(scenarios, kafka_version, like_kafka)
    if dry_run and wanted.external is not None:
        runs = 1 if self_test or wanted.only_run else wanted.repeat
        raise typer.Exit(max([_dry_run(scenario, wanted.external, runs, as_json) for scenario in scenarios], default=0))
    codes = []
    results: list[Result] = []
    if junit:
        _write_junit(Path(junit), results)  # fail on an unwritable path before running anything
    try:
        # Only a run can say in which state it has left an external cluster.
        left = "" if bootstrap else f"; the scenario's cluster {'keeps running' if on else 'is gone'}"
        with cleaning_up_first(f"\nStopped{left}."):
            for scenario in scenarios:
                if len(scenarios) > 1 and wanted.out:
                    wanted = replace(wanted, out=Path(out) / scenario.name)
                codes.append(_run_one(scenario, wanted, as_json, results, like_kafka))
                if results[-1].not_restored:
                    break
    except ThresholdError as error:
        raise opt.usage(
            f"--threshold: {error}" if threshold else str(error), "brokerdemo scenario run --help"
        ) from None
    if junit and len(results) > 1:  # each scenario has overwritten the file with its own result
        _write_junit(Path(junit), results)
    if len(results) > 1 and not self_test:
        _print_summary(results, as_json)
    raise typer.Exit(max(codes, default=0))


def _with_behaviour(scenarios: "list[Scenario]", kafka_version: str, like_kafka: bool | None) -> "list[Scenario]":
    """Return the scenarios with the Kafka version and the timing that each is to run with.

    An option on the command line overrides the argument of that name in a scenario's declaration. A value from the
    environment or from a config file applies only to the scenarios that declare none.
    """
    chosen = chosen_behaviour(kafka_version=kafka_version, like_kafka=like_kafka)
    defaults = parse_fields(chosen)
    overrides = parse_fields({name: setting for name, setting in chosen.items() if setting.origin == f"--{name}"})
    settings = dict(defaults.pop("settings", ()))
    return [
        replace(
            scenario.with_behaviour(defaults=defaults, overrides=overrides), settings={**settings, **scenario.settings}
        )
        for scenario in scenarios
    ]


def _print_summary(results: "list[Result]", as_json: bool) -> None:
    """Repeat the verdicts of several scenarios, with the failures last."""
    from brokerdemo.scenario import report

    print_line = screen.say if as_json else screen.out
    print_line("")
    for result in sorted(results, key=lambda result: result.exit_code):
        print_line(report.verdict_line(result, screen.look().paint))


def _write_junit(path: Path, results: "list[Result]") -> None:
    """Write a JUnit XML file with one test suite per result."""
    from brokerdemo.scenario import report

    write_report(path, report.junit(*results))


def _dry_run(scenario: "Scenario", external: "ExternalOptions", runs: int | None, as_json: bool) -> int:
    """Print what a scenario would find on an external cluster. Return the exit code."""
    from brokerdemo.external import dry_run
    from brokerdemo.scenario import external_run

    result = external_run.foresee(scenario, external, runs)
    if as_json:
        screen.emit({"name": scenario.name, **result}, schema=dry_run.SCHEMA)
    else:
        screen.out(f"{screen.look().paint(scenario.name, 'strong')}   on {external.bootstrap}")
        for line in "\n".join(dry_run.lines(result)).splitlines():
            screen.out(line)
    return Code.SCENARIO_BROKEN if dry_run.refusal_of(result) else Code.OK


def _run_one(
    scenario: "Scenario", wanted: "RunOptions", as_json: bool, results: "list[Result]", like_kafka: bool | None
) -> int:
    """Run a scenario, print its result and add it to `results`. Return the exit code. `like_kafka` is the option."""
    from brokerdemo.external.supervisor import DrillInterrupted
    from brokerdemo.scenario import report, runner

    paint, print_line = screen.look().paint, screen.say if as_json else screen.out
    repeat = 1 if wanted.self_test else wanted.repeat or scenario.repeat
    seed = scenario.seed if wanted.seed is None else wanted.seed
    where = _needs(scenario) if wanted.external is None else f"on {wanted.external.bootstrap}"
    print_line(f"{paint(scenario.name, 'strong')}   {where}, seed {seed}")
    is_slow = replace(scenario.spec, external=wanted.external).has_kafka_timing
    shown = replace(scenario, thresholds=(*scenario.external_thresholds, *scenario.thresholds)) if is_slow else scenario
    try:
        result = runner.run(scenario, wanted, lambda done: print_line(report.run_line(done, shown, repeat, paint)))
    except DrillInterrupted as interruption:
        raise Interrupted(f"\nStopped; {interruption}") from None
    results.append(result)
    for line in report.lines(result, paint):
        print_line(line)
    print_line(f"results  {result.directory}/{{report.html,result.json,junit.xml,events.ndjson}}")
    code: int = result.exit_code
    if wanted.self_test:
        what = f"{len(result.verdicts)} impossible thresholds gave exit code {code}"
        if code == Code.THRESHOLD:
            print_line(f"self-test passed: {what}, as they must")
            code = Code.OK
        else:
            print_line(f"self-test FAILED: {what} instead of {Code.THRESHOLD}")
            code = Code.SCENARIO_BROKEN
    elif code and wanted.external is None:
        print_line(f"rerun    {_rerun_command(scenario, wanted, result, like_kafka)}")
    if not wanted.self_test:
        print_line(report.verdict_line(result, paint))
    if as_json:
        screen.emit(result.as_json())
    return code


def _rerun_command(scenario: "Scenario", wanted: "RunOptions", result: "Result", like_kafka: bool | None) -> str:
    """Return the command that repeats a failed result: its first failed run, or all runs if a threshold has failed."""
    from brokerdemo.scenario import declare

    words: list[object] = [declare.selector_of(scenario), "--seed", result.seed]
    failed = [run.number for run in result.runs if run.trouble]
    if wanted.only_run or (failed and result.repeat > 1):
        words += ["--only-run", wanted.only_run or failed[0]]
    elif result.repeat != scenario.repeat:
        words += ["--repeat", result.repeat]
    for threshold in wanted.thresholds:
        words += ["--threshold", threshold]
    if wanted.cluster is not None:
        return opt.command("scenario", "run", *words, "--on", wanted.cluster, *["--dedicated"] * wanted.dedicated)
    if scenario.kafka_version:
        words += ["--kafka-version", scenario.kafka_version]
    if scenario.like_kafka:
        words.append("--like-kafka")
    elif like_kafka is False:
        words.append("--no-like-kafka")
    return opt.command("scenario", "run", *words)
