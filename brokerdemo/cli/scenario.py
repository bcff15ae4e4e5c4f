"""The commands `scenario list|show|run`: run scenarios and check their thresholds."""

from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import typer

from brokerdemo.cli import external_options, screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.up_settings import chosen_behaviour, command_line_option, parse_fields
from brokerdemo.cluster import state_dir
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.testing.judge.verdict import VOCABULARY, parse_accepted
lazy from brokerdemo.cli import scenario_run
lazy from brokerdemo.cluster.external import dry_run
lazy from brokerdemo.cluster.external.commands import ExternalOptions
lazy from brokerdemo.scenario import checkout, discovery, external_run, runner
lazy from brokerdemo.scenario.declare import Scenario
lazy from brokerdemo.scenario.discovery import find
lazy from brokerdemo.scenario.variants import parse_flags, variants_of, varied_options
lazy from brokerdemo.testing.harness.alerts.rules import AlertOptions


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
            "brokerdemo scenario run pause_master --vary session-timeout=500ms,1.5s,3s",
            "brokerdemo scenario run kill_master --against ../main \\",
            "    --threshold 'writable_ms:ratio<1.3'",
            "brokerdemo scenario run soak --for 5m --seed 7",
            "brokerdemo scenario run ./my_scenario.py --json --junit junit.xml",
            "brokerdemo scenario run kill_master --self-test   # verify that it can fail",
            "brokerdemo scenario run kill_leader_under_load --bootstrap localhost:9092 \\",
            "    --kill 'docker kill kafka-{broker}' \\",
            "    --restart 'docker restart kafka-{broker}'",
        )
    )(run)
    app.add_typer(scenario, name="scenario", description="Run scripted failure scenarios.")


def list_(as_json: opt.Json = False) -> None:
    """List the built-in scenarios and those in ./scenarios."""
    scenarios: list[Scenario] = []
    for path in discovery.files():
        try:
            scenarios += discovery.load_file(path)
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
    name: Annotated[str, typer.Argument(metavar="NAME|FILE", description="Scenario name or Python file.")],
    as_json: opt.Json = False,
) -> None:
    """Show a scenario's description, cluster and thresholds."""
    for scenario in find(name):
        if as_json:
            screen.emit(_described(scenario), schema="brokerdemo.scenario/1")
            continue
        screen.out(screen.look().paint(scenario.name, "strong") + f"   {scenario.cluster_text}, seed {scenario.seed}")
        screen.document(f"\n{scenario.doc}\n")
        for threshold in scenario.thresholds:
            screen.out(f"  {threshold.metric:<18}{threshold.expr}")
        for threshold in scenario.external_thresholds:
            screen.out(f"  {threshold.metric:<18}{threshold.expr}   on an external cluster")
        for varied, values in scenario.vary.items():
            screen.out(f"  varies {varied}: {', '.join(map(str, values))}")
        screen.document(f"\n  {scenario.file}\n  run it: brokerdemo scenario run {scenario.name}")


def _described(scenario: Scenario) -> dict[str, object]:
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


class ExperimentFlags(NamedTuple):
    """The options that turn a run into an experiment, and those for its summary."""

    vary: Annotated[
        list[str] | None,
        typer.Option(
            "--vary",
            metavar="NAME=A,B",
            description="Run with each value of a cluster option, a setting or a parameter of the function "
            "(repeatable).",
        ),
    ] = None
    against: Annotated[
        str,
        typer.Option("--against", metavar="DIR", description="Take turns with the same scenario of another checkout."),
    ] = ""
    budget: Annotated[
        str,
        typer.Option("--budget", metavar="DURATION", description="Add runs for this long while a ratio is undecided."),
    ] = "10m"
    for_: Annotated[
        str, typer.Option("--for", metavar="DURATION", description="Repeat the scenario on one cluster for this long.")
    ] = ""
    markdown: Annotated[
        str, typer.Option("--markdown", metavar="FILE", description="Append a summary in Markdown to this file.")
    ] = ""
    plot: Annotated[
        str,
        typer.Option(
            "--plot", metavar="FILE", description="Save the picture as SVG, PNG or PDF (needs the extra plot)."
        ),
    ] = ""


def _flag(name: str, metavar: str, description: str) -> Any:
    return typer.Option(f"--{name}", metavar=metavar, description=description)


