"""The headline of the live page. It says what `brokerdemo status` says, from the same reply and the same code."""

import textwrap
from collections.abc import Mapping, Sequence
from typing import Any, Final, TypedDict

from brokerdemo.cluster import health
from brokerdemo.cluster.replies import Status
from brokerdemo.observe.fault_kinds import listed
from brokerdemo.observe.statements import conditions
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.wording import sentence
from brokerdemo.plurals import noun_for, plural

DETAIL_MAX: Final = 150
"""The number of characters that fit into two lines of the projector view."""
_NOT_UP: Final = {
    None: ("There is no cluster.", "Start one: brokerdemo up"),
    "starting": ("The cluster starts.", ""),
    "stopping": ("The cluster stops.", ""),
    "stopped": ("The cluster is stopped.", "Start it again: brokerdemo up. This page reconnects by itself."),
}


class Headline(TypedDict):
    """The state of the cluster in one sentence, and its problems."""

    title: str
    detail: str
    """The first problems, or a suggestion if there are none."""
    more: list[str]
    """The problems that do not fit into `detail`."""


def headline(values: Mapping[str, Any], status: Status | None) -> Headline:
    """Return the headline for the page's `values` and the supervisor's latest `status`, which is None if unknown."""
    state = values.get("cluster", {}).get("state")
    if state != "up" or status is None:
        title, detail = _NOT_UP.get(state, ("Waiting for the cluster's status.", ""))
        return {"title": title, "detail": detail, "more": []}
    model = health.as_model(status)
    troubles = [*health.unhealthy(status, model), *conditions.under_replicated(model), *health.stalled(status)]
    # The reason why clients cannot write comes first, so that it always fits.
    troubles.sort(key=lambda one: not (isinstance(one, t.Unwritable) and one.effect != "offline"))
    title = _title(status, troubles)
    problems = [line.strip() for line in health.lines_of([*troubles, *health.planned(status, model)])]
    problems += status.get("stalls", ())
    if not problems:
        detail = "Kill a broker, and see how long that stays true." if status["topics"] else ""
        return {"title": title, "detail": detail, "more": []}
    count = len(problems)
    while count > 1 and len(_sentence(problems, count)) > DETAIL_MAX:
        count -= 1
    detail = _sentence(problems, count)
    if len(detail) > DETAIL_MAX:
        return {"title": title, "detail": textwrap.shorten(detail, DETAIL_MAX, placeholder=" …"), "more": problems}
    return {"title": title, "detail": detail, "more": problems[count:]}


def _title(status: Status, troubles: Sequence[t.Condition]) -> str:
    if status["coordination"]["state"] != "connected":
        return "The coordination service does not answer."
    partitions = health.partitions_of(status["topics"])
    if offline := health.degraded(partitions.values())[1]:
        return f"{offline} of {plural(len(partitions), 'partition')} {noun_for(offline, 'is', 'are')} offline."
    # A broker that hangs or has died keeps its registration, and its partitions, until its session ends.
    if silent := [one["id"] for one in status["brokers"] if one["state"] != "live" and one["epoch"] is not None]:
        is_fenced = all(one.get("fenced") for one in status["brokers"] if one["id"] in silent)
        who = f"{noun_for(len(silent), 'Broker')} {listed(silent)} {noun_for(len(silent), 'is', 'are')}"
        return f"{who} fenced." if is_fenced else f"{who} silent."
    if blocked := sum(len(one.subjects) for one in troubles if isinstance(one, t.Unwritable)):
        return f"{blocked} of {plural(len(partitions), 'partition')} {noun_for(blocked, 'is', 'are')} not writable."
    if health.stalled(status):
        return "Writes are delayed."
    if not partitions:
        return "The cluster has no topic yet."
    return "Every partition has a leader." if troubles or status.get("stalls") else "Every partition is served."


def _sentence(problems: Sequence[str], count: int) -> str:
    """Join the first `count` problems, and count the others."""
    others = [f"and {len(problems) - count} more"] if count < len(problems) else []
    return sentence("; ".join([*problems[:count], *others]))
