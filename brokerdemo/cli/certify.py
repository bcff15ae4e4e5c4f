"""The `certify` command: run a user's program through faults, and report which ones it survived."""

import os
import shlex
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from brokerdemo.cli import program_options, screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.app import cleaning_up_first
from brokerdemo.cli.up_settings import chosen_behaviour
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.up_options import TopicSpec, parse_load
from brokerdemo.judge.verdict import Verdict

# The functions import the rest themselves, so that the other commands do not have to load it.
if TYPE_CHECKING:
    from brokerdemo.certify.certification import CertifyOptions
    from brokerdemo.certify.outcome import Outcome
    from brokerdemo.judge.advice import Advice

HEADER = f"{'':<19}{'written':>8}{'read':>8}{'lost':>6}{'twice':>7}{'longest wait':>14}"
FEED_FROM_RATE = "100/s"


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples(
            "brokerdemo certify './orders.py {bootstrap}'",
            "brokerdemo certify 'java -jar billing.jar' --topic orders:6 --feed 100/s \\",
            "    --topic invoices --expect invoices=orders",
            "brokerdemo certify ./billing --topic orders --feed-from orders.txt -K :",
            "brokerdemo certify 'node app.js' --fault kill_leader --json",
        )
    )(certify)


def certify(
    command: program_options.Command,
    topic: Annotated[
        list[str] | None, typer.Option("--topic", metavar="NAME:PARTS:RF", help="Create a topic first. Repeatable.")
    ] = None,
    feed: Annotated[
        str, typer.Option("--feed", metavar="N/s", help="Write N records a second to the first topic.")
    ] = "",
    feed_from: program_options.FeedFrom = "",
    key_delimiter: program_options.KeyDelimiter = "",
    fault: Annotated[
        list[str] | None, typer.Option("--fault", metavar="NAME", help="Inject only this fault. Repeatable.")
    ] = None,
    expect: Annotated[
        list[str] | None,
        typer.Option("--expect", metavar="OUTPUT=INPUT", help="Require an output for each input. Repeatable."),
    ] = None,
    id_field: program_options.IdField = "",
    group: Annotated[
        str, typer.Option("--group", metavar="NAME", help="Consumer group that --expect applies to.")
    ] = "",
    check: Annotated[
        str, typer.Option("--check", metavar="COMMAND", help="Command that verifies the end (exit 0 = ok).")
    ] = "",
    brokers: Annotated[str, typer.Option("-n", "--brokers", metavar="N", help="Number of brokers.")] = "3",
    within: Annotated[
        str, typer.Option("--within", metavar="DURATION", help="Time to resume after a fault (default: 60s).")
    ] = "",
    stop_within: Annotated[
        str, typer.Option("--stop-within", metavar="DURATION", help="Time to exit after SIGTERM.")
    ] = "30s",
    script: Annotated[bool, typer.Option("--script", help="Allow the program to exit with code 0.")] = False,
    like_kafka: program_options.LikeKafka = None,
    session_timeout: program_options.SessionTimeout = "",
    certificates: program_options.Certificates = None,
    settings: program_options.Set = None,
    host: program_options.Host = "",
    advertise: program_options.Advertise = "",
    tls: program_options.Tls = False,
    sasl: program_options.Sasl = "",
    kafka_version: program_options.KafkaVersion = "",
    junit: program_options.Junit = "",
    as_json: opt.Json = False,
) -> None:
    """Run your Kafka client under load through broker failures."""
    from brokerdemo.certify import certification
    from brokerdemo.certify.outcome import verdict_on
    from brokerdemo.harness.clients.watch import expectations, parse_expect

    program_options.check_commands(command, check)
    names = _fault_names(fault)
    topics = tuple(TopicSpec.parse(text) for text in topic or ())
    feed_per_s = parse_load(feed or (FEED_FROM_RATE if feed_from else "0"))
    if feed_per_s and not topics:
        raise opt.usage(
            "--feed needs a topic to write to", shlex.join(["brokerdemo", *sys.argv[1:], "--topic", "orders"])
        )
    stop_within_ms = opt.duration_ms(stop_within, "--stop-within")
    behaviour = chosen_behaviour(
        like_kafka=like_kafka, session_timeout=session_timeout, certificates=certificates, set=settings,
        kafka_version=kafka_version,
    )  # fmt: skip
    options = certification.CertifyOptions(
        command=command,
        brokers=opt.whole(brokers, "--brokers", 3),
        topics=topics,
        feed_per_s=feed_per_s,
        faults=names,
        within_ms=opt.duration_ms(within, "--within"),
        expect=tuple(expectations([parse_expect(text) for text in expect or ()], id_field, group)),
        feed=program_options.feed(feed_from, key_delimiter),
        stop_within_ms=30_000 if stop_within_ms is None else stop_within_ms,
        check=check,
        is_script=script,
        listeners=program_options.cluster_options(host, advertise, tls, sasl, behaviour),
    )
    directory = state_dir.home() / "runs" / f"certify-{datetime.now():%Y%m%d-%H%M%S}-{os.getpid()}"
    print_line = screen.say if as_json else screen.out
    outcomes = _run_and_print_table(options, directory, junit, print_line)
    for line in _remarks(outcomes, options):
        print_line(line)
    print_line(f"output   {directory / certification.OUTPUT}")
    print_line(f"verdict  {_verdict_text(outcomes)}")
    if as_json:
        screen.emit(_as_json(command, outcomes, directory), schema=certification.SCHEMA)
    verdict, _ = verdict_on(outcomes)
    raise typer.Exit(program_options.exit_code(verdict))


