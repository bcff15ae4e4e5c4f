"""The `certify` command: run a user's program through faults, and report which ones it survived."""

import os
import time
from collections.abc import Callable
from dataclasses import replace
from datetime import datetime
from typing import TYPE_CHECKING, Annotated, Any

import typer
from typer.core import TyperCommand

from brokerdemo.cli import external_options, help_sections, program_options, screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.app import Interrupted, cleaning_up_first
from brokerdemo.cli.up_settings import chosen_behaviour
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.up_options import TopicSpec, parse_load

# The functions import the rest themselves, so that the other commands do not have to load it.
if TYPE_CHECKING:
    from brokerdemo.certify.outcome import Outcome
    from brokerdemo.certify.report import Report

FEED_FROM_RATE = "100/s"
_HELP_SECTIONS = {
    "Topics and Input": "--reads --writes --topic --feed --feed-from --feed-command --key-delimiter --header --encode",
    "Verdict": "--once --expect --id --id-field --decode --group --check --within --stop-within --script",
    "Faults": "--fault --brokers",
    **help_sections.BEHAVIOUR,
    **help_sections.NETWORK,
    **help_sections.EXTERNAL,
}


class _CommandWithFaults(TyperCommand):
    """A command whose help lists the faults. They are imported only when the help is shown."""

    def format_epilog(self, ctx: Any, formatter: Any) -> None:
        from brokerdemo.certify.faults import TITLES

        with formatter.section("Values of --fault"):
            formatter.write_dl(list(TITLES.items()))
        super().format_epilog(ctx, formatter)


def add(app: typer.Typer) -> None:
    app.command(
        cls=help_sections.with_sections(_HELP_SECTIONS, _CommandWithFaults),
        epilog=opt.examples(
            "brokerdemo certify './shop {bootstrap}' --reads orders --writes invoices",
            "brokerdemo certify 'node api.js' --writes orders --feed-from orders.jsonl \\",
            "    --feed-command 'curl -sSf --json @- 127.0.0.1:$BROKERDEMO_PORT/orders'",
            "brokerdemo certify './orders.py {bootstrap}' --fault kill_leader --json",
        ),
    )(certify)