class AlertFlags(NamedTuple):
    """The options with which Prometheus evaluates alert rules during the runs."""

    alerts: Annotated[list[str] | None, _flag("alerts", "FILE", "Evaluate these Prometheus rules (repeatable).")] = None
    labels: Annotated[list[str] | None, _flag("alert-label", "NAME=VALUE", "Label all series (repeatable).")] = None
    interval: Annotated[str, _flag("scrape-interval", "DURATION", "Scrape and evaluate so often (default: 5s).")] = ""
    targets: Annotated[str, _flag("targets", "FILE", "With --bootstrap: its endpoints, as Prometheus' file_sd.")] = ""

    def applied_to(self, scenario: Scenario) -> Scenario:
        """Return the scenario with these options. The files replace those that it declares."""
        if not (files := tuple(map(Path, self.alerts or scenario.alerts.files))) and any(self):
            raise opt.usage("--alert-label, --scrape-interval and --targets need alert rules", "--alerts FILE")
        if self.targets and not (self.targets.endswith((".json", ".yaml", ".yml")) and Path(self.targets).is_file()):
            raise opt.usage(f"--targets {self.targets} is not a JSON or YAML file", "--targets targets.json")
        labels = {**scenario.alerts.labels, **dict(text.partition("=")[::2] for text in self.labels or ())}
        interval_ms = opt.duration_ms(self.interval or f"{scenario.alerts.interval_ms}ms", "--scrape-interval") or 0
        targets = Path(self.targets) if self.targets else None
        return replace(scenario, alerts=AlertOptions(files, interval_ms, labels, targets))


