"""The `watch begin` and `watch end` commands, which offer `brokers.watch()` to tests in any language."""

import os
from dataclasses import field
from typing import Annotated, Any

import typer

from brokerdemo.cli import program_options, screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cluster import state_dir
from brokerdemo.testing.harness.programs.service_options import WatchedOptions
from brokerdemo.testing.judge.verdict import Verdict
lazy from brokerdemo.testing.harness.clients.watch import parse_expect
lazy from brokerdemo.testing.harness.fixtures.shell_fixture import ShellFixture


@program_options.flag_group(WatchedOptions)
class WatchFlags:
    """The options of `watch begin` and `watch end`. A watch creates no topic, so two of them have another help."""

    reads: Annotated[
        list[str], typer.Option("--reads", metavar="TOPIC", description="The service's input. Repeatable.")
    ] = field(default_factory=list)
    writes: Annotated[
        list[str],
        typer.Option(
            "--writes", metavar="TOPIC[,DLQ]", description="Require an output here for each input. Repeatable."
        ),
    ] = field(default_factory=list)
    expect: Annotated[
        list[str],
        typer.Option("--expect", metavar="OUTPUT=INPUT", description="The same as --reads INPUT --writes OUTPUT."),
    ] = field(default_factory=list)
    drain: Annotated[
        str,
        typer.Option("--drain", metavar="DURATION", description="Wait this long for all outputs; fail without them."),
    ] = ""

    def given(self) -> dict[str, Any]:
        """Return the options that are set, as arguments for `WatchOptions.parse`."""
        pairs = set(map(parse_expect, self.expect))
        if len(dict(pairs)) < len(pairs):
            raise opt.usage("a watch can match an output topic to only one input topic", "name each output once")
        options = program_options.values_of(self) | {"expect": dict(sorted(pairs)), "drain": self.drain}
        return {name: value for name, value in options.items() if value}


def add(app: typer.Typer) -> None:
    group = typer.Typer(
        description="Check whether clients lose records during part of a test.",
        epilog=opt.examples(
            "# With more brokers than replicas, some orders arrive in the outage.",
            "brokerdemo up -d -n 5 --like-kafka --log-requests \\",
            "    --topic orders --topic invoices:1    # then start your service",
            "brokerdemo watch begin --reads orders --writes invoices --drain 60s",
            "brokerdemo kill leader:invoices/0 --no-wait",
            "seq 100001 100020 | brokerdemo produce orders",
            "brokerdemo watch end",
        ),
        no_args_is_help=True,
    )
    group.command(epilog=opt.examples("brokerdemo watch begin --reads orders --writes invoices --drain 60s"))(begin)
    group.command(epilog=opt.examples("brokerdemo watch end --json"))(end)
    app.add_typer(group, name="watch")


@opt.with_option_groups
def begin(*, flags: WatchFlags, as_json: opt.Json = False) -> None:
    """Start watching the cluster's clients.

    The cluster must have been started by `run` or `up --log-requests`.
    \f
    These rules also apply to `brokers.watch()`, and to the same options of `certify`.

    Args:
        --reads: Of several topics, as for a join, only the first needs outputs. The watch is not judged unless a
            record of each was read after it began.
        --writes: If the service never commits, only gaps fail: an input without an output, between two inputs that have
            one. If inputs and outputs share no id, they are paired by position. One missing output then shifts all
            later pairs, so later commits are wrongly reported as early. There is no verdict if the two topics are
            swapped, if one does not exist, or if nobody has read the input: a command then exits with 2, and a `watch`
            block raises `ClusterError` at its end. With `--drain`, unread input is a failure instead.
        --group: Fetch requests carry no group id, so without this option the service is taken to be the group whose
            commits follow the outputs. Each group is judged separately.
    """
    place = state_dir.select()
    opening = ShellFixture(place).begin_watch(flags.given())
    screen.say(opening)
    if as_json:
        screen.emit({"cluster": place.name}, schema="brokerdemo.watch_begin/1")


@opt.with_option_groups
def end(*, flags: WatchFlags, as_json: opt.Json = False) -> None:
    """Stop watching and print the verdict.

    Exits with 10 if records were lost or at risk or --drain ran out, and with 11 if it has seen too little.
    """
    seen = ShellFixture(state_dir.select()).end_watch(flags.given())
    if as_json:
        screen.emit(seen.as_json(), schema="brokerdemo.watch/1")
    else:
        for line in seen.lines():
            screen.out(line)
    # Some test runners show only the stderr of a command that failed.
    if seen.verdict != Verdict.PASSED and (as_json or not os.path.sameopenfile(1, 2)):
        for line in seen.lines():
            screen.say(line)
    raise typer.Exit(program_options.exit_code(Verdict(seen.verdict)))
