"""The `explore` command: inject each fault at each request type of a program, and report which ones break it."""

import os
import re
import sys
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from brokerdemo.cli import program_options, screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.app import cleaning_up_first
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.up_options import TopicSpec
from brokerdemo.durations import NS_PER_MS

if TYPE_CHECKING:
    from brokerdemo.explore.exploration import Exploration
    from brokerdemo.explore.outcomes import Outcome
    from brokerdemo.explore.run import Run
    from brokerdemo.kafka.request_faults import Point

BROKERS = 3
SESSION_TIMEOUT_MS = 10_000
"""The brokers' session timeout. No explored fault waits for it, so it is long enough for a busy machine."""
JOBS_PER_CORE, JOBS_MAX = 4, 12
"""The most runs at once. Each has a cluster, whose CPU time and memory the clean runs do not measure."""
RECORDS_DEFAULT, RECORDS_MAX = 12, 10_000
INSTANCES_MAX = 16
BAR_WIDTH = 24


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples(
            "brokerdemo explore 'python billing.py {bootstrap}' \\",
            "    --topic orders:2 --topic invoices:2 --feed 12 --once",
            "brokerdemo explore './pay {bootstrap}' --topic payments:1 --first",
            "brokerdemo explore 'java -jar ledger.jar' --topic orders \\",
            "    --feed-from orders.jsonl --check ./balanced.sh",
            "brokerdemo explore './master {zookeeper}' --instances 2",
        )
    )(explore)


def explore(
    command: program_options.Command,
    topic: Annotated[
        list[str] | None,
        typer.Option("--topic", metavar="NAME:PARTS:RF", help="Create this topic for each run. Repeatable."),
    ] = None,
    feed: Annotated[str, typer.Option("--feed", metavar="N", help="Write N records to the first topic.")] = "",
    feed_from: program_options.FeedFrom = "",
    key_delimiter: program_options.KeyDelimiter = "",
    id_field: program_options.IdField = "",
    once: Annotated[bool, typer.Option("--once", help="Fail if a record is written twice.")] = False,
    ordered: Annotated[bool, typer.Option("--ordered", help="Fail if the outputs of a key change order.")] = False,
    odd_input: Annotated[
        bool, typer.Option("--odd-input", help="Also try null, unparsable and aborted input.")
    ] = False,
    check: Annotated[
        str, typer.Option("--check", metavar="COMMAND", help="Command that verifies each run (exit 0 = ok).")
    ] = "",
    instances: Annotated[
        str, typer.Option("--instances", metavar="N", help="Run N copies at once. Faults hit the first.")
    ] = "1",
    at: Annotated[
        list[str] | None, typer.Option("--at", metavar="POINT", help="Try only this fault point. Repeatable.")
    ] = None,
    first: Annotated[bool, typer.Option("--first", help="Stop at the first confirmed failure.")] = False,
    accept: Annotated[
        list[str] | None,
        typer.Option("--accept", metavar="POINT", help="Ignore failures here (* = wildcard). Repeatable."),
    ] = None,
    strict: Annotated[bool, typer.Option("--strict", help="Fail on known client bugs and one-off failures.")] = False,
    within: Annotated[
        str, typer.Option("--within", metavar="DURATION", help="Time without progress that counts as stuck.")
    ] = "15s",
    jobs: Annotated[
        str, typer.Option("-j", "--jobs", metavar="N", help="Parallel runs (by CPU use; 1 with --check).")
    ] = "",
    host: program_options.Host = "",
    advertise: program_options.Advertise = "",
    tls: program_options.Tls = False,
    sasl: program_options.Sasl = "",
    junit: program_options.Junit = "",
    as_json: opt.Json = False,
) -> None:
    """Inject a fault at each type of request that your program sends.

    A program that uses ZooKeeper gets that address as {zookeeper} and in $ZOOKEEPER_CONNECT.
    """
    from brokerdemo.explore.clean_runs import CleanRuns
    from brokerdemo.explore.execution import Subject
    from brokerdemo.explore.exploration import Exploration
    from brokerdemo.explore.plan import Plan
    from brokerdemo.kafka.request_faults import INPUT

    program_options.check_commands(command, check)
    topics = tuple(TopicSpec.parse(text) for text in topic or ())
    if too_wide := [spec for spec in topics if spec.rf > BROKERS]:
        raise opt.usage(
            f"topic {too_wide[0].name} cannot have more replicas than the {BROKERS} brokers", "--topic orders:2"
        )
    templates = program_options.feed(feed_from, key_delimiter)
    records = _records(feed, max(RECORDS_DEFAULT, len(templates.templates)) if feed_from else 0, topics)
    within_ms = opt.duration_ms(within, "--within")
    if not within_ms:
        raise opt.usage("--within must be greater than 0", "--within 15s")
    plan = Plan(
        inputs=templates.records(topics[0].name, topics[0].partitions, records) if records else (),
        partitions=topics[0].partitions if records else 0,
        topics=[spec.name for spec in topics[bool(records) :]], within_ns=within_ms * NS_PER_MS,
        once=once, ordered=ordered, has_check=bool(check), strict=strict, instances=_instances(instances),
    )  # fmt: skip
    points = list(dict.fromkeys(map(_point, at or ())))
    if not records and (odd_input or any(point.request == INPUT for point in points)):
        raise opt.usage("odd input needs input to go between", "brokerdemo explore ... --topic orders --feed 12")
    cluster = replace(
        program_options.listeners(host, advertise, tls, sasl),
        brokers=BROKERS, topics=(), base_port=0, certifies=True, session_timeout_ms=SESSION_TIMEOUT_MS,
    )  # fmt: skip
    exploration = Exploration(
        subject=Subject(command=command, plan=plan, topics=topics, feed=templates, check=check),
        clean=CleanRuns(plan, id_field or None), cluster=cluster,
        directory=state_dir.home() / "runs" / f"explore-{datetime.now():%Y%m%d-%H%M%S}-{os.getpid()}",
        points=points, are_chosen=bool(at), needs_crash=not at,
        accept=tuple(map(_pattern, accept or ())), first=first, strict=strict,
        jobs=opt.whole_if_given(jobs, "--jobs", 1) or (1 if check else min(JOBS_MAX, JOBS_PER_CORE * _cores())),
        zookeeper_jobs=1 if jobs or re.search(r"\bcd ", command) else min(JOBS_MAX, JOBS_PER_CORE * _cores()),
        are_jobs_chosen=bool(jobs), cores=_cores(), odd_input=odd_input,
    )  # fmt: skip
    if os.environ.get("ZOOKEEPER_CONNECT"):
        screen.warn(
            "$ZOOKEEPER_CONNECT is set, so the program gets that address, and its requests there are not explored"
        )
    _explore(exploration, junit, as_json=as_json)
    raise typer.Exit(program_options.exit_code(exploration.verdict))


