"""The cluster diagnostics for a failed test: a section in pytest's report, and a directory with logs and an HTML page.

Both are created before the cluster is healed. A part that cannot be produced is replaced by the reason, and the others
are kept.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import trio

from brokerdemo.client import real_time as time
from brokerdemo.cluster import state_dir
from brokerdemo.dashboard.recording import Recording, page_with
from brokerdemo.durations import NS_PER_S
from brokerdemo.harness.cluster import Cluster
from brokerdemo.harness.evidence_folder import folder_for, keep_end, keep_logs
from brokerdemo.harness.service import Service
from brokerdemo.harness.view import View
from brokerdemo.harness.waiting import drawn
from brokerdemo.harness.watch import WatchStart, follow
from brokerdemo.internal_topics import PROBER_TOPIC
from brokerdemo.judge.advice import advise, portability_warnings
from brokerdemo.judge.records import RETRY_NS
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.request_log_entry import LogEntry, error_name
from brokerdemo.observe import sequence_diagram
from brokerdemo.observe.request_diagram import request_diagram
from brokerdemo.observe.sequence_diagram import Message, Section
from brokerdemo.observe.visible_text import visible_line
from brokerdemo.plurals import plural
from coordination.exception_groups import first_leaf

MIN_ISR = "min.insync.replicas"
CLIENTS_SHOWN = 20
REPLAY = "replay.html"
STATE, WATCHED, REQUESTS, ADVICE = "When the test failed", "What watch() found", "The last requests", "What may help"
ACTIVITY, SERVICES, MISSING = "Until then", "The services", "Missing from this report"
HEALTHY = "When the test failed, the cluster was healthy, and no client had been rejected."
ROUTINE_ERRORS = (ErrorCode.MEMBER_ID_REQUIRED, ErrorCode.REBALANCE_IN_PROGRESS)
"""The errors that are ordinary steps of a rebalance."""


@dataclass(slots=True)
class Diagnosis:
    """What the cluster knows about a failed test. `sections` maps each title to its lines."""

    faults: list[str] = field(default_factory=list)
    """The ids of the faults since the test began."""
    charts: list[str] = field(default_factory=list)
    sections: dict[str, list[str]] = field(
        default_factory=lambda: {title: [] for title in (STATE, ACTIVITY, WATCHED, SERVICES, MISSING)}
    )
    requests: list[Message] = field(default_factory=list)
    advice: list[str] = field(default_factory=list)
    is_state_known: bool = False
    """True if the cluster's state and the clients' rejected requests could both be read."""

    @contextmanager
    def attempt(self, part: str) -> Iterator[None]:
        """Run a block that produces one part of the report. If it fails, note the reason instead."""
        try:
            yield
        except Exception as error:
            cause = first_leaf(error)
            reason = str(cause).partition("\n")[0]
            self.sections[MISSING].append(f"{part}: {type(cause).__name__}: {reason}")

    @property
    def _was_healthy(self) -> bool:
        return self.is_state_known and not self.sections[STATE]

    def __str__(self) -> str:
        diagram = sequence_diagram.render(self.requests, width=110, unicode=False)
        lines = [*self.charts, *[HEALTHY] * self._was_healthy]
        for title, body in (*self.sections.items(), (REQUESTS, diagram), (ADVICE, self.advice)):
            lines += [f"{title}:", *(f"  {visible_line(line)}" for line in body)] if body else []
        return "\n".join(lines)

    def page(self, test: str, failure: str) -> str:
        """Return an HTML page that begins with the test's own failure, the lost records and the advice."""
        texts = {"The failure": failure.splitlines(), WATCHED: self.sections[WATCHED], ADVICE: self.advice}
        texts |= self.sections | {STATE: [HEALTHY] if self._was_healthy else self.sections[STATE]}
        sections = [Section(title, "\n".join(lines)) for title, lines in texts.items() if lines]
        sections += [Section(REQUESTS, messages=self.requests)] if self.requests else []
        if self.faults:
            sections.append(Section("The faults", "\n".join(self.charts), link=("Replay them in slow motion", REPLAY)))
        sections.append(
            Section("The logs", link=("The recorded events, beside the logs of all processes", "events.ndjson"))
        )
        return sequence_diagram.page(test, sections, "failed")


async def diagnose(cluster: Cluster, start: WatchStart, verdicts: Sequence[Mapping[str, Any]] = ()) -> Diagnosis:
    """Describe the faults since `start`, the cluster's current problems, and the clients' activity.

    `verdicts` are the results (`Seen.as_json()`) of the test's own watches.
    """
    diagnosis = Diagnosis()
    sections = diagnosis.sections
    sections[WATCHED] = [line for verdict in verdicts for line in verdict["lines"]]
    already_shown = {line.strip() for line in sections[WATCHED]}
    with diagnosis.attempt("the state of the cluster"):
        view = await cluster.refresh()
        sections[STATE] += _brokers(view)
        sections[STATE] += await _partitions(cluster, view)
    logs = None
    with diagnosis.attempt("the requests of the clients"):
        if not cluster.external:
            logs, end_ns = follow(cluster, start, []), time.monotonic_ns()
            if any(batch.error for batch in logs.history.writes.unsettled(end_ns)):
                await trio.sleep(RETRY_NS / NS_PER_S)  # a client that has not given up retries within this time
    judged = None
    if logs is not None:
        with diagnosis.attempt("the lost records"):
            judged = await logs.findings(may_retry=lambda batch: not batch.error or batch.sent_ns[-1] > end_ns)
        with diagnosis.attempt("the activity of the clients"):
            rejected, activity = _clients(logs.history.requests)
            sections[STATE] += rejected
            sections[ACTIVITY] += activity[:CLIENTS_SHOWN]
            diagnosis.requests = request_diagram(logs.history.requests)
    diagnosis.is_state_known = not sections[MISSING]
    events = []
    with diagnosis.attempt("the faults"):
        events = await cluster.events(since=start.seq)
        diagnosis.faults = [event["fault"] for event in events if event["event"] == "fault_injected"]
    for fault in diagnosis.faults:
        with diagnosis.attempt(f"the timeline of {fault}"):
            diagnosis.charts += [*drawn(await cluster.timeline(fault)), ""]
    if logs is not None and judged is not None:
        with diagnosis.attempt("the advice"):
            sections[ACTIVITY] += [line for line in judged.lines() if line not in already_shown]
            advice = [str(one) for one in advise(judged, logs.history, events)]
            advice += [f"warning: {one}" for one in portability_warnings(logs.history)]
            diagnosis.advice = [line for line in advice if line not in already_shown]
    return diagnosis