@opt.with_option_groups
def run(
    context: typer.Context,
    names: Annotated[
        list[str],
        typer.Argument(metavar="NAME|FILE...", description="Scenario names, Python files, or FILE::NAME."),
    ],
    repeat: Annotated[
        str,
        typer.Option(
            "--repeat", metavar="N", description="Number of runs, each on a new cluster (default: set by the scenario)."
        ),
    ] = "",
    seed: Annotated[
        str, typer.Option("--seed", metavar="N", description="Random seed (default: set by the scenario).")
    ] = "",
    only_run: Annotated[
        str, typer.Option("--only-run", metavar="K", description="Execute only run number K, to reproduce a failure.")
    ] = "",
    threshold: Annotated[
        list[str] | None,
        typer.Option("--threshold", metavar="METRIC:EXPR", description="Add a threshold (repeatable)."),
    ] = None,
    accept: Annotated[
        list[str] | None,
        typer.Option(
            "--accept", metavar="NAME", description=f"Tolerate {', '.join(VOCABULARY['scenario'])}. Repeatable."
        ),
    ] = None,
    out: Annotated[
        str,
        typer.Option(
            "--out",
            metavar="DIR",
            description="Directory for the result files (default: a new one in the state directory).",
        ),
    ] = "",
    junit: Annotated[
        str, typer.Option("--junit", metavar="FILE", description="Also write a JUnit XML report to this file.")
    ] = "",
    self_test: Annotated[
        bool,
        typer.Option("--self-test", description="Make all thresholds impossible, and exit with 0 only if they fail."),
    ] = False,
    kafka_version: Annotated[
        str,
        typer.Option(
            "--kafka-version",
            metavar="3|4",
            description="Use the transaction protocol and the limits of this version of Apache Kafka (default: set by "
            "the scenario, or else as for up).",
        ),
    ] = "",
    like_kafka: Annotated[bool | None, command_line_option("like-kafka")] = None,
    on: Annotated[
        str,
        typer.Option(
            "--on",
            metavar="CLUSTER",
            description="Use this running cluster, and restore its settings and load afterwards.",
        ),
    ] = "",
    *,
    experiment: ExperimentFlags,
    alert_flags: AlertFlags,
    external_flags: external_options.ExternalFlags,
    dry_run: Annotated[
        bool,
        typer.Option(
            "--dry-run",
            description="With --bootstrap: change nothing, and show the scenario's plan and what it would block.",
        ),
    ] = False,
    as_json: opt.Json = False,
) -> None:
    """Run scenarios and check their thresholds.

    Each run starts a new cluster. Exits with code 10 if an assertion or a threshold fails or a record is lost, and
    with code 11 if a scenario could not run or was not judged.
    \f
    A scenario cannot run if, for example, the brokers reject one of its `settings`. The exit code is also 11 if the
    cluster could not be healed afterwards. Besides the metrics, `result.json` records the machine's load.

    Args:
        NAME|FILE: A name selects the scenario with that name, or else all scenarios in the file with that name.
            Scenarios in `./scenarios` come before the built-in ones. `FILE::NAME` selects one scenario of a file.
        --out: Earlier results there, or in the file of `--junit`, move to the state directory. The command refuses to
            replace any other file, or to write where another command is writing. If a report cannot be written, a
            pass exits with 7.
        --repeat: With several variants the default is at least 6, and with `--against` at least 10. A ratio that is
            undecided gets further runs.
        --vary: The cluster's options are those of `@scenario`, and `partitions` and `replication-factor` of its
            topics. A name with a dot is a setting. A parameter takes precedence over an option of the same name, and
            its annotation or default gives its type. `+` separates the items of one value, as in `kinds=kill+pause`.
            A name replaces the same one in the scenario's `vary`. With `--on` or `--bootstrap`, only the load, the
            readers, settings and parameters can vary, and with `--bootstrap` also the topics. The limit is 100
            variants.
        --against: Each checkout runs the brokerdemo in its top directory, or else that of its `.venv`, or else the
            running one. Its own copies of the installed projects and of `sys.path` come first for imports, and it
            is refused if it still imports a module of the other. The baseline runs its own file at the scenario's path,
            or ours in that place, and is ended if it hangs. Its thresholds and assertions are not judged. With
            `--vary`, each variant is compared with the same one there. `--against .` shows how much equal code differs.
        --for: The cluster is healed and measured after each run, and keeps its records, topics and settings. A failed
            assertion ends the soak, and a loss does not. Each variant gets this time, one after the other. The runs
            are kept in a file until the end, and the supervisor keeps only its latest 30,000 events and 1,000 faults.
        --alerts: A plain rule file, or `PrometheusRule` manifests. It implies `--like-kafka`, and replaces the rules
            that the scenario declares. It cannot be combined with `--for` or `--against`.
        --alert-label: It replaces a label of the targets that has the same name, such as `job`.
        --markdown: The name must end in `.md`, `.markdown` or `.txt`, or have no suffix.
        --on: The cluster keeps the topics that the scenario has created. If a topic has records already, the scenario
            is refused at a step that could destroy them: a lost disk, a power cut, a clean restart, the topic's
            deletion, or a setting for retention, compaction or unclean elections. `--dedicated` allows those steps.
        --like-kafka: A `session_timeout` or `certificates` that the scenario declares still applies.
        --dry-run: Exits with 11 if the real run would, because the cluster is unfit, an ACL is missing, or a declared
            need, topic or setting is impossible. The scenario's function is not read, so a dry run also exits with 11
            if the guards would refuse to stop any one broker, or any set of as many as the scenario declares in `away`.
    """
    bootstrap = external_flags.bootstrap
    _refuse_unusable(context)
    for_ms = opt.duration_ms(experiment.for_, "--for")
    if for_ms == 0:
        raise opt.usage("--for needs a time that is longer than 0", "--for 5m")
    if dry_run and not bootstrap:
        raise opt.usage("--dry-run requires --bootstrap", "--bootstrap HOST:PORT")
    wanted = runner.RunOptions(
        repeat=opt.whole_if_given(repeat, "--repeat", least=1),
        seed=opt.whole_if_given(seed, "--seed"),
        only_run=opt.whole_if_given(only_run, "--only-run", least=1),
        thresholds=tuple(threshold or ()),
        accept=parse_accepted(accept or (), "scenario"),
        out=Path(out) if out else None,
        cluster=state_dir.select(on).name if on else None,
        dedicated=external_flags.shared is False,
        # `--dedicated` also applies to `--on`, where it must not ask for an external cluster.
        external=(external_flags._replace(shared=None) if on else external_flags).parse(),
        self_test=self_test,
        against=Path(experiment.against).expanduser() if experiment.against else None,
        passed_on=tuple(_behaviour_words(kafka_version, like_kafka)),
        budget_ms=opt.duration_ms(experiment.budget, "--budget") or 0,
        for_ms=for_ms,
    )
    if wanted.against:
        checkout.both_sides(wanted.against)[0].enter()
    scenarios = [alert_flags.applied_to(scenario) for scenario in discovery.find_all(names)]
    running = "--on" if on else "--bootstrap" if bootstrap else ""
    if running:
        external_options.refuse_for_running_cluster(running, kafka_version=kafka_version, like_kafka=like_kafka)
    else:
        scenarios = _with_behaviour(scenarios, kafka_version, like_kafka)
    variants = _applicable(_variants(scenarios, experiment.vary or [], running))
    for name in sorted({name for variant in variants for name in varied_options(variant)} & _BEHAVIOUR):
        if context.params[name] not in (None, ""):
            raise opt.usage(f"{_option(name)} cannot apply, because it is varied", f"--vary {_option(name)[2:]}=VALUE")
    experiments = scenario_run.experiments_of(variants, wanted)
    if dry_run and wanted.external is not None:
        planned = [(it.scenario, 1 if wanted.only_run else it.repeat) for one in experiments for it in one.results]
        raise typer.Exit(max(_dry_run(variant, wanted.external, runs, as_json) for variant, runs in planned))
    files = scenario_run.ReportFiles(junit, experiment.markdown, experiment.plot)
    raise typer.Exit(scenario_run.run_all(experiments, wanted, files, as_json=as_json))