def _fault_names(chosen: list[str] | None) -> tuple[str, ...]:
    """Return the faults that `--fault` names, or else all. Raises a usage error for an unknown name."""
    from brokerdemo.certify.faults import TITLES

    for name in chosen or ():
        if name not in TITLES:
            raise opt.usage(f"there is no fault {name!r}", f"--fault with {', '.join(TITLES)}")
    return tuple(chosen or TITLES)


def _run_and_print_table(
    options: "CertifyOptions", directory: Path, junit: str, print_line: Callable[[str], None]
) -> list["Outcome"]:
    """Run the certification, and print each fault's row when it is known. Save JUnit XML also after an error."""
    from brokerdemo.certify import certification
    from brokerdemo.certify.outcome import verdict_on
    from brokerdemo.observe.junit import junit_xml

    print_line(screen.look().paint(HEADER, "dim"))
    outcomes: list[Outcome] = []
    began_s = time.monotonic()

    def xml(error: str) -> str:
        cases = (outcome.as_junit() for outcome in outcomes)
        _, doubt = verdict_on(outcomes)
        return junit_xml("brokerdemo.certify", cases, time.monotonic() - began_s, error or doubt)

    def show(outcome: "Outcome") -> None:
        outcomes.append(outcome)
        for line in _lines(outcome):
            print_line(line)

    with (
        program_options.saving_junit(junit, xml),
        cleaning_up_first("\nStopped; the program and its cluster are gone."),
    ):
        certification.certify(options, directory, show)
    return outcomes


def _lines(outcome: "Outcome") -> list[str]:
    """Format one row of the result table, followed by its failures and advice."""
    look, activity = screen.look(), outcome.findings.activity
    if outcome.skipped:
        return [f"{outcome.fault:<19}{look.paint(f'skipped: {outcome.skipped}', 'dim')}"]
    wait = "-"
    if activity.longest_wait is not None:
        wait = f"{'' if activity.longest_wait.is_over else '> '}{activity.longest_wait.ms / 1000:.2f} s"
    twice = outcome.findings.stored_twice + activity.read_twice
    row = f"{outcome.fault:<19}{activity.acked:>8}{activity.read:>8}{outcome.lost:>6}{twice:>7}{wait:>14}"
    advice = [f"{look.paint(one.setting, 'strong')}: {one.why}" if one.setting else one.why for one in outcome.advice]
    return [f"{row}  {_status(outcome)}", *(f"    {note}" for note in [*outcome.notes(), *advice])]


def _status(outcome: "Outcome") -> str:
    """Return the word at the end of a fault's row."""
    paint = screen.look().paint
    if not outcome.is_judged:
        return paint("not judged", "warn")
    if outcome.outage_warning:
        return paint("warning", "warn")
    return paint("survived", "good") if outcome.survived else paint("FAILED", "bad")


def _remarks(outcomes: Sequence["Outcome"], options: "CertifyOptions") -> Iterator[str]:
    """Yield the lines below the table: how outputs were matched, and what may be different on Apache Kafka."""
    from brokerdemo.certify.faults import OUTAGES

    tried = [outcome for outcome in outcomes if not outcome.skipped]
    # The last comparison has seen the most records, so its choice of identifier is the best.
    if compared := [outcome for outcome in tried if outcome.findings.comparisons]:
        for comparison in compared[-1].findings.comparisons:
            yield f"expect   {comparison}"
    for warning in _distinct_warnings(outcomes):
        yield f"{screen.look().paint('warning', 'warn')}  {warning}"
    if options.listeners.certificates and not any(outcome.fault in OUTAGES for outcome in tried):
        yield "note     no failover took as long as on Apache Kafka, about 10 s; see --like-kafka"


def _distinct_warnings(outcomes: Sequence["Outcome"]) -> list["Advice"]:
    """Return each warning about Apache Kafka once. Every outcome repeats those of the earlier ones."""
    return list(dict.fromkeys(warning for outcome in outcomes for warning in outcome.warnings))


def _verdict_text(outcomes: Sequence["Outcome"]) -> str:
    """Return the verdict with its reason, such as `FAILED: it lost records in kill_leader_ahead`."""
    from brokerdemo.certify.outcome import on_failures, on_outages, verdict_on

    paint = screen.look().paint
    verdict, doubt = verdict_on(outcomes)
    if verdict is Verdict.FAILED:
        return f"{paint('FAILED', 'bad')}: {on_failures(outcomes)}"
    if verdict is Verdict.NOT_JUDGED:
        return f"{paint('not judged', 'warn')}: {doubt}"
    if warning := on_outages(outcomes):
        return f"{paint('passed', 'good')}, with a warning: {warning}"
    return paint("passed", "good")


def _as_json(command: str, outcomes: Sequence["Outcome"], directory: Path) -> dict[str, Any]:
    """Return the output of `certify --json`."""
    from brokerdemo.certify.outcome import on_outages, verdict_on

    verdict, _ = verdict_on(outcomes)
    return {
        "command": command,
        "survived": verdict is Verdict.PASSED,
        "verdict": verdict.value,
        "faults": [one.as_json() for one in outcomes if not one.skipped],
        "skipped_faults": [{"fault": one.fault, "why": one.skipped} for one in outcomes if one.skipped],
        "warnings": [warning._asdict() for warning in _distinct_warnings(outcomes)],
        "outage_warning": on_outages(outcomes) or None,
        "directory": str(directory),
    }
