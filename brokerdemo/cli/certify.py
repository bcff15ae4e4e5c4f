"""The command `certify`: run a program of the user through faults, and say what it survived."""

import os
from datetime import datetime
from typing import TYPE_CHECKING, Annotated

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.app import cleaning_up_first
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.errors import Code
from brokerdemo.cluster.up_options import TopicSpec, parse_load

if TYPE_CHECKING:
    from brokerdemo.certify.certification import Outcome

HEADER = f"{'':<19}{'written':>8}{'read':>8}{'lost':>6}{'twice':>7}{'longest wait':>14}"


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples(
            "brokerdemo certify './orders.py {bootstrap}'",
            "brokerdemo certify 'java -jar billing.jar' --topic orders:6 --feed 100/s \\",
            "    --expect invoices=orders",
            "brokerdemo certify 'node app.js' --fault kill_leader --json",
        )
    )(certify)


def certify(
    command: Annotated[
        str,
        typer.Argument(
            metavar="'COMMAND ...'",
            help="Your program. {bootstrap} becomes the brokers' address; $KAFKA_BOOTSTRAP_SERVERS has it, too.",
            show_default=False,
        ),
    ],
    topic: Annotated[
        list[str] | None, typer.Option("--topic", metavar="NAME:PARTS:RF", help="Create this topic first. Repeat.")
    ] = None,
    feed: Annotated[
        str, typer.Option("--feed", metavar="N/s", help="Records per second, written to the first topic.")
    ] = "0",
    fault: Annotated[
        list[str] | None, typer.Option("--fault", metavar="NAME", help="Only this one, like kill_leader. Repeat.")
    ] = None,
    expect: Annotated[
        list[str] | None,
        typer.Option("--expect", metavar="COPIES=ORIGINALS", help="It writes a copy of each record. Repeat."),
    ] = None,
    brokers: Annotated[str, typer.Option("-n", "--brokers", metavar="N", help="How many brokers.")] = "3",
    within: Annotated[
        str, typer.Option("--within", metavar="DURATION", help="How long it may stand still after a fault.")
    ] = "60s",
    as_json: opt.Json = False,
) -> None:
    """Run your own Kafka client through faults. The brokers judge what it did."""
    from brokerdemo.certify import certification
    from brokerdemo.certify.request_log_reader import parse_expect

    names = tuple(fault or certification.TITLES)
    if unknown := [name for name in names if name not in certification.TITLES]:
        raise opt.usage(f"there is no fault {unknown[0]!r}", f"--fault with {', '.join(certification.TITLES)}")
    topics = tuple(TopicSpec.parse(text) for text in topic or ())
    feed_per_s = parse_load(feed)
    if feed_per_s and not topics:
        raise opt.usage("--feed needs a topic to write to", "brokerdemo certify ... --topic orders --feed 100/s")
    within_ms = opt.duration_ms(within, "--within")
    options = certification.CertifyOptions(
        command=command,
        brokers=opt.whole(brokers, "--brokers", 3),
        topics=topics,
        feed_per_s=feed_per_s,
        faults=names,
        within_ms=60_000 if within_ms is None else within_ms,
        expect=dict(parse_expect(text) for text in expect or ()),
    )
    directory = state_dir.home() / "runs" / f"certify-{datetime.now():%Y%m%d-%H%M%S}-{os.getpid()}"
    print_line = screen.say if as_json else screen.out
    print_line(screen.look().paint(HEADER, "dim"))

    def show(outcome: "Outcome") -> None:
        for line in _lines(outcome):
            print_line(line)

    with cleaning_up_first("\nStopped; the program and its cluster are gone."):
        outcomes = certification.certify(options, directory, show)
    failed = [outcome for outcome in outcomes if not outcome.survived]
    print_line(f"output   {directory}/output.txt")
    if as_json:
        found = {"command": command, "survived": not failed, "faults": [outcome.as_json() for outcome in outcomes]}
        screen.emit({**found, "directory": str(directory)}, schema=certification.SCHEMA)
    if failed:
        raise typer.Exit(Code.THRESHOLD if any(outcome.is_judged for outcome in failed) else Code.SCENARIO_BROKEN)


def _lines(outcome: "Outcome") -> list[str]:
    """One row of the table, and below it what is wrong, with the settings that would have helped."""
    look, found = screen.look(), outcome.findings
    wait = "-"
    if found.longest_wait is not None:
        wait = f"{'' if found.longest_wait.is_over else '> '}{found.longest_wait.ms / 1000:.2f} s"
    twice = found.stored_twice + found.read_twice
    end = look.paint("survived", "good") if outcome.survived else look.paint("FAILED", "bad")
    if not outcome.is_judged:
        end = look.paint("not judged", "warn")
    row = f"{outcome.fault:<19}{found.acked:>8}{found.read:>8}{outcome.lost:>6}{twice:>7}{wait:>14}  {end}"
    notes = [] if outcome.is_judged else ["it did nothing regularly before the fault, and nothing after it"]
    notes += [f"it did not go on {what}" for what in outcome.missing]
    if outcome.exit_code is not None and not outcome.survived:
        notes.append(f"it ended with exit code {outcome.exit_code}")
    notes += [f"{look.paint(one.setting, 'strong')}: {one.why}" if one.setting else one.why for one in outcome.advice]
    return [row, *(f"    {note}" for note in notes)]