def _behaviour_words(kafka_version: str, like_kafka: bool | None) -> list[str]:
    """Return the options for the brokers' behaviour as they were typed."""
    words = ["--kafka-version", kafka_version] if kafka_version else []
    if like_kafka is not None:
        words.append("--like-kafka" if like_kafka else "--no-like-kafka")
    return words


_CONFLICTS = {
    ("on", "bootstrap"): "they name two different clusters",
    ("against", "on"): "each checkout starts its own clusters",
    ("against", "bootstrap"): "each checkout starts its own clusters",
    ("against", "for_"): "a comparison needs runs that take turns",
    ("against", "self_test"): "a self-test makes one run",
    ("for_", "repeat"): "both say how many runs to make",
    ("for_", "only_run"): "both say how many runs to make",
    ("for_", "self_test"): "a self-test makes one run",
    ("repeat", "self_test"): "a self-test makes one run",
}
_BEHAVIOUR = {"kafka_version", "like_kafka"}


def _refuse_unusable(context: typer.Context) -> None:
    """Raise a usage error for an option that would have no effect."""
    given = context.params
    for pair, why in _CONFLICTS.items():
        if all(given[name] for name in pair):
            options = " and ".join(map(_option, pair))
            raise opt.usage(f"{options} cannot be combined: {why}", "leave out one of the two options")
    for name in ("against", "on", "bootstrap"):  # as from a shell variable that is not set
        if not given[name] and getattr(context.get_parameter_source(name), "name", "") == "COMMANDLINE":
            raise opt.usage(f"{_option(name)} is empty", "give it a value, or leave it out")
    if (cluster := context.find_root().params["cluster"]) not in ("", given["on"]):
        raise opt.usage("--cluster does not select the cluster of a scenario", f"--on {cluster}")


def _option(name: str) -> str:
    return f"--{name.rstrip('_').replace('_', '-')}"


def _variants(scenarios: list[Scenario], vary: list[str], running: str) -> list[Scenario]:
    given = parse_flags(vary)
    try:
        return [variant for scenario in scenarios for variant in variants_of(scenario, given, running=running)]
    except ValueError as error:
        raise opt.usage(f"--vary: {error}" if given else str(error), "brokerdemo scenario run --help") from None


def _applicable(variants: list[Scenario]) -> list[Scenario]:
    """Leave out the variants that do not apply with `--like-kafka`, and say so. Raise ClusterError if none is left."""
    applicable = [variant for variant in variants if not variant.inapplicable]
    for error in filter(None, (variant.inapplicable for variant in variants)):
        if not applicable:
            raise error
        screen.warn(f"{error.what}, and is skipped: {error.why}")
    return applicable


def _with_behaviour(scenarios: list[Scenario], kafka_version: str, like_kafka: bool | None) -> list[Scenario]:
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


def _dry_run(scenario: Scenario, external: ExternalOptions, runs: int | None, as_json: bool) -> int:
    """Print what a scenario would find on an external cluster. Return the exit code."""
    result = external_run.foresee(scenario, external, runs)
    if as_json:
        screen.emit({"name": scenario.full_name, **result}, schema=dry_run.SCHEMA)
    else:
        screen.out(f"{screen.look().paint(scenario.full_name, 'strong')}   on {external.bootstrap}")
        for line in "\n".join(dry_run.lines(result)).splitlines():
            screen.out(line)
    return Code.SCENARIO_BROKEN if dry_run.refusal_of(result) else Code.OK