def _explore(exploration: "Exploration", junit: str, *, as_json: bool) -> None:
    """Run the exploration, and print and save its result, also if it is interrupted."""
    from brokerdemo.explore import report
    from brokerdemo.explore.exploration import explore

    display, stopped = _Display(exploration, as_json=as_json), "\nStopped; the program and its clusters are gone."
    try:
        with program_options.saving_junit(junit, partial(report.junit, exploration)), cleaning_up_first(stopped):
            screen.say("running the program without a fault ...")
            explore(exploration, display.show)
    finally:
        if exploration.outcomes:
            program_options.write(exploration.directory / "report.html", report.page(exploration))
            display.finish()


def _cores() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def _instances(text: str) -> int:
    if not 1 <= (instances := opt.whole(text, "--instances")) <= INSTANCES_MAX:
        raise opt.usage(f"--instances must be from 1 to {INSTANCES_MAX}", "--instances 2")
    return instances


def _records(feed: str, default: int, topics: tuple[TopicSpec, ...]) -> int:
    records = opt.whole(feed, "--feed") if feed else default
    if records > RECORDS_MAX:
        raise opt.usage(f"each run can be fed at most {RECORDS_MAX} records", f"--feed {RECORDS_DEFAULT}")
    if records and not topics:
        raise opt.usage("the feed needs a topic to write to", "brokerdemo explore ... --topic orders --feed 12")
    return records


def _point(text: str, option: str = "--at") -> "Point":
    from brokerdemo.harness.zookeeper_points import parse_point

    try:
        return parse_point(text)
    except ValueError as error:
        raise opt.usage(f"{option}: {error}", "brokerdemo on --help") from None


def _pattern(text: str) -> str:
    return text if "*" in text else str(_point(text, "--accept"))


class _Display:
    """Prints each outcome as it arrives, above a progress bar. Only the first failure is shown with a diagram."""

    def __init__(self, exploration: "Exploration", *, as_json: bool) -> None:
        self._exploration = exploration
        self._as_json = as_json
        self._print = screen.say if as_json else screen.out
        self._has_bar = sys.stderr.isatty() and not screen.look().quiet
        self._has_begun = self._has_drawn = False

    def show(self, outcome: "Outcome[Run] | None") -> None:
        from brokerdemo.explore import failure_details, report
        from brokerdemo.observe import sequence_diagram

        exploration, look = self._exploration, screen.look()
        self._draw_bar("")
        if outcome is None:
            lines = report.introduction(exploration)
            if self._has_begun:
                lines.insert(0, "another clean run has changed the comparison:")
            lines = [*(look.paint(line, "dim") for line in lines), ""]
            self._has_begun = True
        else:
            below = failure_details.details(outcome)
            if exploration.is_failure(outcome) and not self._has_drawn:
                self._has_drawn = True
                rows = failure_details.diagram(outcome)
                below += [
                    "",
                    *sequence_diagram.render(rows, width=look.width - 4, paint=look.paint, unicode=look.unicode),
                    "",
                ]
            lines = [report.row(exploration, outcome, look.paint), *(f"    {line}".rstrip() for line in below)]
        for line in lines:
            self._print(line)
        done, total = len(exploration.outcomes), len(exploration.points)
        filled = BAR_WIDTH * done // max(1, total)
        self._draw_bar(f"[{'#' * filled:<{BAR_WIDTH}}] {done} of {total} points, {len(exploration.failures)} failed")

    def _draw_bar(self, text: str) -> None:
        if self._has_bar:
            sys.stderr.write(f"\r\x1b[K{text}")
            sys.stderr.flush()

    def finish(self) -> None:
        from brokerdemo.explore import report

        exploration = self._exploration
        self._draw_bar("")
        for line in ("", report.summary(exploration), *report.conclusion(exploration, screen.look().paint)):
            self._print(line)
        self._print(f"report     {exploration.directory}/report.html")
        if self._as_json:
            screen.emit(report.as_json(exploration), schema=report.SCHEMA)
