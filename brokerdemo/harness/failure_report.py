"""The cluster diagnostics for a failed test: a section in pytest's report, and a directory with logs and an HTML page.

Both are created before the cluster is healed.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import trio

from brokerdemo.client import real_time as time
from brokerdemo.cluster import state_dir
from brokerdemo.dashboard.recording import Recording, page_with
from brokerdemo.durations import NS_PER_S
from brokerdemo.harness.cluster import Cluster
from brokerdemo.harness.evidence_folder import folder_for, keep_logs
from brokerdemo.harness.request_log_tail import RequestLogTail
from brokerdemo.harness.view import View
from brokerdemo.harness.waiting import drawn
from brokerdemo.harness.watch import WatchStart, follow
from brokerdemo.internal_topics import PROBER_TOPIC
from brokerdemo.judge.advice import advise, portability_warnings
from brokerdemo.judge.records import RETRY_NS
from brokerdemo.kafka.client_ids import is_internal_client
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.request_log_entry import LogEntry, error_name
from brokerdemo.observe import sequence_diagram
from brokerdemo.observe.request_diagram import request_diagram
from brokerdemo.observe.visible_text import visible_line
from brokerdemo.plurals import plural

MIN_ISR = "min.insync.replicas"
CLIENTS_SHOWN = 20
ROUTINE_ERRORS = (ErrorCode.MEMBER_ID_REQUIRED, ErrorCode.REBALANCE_IN_PROGRESS)
"""The errors that are ordinary steps of a rebalance."""


async def explain(cluster: Cluster, start: WatchStart, verdicts: Sequence[Mapping[str, Any]] = ()) -> list[str]:
    """Describe the faults since `start`, the cluster's current problems, and the clients' activity.

    `verdicts` are the results (`Seen.as_json()`) of the test's own watches.
    """
    view = await cluster.refresh()
    events = await cluster.events(since=start.seq)
    lines: list[str] = []
    for fault in (event["fault"] for event in events if event["event"] == "fault_injected"):
        lines += [*drawn(await cluster.timeline(fault)), ""]
    requests: Iterable[LogEntry] = ()
    findings: list[str] = []
    advice: list[str] = []
    if not cluster.external:
        logs, end_ns = follow(cluster, start, []), time.monotonic_ns()
        if any(batch.error for batch in logs.history.writes.unsettled(end_ns)):
            await trio.sleep(RETRY_NS / NS_PER_S)  # a client that has not given up retries within this time
        judged = await logs.findings(may_retry=lambda batch: not batch.error or batch.sent_ns[-1] > end_ns)
        requests, findings = logs.history.requests, judged.lines()
        advice = [str(one) for one in advise(judged, logs.history, events)]
        advice += [f"warning: {one}" for one in portability_warnings(logs.history)]
    rejected, activity = _clients(requests)
    if wrong := [*_brokers(view), *await _partitions(cluster, view), *rejected]:
        lines += _section("When the test failed:", wrong)
    else:
        lines.append("When the test failed, the cluster was healthy, and no client had been rejected.")
    watched = [line for verdict in verdicts for line in verdict["lines"]]
    already_shown = {line.strip() for line in watched}
    lines += _section("Until then:", [*activity[:CLIENTS_SHOWN], *(x for x in findings if x not in already_shown)])
    lines += _section("What watch() found:", watched)
    if not cluster.external:
        diagram = sequence_diagram.render(_last_requests(cluster.place, start), width=110, unicode=False)
        lines += _section("The last requests:", diagram)
    return lines + _section("What may help:", [line for line in advice if line not in already_shown])


def _last_requests(place: state_dir.StateDir, start: WatchStart) -> list[sequence_diagram.Message]:
    entries = RequestLogTail(place, start.request_logs).read()
    return request_diagram(entry for entry in entries if not is_internal_client(entry.client_id))


def _section(title: str, lines: Sequence[str]) -> list[str]:
    return [title, *(f"  {visible_line(line)}" for line in lines)] if lines else []


def save(name: str, test: str, text: str, reports: Path, start: WatchStart) -> Path:
    """Save the report text, an HTML report, the events and the logs in a subdirectory of `reports`, and return it."""
    folder = folder_for(test, reports)
    (reports / ".gitignore").write_text("*\n")
    place = state_dir.layout(name)
    recording, external = Recording(state_dir.recorded_events(place)), not place.cluster_json.exists()
    messages = _last_requests(place, start)
    diagram = sequence_diagram.image_source(messages) if messages else ""
    message = re.sub(r"The last requests:\n?(  .*\n?)*", "", text)  # the page shows them as a diagram
    page = page_with(test, [recording], status="failed", message=message, diagram=diagram, external=external)
    (folder / "report.html").write_text(page, encoding="utf-8")
    (folder / "brokers.txt").write_text(text + "\n", encoding="utf-8")
    keep_logs(place, folder)
    return folder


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
