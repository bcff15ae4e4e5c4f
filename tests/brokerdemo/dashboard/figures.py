"""Compares the figures in the page's values with the JSON of `timeline`, without the page's own code."""

import re
from collections.abc import Iterator

from brokerdemo.common.durations import readable_ms
from brokerdemo.observe.incident import incident_of
from tests.brokerdemo.observe.recorded import text_of

TIME = r"[\d.]+ m?s\b"


def differing_figures(values, model) -> list[str]:
    """Return a sentence for each figure of the page that the reports of a model do not have."""
    incidents = {member.incident[0].id: member for member in [*model.faults.values(), *model.stops.values()]}
    wrong = []
    for first, member in incidents.items():
        wrong += of_incident(values, incident_of(model, member))
        printed = " ".join(text_of(model, first).lower().split())
        shown = values[f"incident {first}"]
        texts = [*(text for text, _ in shown["answers"]), *shown["waits"].values()]
        wrong += [
            f"{first}: {time} is not printed" for time in re.findall(TIME, " ".join(texts)) if time not in printed
        ]
    return wrong


def differing_answers(shown, replay, text, document) -> list[str]:
    """Compare the captions and the questions of a fault's row with what `timeline` prints, as text and as JSON."""
    printed, users = " ".join(text.lower().split()), document["users"]
    wait, lost = _time(max(gap["ms"] for gap in users["gaps"].values())), str(_count([users], "lost"))
    titles = [step["title"].lower() for step in replay["steps"]]

    def figures(pattern):
        return {
            "timeline": re.findall(pattern, printed)[:1],
            "the captions": re.findall(pattern, " ".join(titles))[-1:],
        }

    waits = figures(rf"longest wait of \S+ ({TIME})") | {
        "the verdict": re.findall(TIME, shown["verdict"]["detail"]),
        "the quiz": [shown["questions"][1]["was"]],
    }
    losses = figures(r"(\d+|no) acknowledged record(?:s? of|\b(?!s))") | {"the quiz": [shown["questions"][2]["was"]]}
    outages = figures(rf"took no writes with acks=all for (?:up to )?({TIME})")
    longest_outage = _time(max(outage["ms"] for outage in users["outages"].values()))
    return [
        f"{where} has {found}, and the JSON {expected}"
        for expected, places in ((wait, waits), (lost, losses), (longest_outage, outages))
        for where, found in places.items()
        if [figure.replace("no", "0") for figure in found] != [expected]
    ]


def of_incident(values, incident) -> Iterator[str]:
    """Yield what the page gets wrong about the reply to the request `incident`, which has each `timeline --json`."""
    members = sorted([*incident["reports"], *incident["stops"]], key=lambda report: report["t_ns"])
    by_id = {report.get("stop") or report["fault"]: report for report in members}
    rows = [row for key, row in values.items() if key.startswith("fault ") and row["faults"][0] in by_id]
    (name,) = {row["incident"] for row in rows}
    shown, users = values[f"incident {name}"], [report["users"] for report in members if "users" in report]
    # A report also has the losses of a later incident, in `lost_after`.
    is_followed = any(key.startswith("incident ") and other["t_ms"] > shown["t_ms"] for key, other in values.items())
    expected = {
        "members": sorted(by_id),
        "lost": _count(users, "lost") if is_followed else _count(users, "lost", "lost_after"),
        "lost in the rows": _count(users, "lost"),
        "table": [
            (str(row["broker"]), *(_time(row[field]) for field in ("down_ms", "back_ms", "in_sync_ms")))
            for stop in incident["stops"]
            for row in stop["stops"]
        ],
        "waits": {
            name: [_time(max(report["gaps"][name]["ms"] for report in users if name in report["gaps"]))]
            for report in users
            for name in report["gaps"]
        },
    }
    counts = [int(text.split()[-2]) for text in shown["lost_by"].values()] if expected["lost in the rows"] else []
    actual = {
        "members": sorted(member for row in rows for member in row["faults"]),
        "lost": shown["lost"],
        "lost in the rows": sum(counts),
        "table": [
            (row[0], *("not seen" if cell == "-" else cell for cell in row[2:5])) for row in (shown["table"] or [])[1:]
        ],
        "waits": {name: re.findall(TIME, text)[:1] for name, text in shown["waits"].items()},
    }
    yield from (
        f"{name}: {key} is {actual[key]}, not {value}" for key, value in expected.items() if actual[key] != value
    )

    outages = [outage["ms"] for report in users for outage in report["outages"].values()]
    line = " ".join(text for text, _ in shown["answers"])
    if outages and not any(outage["is_ongoing"] for report in users for outage in report["outages"].values()):
        yield from [f"{name}: {line} lacks the longest outage"] * (_time(max(outages)) not in line)
    for row in rows:
        yield from _of_row(row, [by_id[member] for member in row["faults"]])


def _of_row(row, reports) -> Iterator[str]:
    """Yield the times in a row that are not the latest of that moment in its reports."""

    def latest(field, name):
        times = [(report[field][name], report["t_ns"] - reports[0]["t_ns"]) for report in reports if field in report]
        return _time(max((round(ms + offset_ns / 1e6, 3) for ms, offset_ns in times if ms), default=None))

    ends = [ms for report in reports for _, ms in report.get("moments", {}).get("later_outages", ())]
    writable = _time(ends[-1]) if ends else latest("moments", "writable_ms")
    moments = {
        "new leaders serve": latest("stages_ms", "serving"),
        "clients can write again": writable,
        "all replicas are in sync again": latest("moments", "replicated_ms"),
    }
    claims = [(when, moments.get(name)) for name, when in row["moments"]]
    if "moments" in reports[0]:
        claims.append((row["outcome"], moments["all replicas are in sync again"] if "stop" in reports[0] else writable))
    for text, expected in claims:
        if re.findall(TIME, text) not in ([], [expected]):
            yield f"{row['name']}: {text}, but the report has {expected}"


def _count(users, *fields) -> int:
    lost = (loss for report in users for field in fields for loss in report.get(field, ()))
    return len({(loss["partition"], loss["first"], n) for loss in lost for n in range(loss["first"], loss["last"] + 1)})


def _time(ms) -> str:
    return "not seen" if ms is None else readable_ms(ms)