@opt.with_option_groups
def certify(
    command: program_options.Command,
    reads: Annotated[
        list[str] | None,
        typer.Option("--reads", metavar="TOPIC[:PARTS]", help="Create the service's input, and feed it. Repeatable."),
    ] = None,
    writes: Annotated[
        list[str] | None,
        typer.Option("--writes", metavar="TOPIC[,DLQ]", help="Create its output, and count the records. Repeatable."),
    ] = None,
    once: program_options.Once = False,
    topic: Annotated[
        list[str] | None, typer.Option("--topic", metavar="NAME:PARTS:RF", help="Create a topic first. Repeatable.")
    ] = None,
    feed: Annotated[
        str, typer.Option("--feed", metavar="N/s", help="Feed N records a second (to the first --topic).")
    ] = "",
    feed_from: Annotated[list[str] | None, program_options.FEED_FROM] = None,
    feed_command: program_options.FeedCommand = "",
    key_delimiter: program_options.KeyDelimiter = "",
    header: Annotated[
        list[str] | None, typer.Option("--header", metavar="NAME=VALUE", help="Give each input a header. Repeatable.")
    ] = None,
    encode: Annotated[
        str, typer.Option("--encode", metavar="COMMAND", help="Command that turns an input's text into bytes.")
    ] = "",
    fault: Annotated[
        list[str] | None, typer.Option("--fault", metavar="NAME", help="Inject only this fault. Repeatable.")
    ] = None,
    expect: Annotated[
        list[str] | None,
        typer.Option("--expect", metavar="OUTPUT=INPUT", help="Require an output for each input. Repeatable."),
    ] = None,
    id_places: Annotated[
        list[str] | None,
        typer.Option("--id", metavar="[TOPIC=]PLACE", help="A record's id: key, value, header:NAME or field:PATH."),
    ] = None,
    decode: Annotated[
        str, typer.Option("--decode", metavar="COMMAND", help="Command that turns a record's value into text.")
    ] = "",
    id_field: program_options.IdField = "",
    group: Annotated[str, typer.Option("--group", metavar="NAME", help="Consumer group of the service.")] = "",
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
    *,
    behaviour: program_options.BehaviourFlags,
    listeners: program_options.ListenerFlags,
    external_flags: external_options.ExternalFlags,
    junit: program_options.Junit = "",
    as_json: opt.Json = False,
) -> None:
    """Run your Kafka client under load through broker failures.

    With --reads or --writes, it tries four faults with Apache Kafka's timing, and counts the outputs of each input.
    Otherwise it tries all faults, with quick failovers.
    """
    from brokerdemo.certify import certification
    from brokerdemo.certify.faults import TITLES
    from brokerdemo.certify.options import CertifyOptions, short_form
    from brokerdemo.certify.report import Report
    from brokerdemo.harness.clients.watch import expectations, parse_expect
    from brokerdemo.harness.control.cluster_spec import ClusterSpec
    from brokerdemo.judge.identifiers import IdPlaces

    program_options.check_commands(command, check, feed_command, encode, decode)
    if external := external_flags.parse():
        flags = behaviour._asdict() | listeners._asdict() | {"tls": listeners.tls or None}
        external_options.refuse_for_running_cluster("--bootstrap", **flags)
    chosen = chosen_behaviour(**behaviour._asdict())
    is_short_form = bool(reads or writes or feed_command or external)
    paths = feed_from or [""]
    if len(",".join(reads or ()).split(",")) == 1:
        paths = paths[-1:]  # as with any option that takes one value, the last one counts
    headers = tuple(map(_header, header or ()))
    feeds = [replace(program_options.feed(path, key_delimiter), headers=headers) for path in paths]
    stop_within_ms = opt.duration_ms(stop_within, "--stop-within")
    options = CertifyOptions(
        command=command,
        brokers=opt.whole(brokers, "--brokers", 3),
        topics=tuple(TopicSpec.parse(text) for text in topic or ()),
        feed_per_s=parse_load(feed or (FEED_FROM_RATE if paths[0] and not is_short_form else "0")),
        faults=tuple(fault or ()),
        within_ms=opt.duration_ms(within, "--within"),
        expect=(),
        feed=feeds[0],
        stop_within_ms=30_000 if stop_within_ms is None else stop_within_ms,
        check=check,
        is_script=script,
        cluster=ClusterSpec(program_options.cluster_options(*listeners, chosen, like_kafka=is_short_form), external),
        deliver=feed_command,
        key_delimiter=key_delimiter,
        once=once,
        id_field=id_field,
        id_of=IdPlaces(id_places) if id_places else None,
        encode=encode,
        decode=decode,
        group=group,
    )
    if is_short_form:
        if expect:
            what = "--expect cannot be combined with counting"
            raise opt.usage(what, "--reads orders --writes invoices, and --topic for any other topic")
        options = short_form(options, reads or (), writes or (), feeds)
    elif id_places or decode:
        raise opt.usage("--id and --decode describe the records that are counted", "--reads orders --writes invoices")
    elif options.feed_per_s and not options.topics:
        raise opt.usage("--feed needs a topic to write to", opt.with_arguments("--topic", "orders"))
    else:
        expected = expectations([parse_expect(text) for text in expect or ()], id_field, group)
        options = replace(options, faults=options.faults or tuple(TITLES), expect=tuple(expected))
    directory = state_dir.home() / "runs" / f"certify-{datetime.now():%Y%m%d-%H%M%S}-{os.getpid()}"
    report = Report(options, directory, screen.look().paint)
    _run_and_print(report, junit, screen.say if as_json else screen.out)
    if as_json:
        screen.emit(report.as_json(), schema=certification.SCHEMA)
    raise typer.Exit(program_options.exit_code(report.verdict))


def _header(text: str) -> tuple[str, bytes]:
    name, has_value, value = text.partition("=")
    if not name or not has_value:
        raise opt.usage(f"--header {text!r} is not NAME=VALUE", "--header __TypeId__=com.example.Order")
    return name, os.fsencode(value)


def _run_and_print(report: "Report", junit: str, print_line: Callable[[str], None]) -> None:
    """Run the certification, and print each fault's row when it is known. Save JUnit XML also after an error."""
    from brokerdemo.certify import certification
    from brokerdemo.certify.outcome import verdict_on
    from brokerdemo.external.supervisor import DrillInterrupted
    from brokerdemo.observe.junit import junit_xml

    print_line(report.header())
    began_s = time.monotonic()

    def xml(error: str) -> str:
        cases = (outcome.as_junit() for outcome in report.outcomes)
        _, doubt = verdict_on(report.outcomes)
        return junit_xml("brokerdemo.certify", cases, time.monotonic() - began_s, error or doubt)

    def show(outcome: "Outcome") -> None:
        report.outcomes.append(outcome)
        for line in report.rows(outcome):
            print_line(line)

    left = "is gone" if report.options.cluster.external else "and its cluster are gone"
    with program_options.saving_junit(junit, xml), cleaning_up_first(f"\nStopped; the program {left}."):
        try:
            certification.certify(report.options, report.directory, show, screen.say)
        except DrillInterrupted as interruption:
            gone = "The program is gone; a group or topic that it has created itself is kept."
            raise Interrupted(f"\n{gone}\nStopped; {interruption}") from None
    for line in (*report.remarks(), f"verdict  {report.verdict_text()}"):
        print_line(line)
