"""The commands `kill`, `pause` and `resume`: signals to brokers, and how long the recovery took.

`kill` and `pause` return when the cluster has recovered, or with `--no-wait` as soon as the signal is sent.
"""

from collections.abc import Mapping
from typing import Annotated, Any

import typer

from brokerdemo.cli import screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cli.app import Interrupted, PrintedError
from brokerdemo.durations import format_ms
from brokerdemo.errors import ClusterError, Code
from brokerdemo.observe.fault_kinds import damage_of, process_name

JSON = Mapping[str, Any]


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples(
            "brokerdemo kill 3                        # SIGKILL, wait, show the stages",
            "brokerdemo kill controller --within 2s   # exit 5 if not recovered in 2 s",
            "brokerdemo kill leader:demo/0 -s TERM    # a planned stop instead of a crash",
            "brokerdemo kill 2 --lose-disk            # it returns with an empty disk",
            "brokerdemo kill all --power-cut          # unsynced records are lost",
            "brokerdemo kill controller,leader        # both at once",
            "brokerdemo kill random --json | jq .faults[0].stages_ms.serving",
        )
    )(kill)
    app.command(
        epilog=opt.examples(
            "brokerdemo pause controller --for 3s  # outlives its session: a zombie",
            "brokerdemo pause 2 --for 300ms        # shorter: nobody notices",
        )
    )(pause)
    app.command(epilog=opt.examples("brokerdemo resume 2", "brokerdemo resume all"))(resume)


def kill(
    targets: opt.Targets,
    signal: Annotated[str, typer.Option("-s", "--signal", metavar="KILL|TERM|INT|STOP")] = "KILL",
    no_wait: Annotated[bool, typer.Option("--no-wait", help="Return once the signal is sent.")] = False,
    within: opt.Within = "",
    as_json: opt.Json = False,
    lose_disk: Annotated[bool, typer.Option("--lose-disk", help="Also delete all of its data.")] = False,
    power_cut: Annotated[
        bool, typer.Option("--power-cut", help="Also discard the records that it has not synced.")
    ] = False,
) -> None:
    """Send a signal to brokers and time the recovery, stage by stage."""
    signal = signal.upper().removeprefix("SIG")
    if signal not in ("KILL", "TERM", "INT", "STOP"):
        raise opt.usage(
            f"{signal!r} is not a signal for kill; use KILL, TERM, INT or STOP", "brokerdemo kill 3 -s TERM"
        )
    damage = damage_of(lose_disk=lose_disk, power_cut=power_cut)
    _inject_and_report("kill", within, as_json, targets=targets, signal=signal, wait=not no_wait, damage=damage)


def pause(
    targets: opt.Targets,
    for_: Annotated[str, typer.Option("--for", metavar="DURATION", help="Resume by itself after this.")] = "",
    no_wait: Annotated[bool, typer.Option("--no-wait", help="Return once it is stopped.")] = False,
    within: opt.Within = "",
    as_json: opt.Json = False,
) -> None:
    """Pause brokers (SIGSTOP). They keep their sockets and do not answer."""
    _inject_and_report(
        "pause", within, as_json, targets=targets, for_ms=opt.duration_ms(for_, "--for"), wait=not no_wait
    )


def _inject_and_report(verb: str, within: str, as_json: bool, **args: Any) -> None:
    """Cause a fault and print the recovery. If that takes too long, print the stages so far and exit with 5.

    The supervisor's process does the work, in the function of the verb's name in `cluster/operations/faults.py`.
    """
    within_ms = opt.duration_ms(within, "--within")
    late: PrintedError | None = None
    try:
        found = opt.client().call(verb, **args, within_ms=within_ms)
    except ClusterError as error:
        if error.code != Code.TIMED_OUT or not error.result:
            raise
        late, found = PrintedError(error.code, error.what, error.why, error.do), error.result
    except Interrupted:
        raise Interrupted(still_down_text(verb, args["targets"], args.get("signal"), args.get("for_ms"))) from None
    # The supervisor of the first release answers with one fault, or with a plain list.
    faults: list[JSON] = found if isinstance(found, list) else found.get("faults", [found])
    if as_json:
        # Scripts read the fields of a single fault before there was a list.
        only = faults[0] if len(faults) == 1 else {}
        answer = {**only, "schema": "brokerdemo.faults/1", "faults": faults}
        screen.emit({**answer, "error": late.to_json()} if late else answer)
    else:
        show(faults)
    if late:
        raise late


def still_down_text(verb: str, targets: list[str], signal: str | None, for_ms: int | None = None) -> str:
    """The message after Ctrl-C, which ends the waiting and not the fault."""
    if for_ms is not None:
        return (
            f"\nStopped waiting; {', '.join(targets)} continues by itself, {format_ms(for_ms)} after the pause began."
        )
    paused = verb == "pause" or signal == "STOP"
    if all(target.replace(",", "").replace("-", "").isdigit() for target in targets):
        do = f"{'resume' if paused else 'restart'} {' '.join(targets)}"
    else:
        # Another broker may have the role by now, so `restart controller` would restart the wrong one.
        do = "resume all" if paused else "status"
    state = "paused" if paused else "down"
    return f"\nStopped waiting; the fault stays: {', '.join(targets)} is still {state}.   brokerdemo {do}"


def show(faults: list[JSON]) -> None:
    """Print faults as waterfalls."""
    from brokerdemo.observe import waterfall  # half of the imports of `kill`; the other commands do without it

    look = screen.look()
    for number, fault in enumerate(faults):
        if number:
            screen.out()
        for line in waterfall.render(fault, width=look.width, paint=look.paint, unicode=look.unicode):
            screen.out(screen.typeable(line))


def resume(targets: opt.Targets, within: opt.Within = "", as_json: opt.Json = False) -> None:
    """Continue paused brokers (SIGCONT)."""
    found = opt.client().call("resume", targets=targets, within_ms=opt.duration_ms(within, "--within"))
    if as_json:
        screen.emit(found, schema="brokerdemo.resume/1")
        return
    for broker in found["resumed"]:
        fenced = found["fenced"].get(str(broker))
        after = f"; it was fenced and registered again after {fenced['registered_ms']:.1f} ms" if fenced else ""
        screen.out(f"{process_name(broker)} continues{after}")
    if not found["resumed"]:
        screen.out("nothing was paused")
