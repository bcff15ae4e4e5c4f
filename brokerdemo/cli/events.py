"""The commands `events` and `timeline`: what happened in a cluster, and the stages of a fault.

After `down` they read events.ndjson in the cluster's state directory. The next `up` of the same name begins a new file.
"""

import os
import re
import time
from datetime import datetime
from pathlib import Path
from typing import Annotated, Any

import typer

from brokerdemo.cli import kill, screen
from brokerdemo.cli import shared_options as opt
from brokerdemo.cluster import state_dir
from brokerdemo.errors import ClusterError, Code
from brokerdemo.observe import event_line


def add(app: typer.Typer) -> None:
    app.command(
        epilog=opt.examples(
            "brokerdemo events -f                     # follow until Ctrl-C",
            "brokerdemo events --since last-fault     # only what the last fault set off",
            "brokerdemo events --json | jq -c 'select(.event == \"leader_started\")'",
        )
    )(events)
    app.command(
        epilog=opt.examples(
            "brokerdemo timeline                      # the last fault",
            "brokerdemo timeline f7 --events          # and what it was measured from",
            "brokerdemo timeline f7 --svg f7.svg      # drawn to scale, light and dark",
            "brokerdemo timeline --html report.html   # every fault in slow motion",
            "brokerdemo timeline f7 --html f7.html    # only this one",
            "brokerdemo timeline --json | jq .stages_ms",
        )
    )(timeline)


def events(
    follow: Annotated[bool, typer.Option("-f", "--follow", help="Wait for more.")] = False,
    since: Annotated[str, typer.Option("--since", metavar="SEQ|last-fault", help="Only events after this one.")] = "0",
    as_json: opt.Json = False,
) -> None:
    """Print what happened: signals, exits, elections, new leaders."""
    if since != "last-fault" and not re.fullmatch(r"\d{1,30}", since):
        what = f"--since {since!r} is neither a sequence number nor last-fault"
        raise opt.usage(what, "brokerdemo events --since 120")
    screen.stop_when_output_ends()
    recorded = None if follow else _recorded_events()
    if recorded is None:
        start = int(since) if since.isdigit() else since
        with opt.client().request("events", follow=follow, since=start) as answers:
            for answer in answers:
                show(answer["event"], as_json=as_json)
        return
    faults = [event["seq"] - 1 for event in recorded if event["event"] == "fault_injected"]
    after = int(since) if since.isdigit() else max(faults, default=0)
    for event in recorded:
        if event["seq"] > after:
            show(event, as_json=as_json)


_MONOTONIC_BEGAN_NS = time.time_ns() - time.monotonic_ns()


def clock_of(event: dict[str, Any]) -> str:
    """When an event of this host was sent, as the time of day."""
    return time_of_day(event["t_ns"] + _MONOTONIC_BEGAN_NS)


def time_of_day(time_ns: int) -> str:
    """`07:31:05.120` in local time, from nanoseconds since 1970."""
    return datetime.fromtimestamp(time_ns / 1e9).strftime("%H:%M:%S.%f")[:-3]


def show(event: dict[str, Any], *, as_json: bool) -> None:
    if as_json:
        screen.emit(event)
    else:
        line = event_line.line(event, clock=clock_of(event))
        screen.out(screen.look().paint(line, event_line.role_of(event)))


def timeline(
    fault: Annotated[str, typer.Argument(metavar="[FAULT|last]", show_default=False)] = "last",
    svg: Annotated[str, typer.Option("--svg", metavar="FILE", help="Write a drawing there (- for stdout).")] = "",
    html: Annotated[str, typer.Option("--html", metavar="FILE", help="Write a page with its slow motion there.")] = "",
    events: Annotated[bool, typer.Option("--events", help="Also print the events it was measured from.")] = False,
    as_json: opt.Json = False,
) -> None:
    """Show how long each stage of a recovery took."""
    recorded = _recorded_events()
    found = opt.client().call("timeline", fault=fault) if recorded is None else _recorded_fault(fault, recorded)
    if svg:
        from brokerdemo.observe.waterfall import draw

        _write(svg, draw(found), "brokerdemo timeline --svg ./timeline.svg")
    if html:
        from brokerdemo.dashboard.recording import Recording, page_with

        place = find_place()
        recording = Recording(recorded if recorded is not None else state_dir.recorded_events(place))
        if fault != "last":
            recording.keep_only(found["fault"])
        page = page_with(place.name, [recording], fault=found["fault"])
        _write(html, page, "brokerdemo timeline --html ./report.html")
    if as_json:
        screen.emit(found)
        return
    if svg or html:
        return
    look = screen.look()
    if events:
        for event in found["events"]:
            since = f"{(event['t_ns'] - found['t_ns']) / 1e6:+.1f} ms".rjust(11)
            screen.out(look.paint(event_line.line(event, clock=since), event_line.role_of(event)))
        screen.out()
    kill.show([found])


def _write(name: str, text: str, do: str) -> None:
    """Write a drawing or a page to a file, or to stdout for `-`."""
    if name == "-":
        screen.document(text)
        return
    try:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text, encoding="utf-8")
    except OSError as error:
        raise ClusterError(Code.ENVIRONMENT, f"{name} cannot be written", str(error.strerror), do) from None
    screen.say(f"wrote {name}")


def _recorded_fault(name: str, events: list[dict[str, Any]]) -> dict[str, Any]:
    """The same answer as the supervisor's, from the events of a cluster that was stopped."""
    from brokerdemo.observe.recovery_stages import faults_in

    recorded = faults_in(events)
    found = next(reversed(recorded.values()), None) if name == "last" else recorded.get(name)
    if found is None:
        known = ", ".join(recorded) or "none"
        raise ClusterError(Code.NOT_FOUND, f"no fault {name!r}", f"recorded faults: {known}", "brokerdemo events")
    return {**found.report(), "events": found.events_of(events)}


# --- a cluster that was stopped


def find_place() -> state_dir.StateDir:
    """The running cluster that a command means, or else the one that was stopped last and left its files."""
    try:
        return state_dir.select()
    except ClusterError:
        named = os.environ.get("BROKERDEMO_CLUSTER")
        if state_dir.running() and not named:
            raise  # several run, and none was named
        found = [state_dir.layout(name) for name in ([named] if named else state_dir.known())]
        stopped = [cluster for cluster in found if cluster.events.exists()]
        if not stopped:
            raise
        return max(stopped, key=lambda cluster: cluster.events.stat().st_mtime_ns)


def _recorded_events() -> list[dict[str, Any]] | None:
    """The events of the cluster that was stopped last; None if the cluster that the command means is running."""
    cluster = find_place()
    if state_dir.is_running(cluster):
        return None
    screen.say(f'cluster "{cluster.name}" is not running; these are its recorded events')
    return state_dir.recorded_events(cluster)
