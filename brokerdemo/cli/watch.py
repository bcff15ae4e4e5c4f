"""The `watch begin` and `watch end` commands, which offer `brokers.watch()` to tests in any language."""

import os
from typing import Annotated, Any

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.program_options import exit_code
from brokerdemo.cluster import state_dir
from brokerdemo.judge.verdict import Verdict

Expect = Annotated[
    list[str] | None,
    typer.Option("--expect", metavar="OUTPUT=INPUT", help="Require an OUTPUT record per committed INPUT record."),
]
IdField = Annotated[
    str, typer.Option("--id-field", metavar="NAME", help="JSON field that links an output to its input.")
]
Group = Annotated[str, typer.Option("--group", metavar="ID", help="Consumer group that --expect applies to.")]
Drain = Annotated[
    str, typer.Option("--drain", metavar="DURATION", help="Wait this long for all outputs; fail without them.")
]


def add(app: typer.Typer) -> None:
    group = typer.Typer(
        help="Check whether clients lose records during part of a test.",
        epilog=opt.examples(
            "# With more brokers than replicas, some orders arrive in the outage.",
            "brokerdemo up -d -n 5 --like-kafka --log-requests \\",
            "    --topic orders --topic invoices:1    # then start your service",
            "brokerdemo watch begin --expect invoices=orders --drain 60s",
            "brokerdemo kill leader:invoices/0 --no-wait",
            "seq 100001 100020 | brokerdemo produce orders",
            "brokerdemo watch end",
        ),
        no_args_is_help=True,
    )
    group.command(epilog=opt.examples("brokerdemo watch begin --expect invoices=orders --drain 60s"))(begin)
    group.command(epilog=opt.examples("brokerdemo watch end --json"))(end)
    app.add_typer(group, name="watch")


def begin(
    expect: Expect = None, id_field: IdField = "", group: Group = "", drain: Drain = "", as_json: opt.Json = False
) -> None:
    """Start watching the cluster's clients.

    The cluster must have been started by `run` or `up --log-requests`.
    \f
    These rules also apply to `brokers.watch()`, and to the same options of `certify`.

    Args:
        --expect: If the service never commits, only gaps fail: an input without an output, between two inputs that have
            one. If inputs and outputs share no id, they are paired by position. One missing output then shifts all
            later pairs, so later commits are wrongly reported as early. There is no verdict if the two topics are
            swapped, if one does not exist, or if nobody has read the input: a command then exits with 2, and a `watch`
            block raises `ClusterError` at its end. With `--drain`, unread input is a failure instead.
        --group: Fetch requests carry no group id, so without this option the service is taken to be the group whose
            commits follow the outputs. Each group is judged separately.
    """
    from brokerdemo.harness.fixtures.shell_fixture import ShellFixture

    place = state_dir.select()
    ShellFixture(place).begin_watch(_given(expect, id_field, group, drain))
    if as_json:
        screen.emit({"cluster": place.name}, schema="brokerdemo.watch_begin/1")


def end(
    expect: Expect = None, id_field: IdField = "", group: Group = "", drain: Drain = "", as_json: opt.Json = False
) -> None:
    """Stop watching and print the verdict.

    Exits with 10 if records were lost or --drain ran out, and with 11 if no client wrote or read a record.
    """
    from brokerdemo.harness.fixtures.shell_fixture import ShellFixture

    seen = ShellFixture(state_dir.select()).end_watch(_given(expect, id_field, group, drain))
    if as_json:
        screen.emit(seen.as_json(), schema="brokerdemo.watch/1")
    else:
        for line in seen.lines():
            screen.out(line)
    # Some test runners show only the stderr of a command that failed.
    if seen.verdict != Verdict.PASSED and (as_json or not os.path.sameopenfile(1, 2)):
        for line in seen.lines():
            screen.say(line)
    raise typer.Exit(exit_code(Verdict(seen.verdict)))


def _given(expect: list[str] | None, id_field: str, group: str, drain: str) -> dict[str, Any]:
    from brokerdemo.harness.clients.watch import parse_expect

    pairs = set(map(parse_expect, expect or ()))
    if len(dict(pairs)) < len(pairs):
        raise opt.usage("a watch can match an output topic to only one input topic", "--expect invoices=orders")
    options = {"expect": dict(sorted(pairs)), "id_field": id_field, "group": group, "drain": drain}
    return {name: value for name, value in options.items() if value}