def save(
    name: str, test: str, failure: str, diagnosis: Diagnosis, reports: Path, services: Sequence[Service] = ()
) -> str:
    """Save the report, its pages, the events and all logs in a subdirectory of `reports`, and return the report."""
    for service in services:
        with diagnosis.attempt(f"the state of {service.command}"):
            diagnosis.sections[SERVICES] += service._describe()
    try:
        folder = folder_for(test, reports)
        (reports / ".gitignore").write_text("*\n")
    except OSError as error:
        return f"{diagnosis}\nreport.html, events and logs could not be saved: {error}"
    place = state_dir.layout(name)
    keep_logs(place, folder)
    for number, service in enumerate(services, 1):
        with diagnosis.attempt(f"the output of {service.command}"):
            keep_end(service._output, folder / f"service-{number}.log")
    if diagnosis.faults:
        with diagnosis.attempt(REPLAY):
            recording = Recording(state_dir.recorded_events(place))
            recording.keep_only(*diagnosis.faults)
            _write(folder / REPLAY, page_with(test, [recording], external=not place.cluster_json.exists()))
    with diagnosis.attempt("report.html"):
        _write(folder / "report.html", diagnosis.page(test, failure))
    with diagnosis.attempt("brokers.txt"):
        _write(folder / "brokers.txt", f"{diagnosis}\n")
    return f"{diagnosis}\nreport.html, events and logs: {folder}"


def _write(path: Path, text: str) -> None:
    path.write_text(text, encoding="utf-8", errors="backslashreplace")


def _brokers(view: View) -> Iterator[str]:
    for broker in view.status["brokers"]:
        if broker["state"] != "live":
            yield f"broker {broker['id']} was {broker['state']}"
    if not view.status.get("external") and view.status["coordination"]["state"] != "connected":
        yield f"the coordination service was {view.status['coordination']['state']}"
    if view.controller is None:
        yield "there was no controller"


async def _partitions(cluster: Cluster, view: View) -> list[str]:
    """Describe the partitions that are offline, or that have too few in-sync replicas to accept `acks=all` writes."""
    found = []
    for topic in (*view.status["topics"], *view.status["internal_topics"]):
        short = [row for row in topic["partitions"] if set(row["replicas"]) - set(row["isr"]) or row["leader"] < 0]
        if not short or topic["name"] == PROBER_TOPIC:
            continue
        least = int(await cluster.config.in_force(f"topic:{topic['name']}", MIN_ISR))
        for row in short:
            partition, isr = f"{topic['name']}/{row['partition']}", ", ".join(f"broker {one}" for one in row["isr"])
            if row["leader"] < 0:
                found.append(f"{partition} had no leader, so nobody could read or write it; in sync was {isr}")
            elif len(row["isr"]) < least:
                found.append(f"{partition} took no writes with acks=all: {MIN_ISR} is {least}, in sync was only {isr}")
    return found


def _clients(requests: Iterable[LogEntry]) -> tuple[list[str], list[str]]:
    """Describe the requests that the brokers rejected, and what each client wrote and read."""
    sent: dict[tuple[object, ...], int] = {}
    rejected: Counter[tuple[str, str, str]] = Counter()
    wrote: Counter[tuple[str, str]] = Counter()
    read: Counter[tuple[str, str]] = Counter()
    first_offsets: dict[tuple[str, str], int] = {}
    for entry in requests:
        client = entry.client_id
        sent |= {(entry.request, batch[:2]): batch.records for batch in entry.batches}
        if not entry.is_response:
            continue
        if entry.error and entry.error not in ROUTINE_ERRORS:
            rejected[client, entry.api, error_name(entry.error)] += 1
        for one in entry.results:
            if one.error:
                rejected[client, f"{entry.api} of {one.topic}/{one.partition}", error_name(one.error)] += 1
            elif entry.produced:
                wrote[client, one.topic] += sent.pop((entry.request, one.key), 0)
            elif entry.fetched:
                read[client, one.topic] += max(0, one.next_offset - one.offset) - len(one.markers)
                first_offsets[client, one.topic] = min(first_offsets.get((client, one.topic), one.offset), one.offset)
    rejections = [
        f"client {client} was rejected {plural(count, 'time')}: {request} got {error}"
        for (client, request, error), count in rejected.most_common(CLIENTS_SHOWN)
    ]
    did = [f"client {client} wrote {_records(count)} to {topic}" for (client, topic), count in wrote.items()]
    for (client, topic), count in read.items():
        offset = first_offsets[client, topic]
        skipped = f", and started after {_records(offset)} (auto.offset.reset)" if offset and not count else ""
        did.append(f"client {client} read {_records(count)} of {topic}{skipped}")
    return rejections, did


def _records(count: int) -> str:
    return plural(count, "record") if count else "no records"
