"""The headline of the live page: the most important statement, and the problems that `brokerdemo status` lists."""

import textwrap
from collections.abc import Iterator, Sequence
from typing import Final, TypedDict

from brokerdemo.cluster import health
from brokerdemo.cluster.replies import Status
from brokerdemo.cluster.status_model import as_model
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.plurals import plural
from brokerdemo.common.suggestions import suggest
from brokerdemo.dashboard.captions import title_of
from brokerdemo.dashboard.page_state import Values, named
from brokerdemo.dashboard.restarts import RestartProgress
from brokerdemo.dashboard.traffic import has_writers
from brokerdemo.observe.statements import conditions
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.wording import explain, sentence

DETAIL_MAX: Final = 150
"""The number of characters that fit into two lines of the projector view."""
_PRECEDENCE: Final = (
    t.ProcessStep.STOPPING,
    t.Truncated,
    t.MemberSilent,
    t.Copying,
    t.MemberExpired,
    t.OwnerChanged,
    t.ReplicaChanged,
    t.PartitionState.WATERMARK_WAITS,
    t.AckedOnlyOn,
    t.PartitionState.TRANSACTION_OPEN,
)
"""What can be the title while all partitions take writes."""
_NOT_UP: Final = {
    None: ("There is no cluster.", "Start one: {up}"),
    "starting": ("The cluster starts.", ""),
    "stopping": ("The cluster stops.", ""),
    "stopped": ("The cluster is stopped.", "Start it again: {up}. This page reconnects by itself."),
}


class Headline(TypedDict):
    """The state of the cluster in one sentence, and its problems."""

    title: str
    detail: str
    """The title's reason or explanation. Below a title about the whole cluster, the first problems."""
    more: list[str]
    """The other problems. The projector does not show them."""


def headline(
    values: Values, status: Status | None, current: Sequence[t.Statement] = (), restart: RestartProgress | None = None
) -> Headline:
    """Return the headline for the page's `values` and the supervisor's latest `status`, which is None if unknown.

    `current` has the `lasting_sessions`, the conditions of the traffic, and the latest changes, newest first.
    """
    state = values.get("cluster", {}).get("state")
    if state != "up" or status is None:
        title, detail = _NOT_UP.get(state, ("Waiting for the cluster's status.", ""))
        return {"title": title, "detail": detail.format(up=suggest("up")), "more": []}
    subject, troubles = select(values, status, current, restart)
    problems = [*_lines(troubles), *status.get("stalls", ()), *map(str.strip, health.orphan_lines(status)[1:])]
    if isinstance(subject, RestartProgress):
        return {"title": subject.title, "detail": subject.detail, "more": problems}
    title = title_of(subject)
    if explain(subject) or not problems:
        return {"title": title, "detail": explain(subject), "more": problems}
    reasons = _lines([trouble for trouble in troubles if _is_reason_for(subject, trouble)]) or problems
    detail, omitted = _fitted(reasons)
    others = [problem for problem in problems if problem not in reasons]
    return {"title": title, "detail": detail, "more": omitted + others}


def lasting_sessions(values: Values, now_ns: int) -> list[t.SessionLasts]:
    """Return one statement about all brokers whose sessions are running out, or none if there is no such broker."""
    silent = {int(number): broker for number, broker in named(values, "broker").items() if broker["session"]}
    if not silent:
        return []
    states = {broker["state"] for broker in silent.values()}
    state = states.pop() if states in ({"dead"}, {"paused"}) else "silent"
    # A session outlasts its timeout if the coordination service was away meanwhile.
    left_ms = max(broker["session"]["until_ms"] for broker in silent.values()) - now_ns / NS_PER_MS
    return [t.SessionLasts(tuple(sorted(silent)), state, left_ms if left_ms > 0 else None)]


def _lines(troubles: Sequence[t.Condition]) -> list[str]:
    return [line.strip() for line in health.lines_of(troubles)]


def _is_reason_for(subject: t.Statement, trouble: t.Condition) -> bool:
    """Return True if a condition is about the partitions that the title counts or names."""
    match subject, trouble:
        case t.Availability("offline"), t.Offline() | t.Unwritable(effect="offline"):
            return True
        case t.Availability("not writable"), t.Unwritable():
            return True
        case t.Copying(), t.CopyProgress() | t.PartitionsAre(state=t.PartitionState.MOVING):
            return True
    return False


def _fitted(problems: list[str]) -> tuple[str, list[str]]:
    """Return a sentence with the first problems, and the problems that it omits."""
    # Show as many problems as fit. If even the first does not, it is shortened, and repeated whole in `more`.
    count = len(problems)
    while count > 1 and len(_sentence(problems, count)) > DETAIL_MAX:
        count -= 1
    detail = _sentence(problems, count)
    if len(detail) > DETAIL_MAX:
        return textwrap.shorten(detail, DETAIL_MAX, placeholder=" …"), problems
    return detail, problems[count:]


def select(
    values: Values, status: Status, current: Sequence[t.Statement] = (), restart: RestartProgress | None = None
) -> tuple[t.Statement | RestartProgress, list[t.Condition]]:
    """Return the statement for the title, and the conditions below it. Users' producers displace the prober."""
    model, total = as_model(status), len(health.partitions_of(status["topics"]))
    lags = conditions.under_replicated(model)
    # A removed broker has no column. Like `status`, the page says that it still has replicas instead.
    behind = (lag._replace(brokers=tuple(sorted(set(lag.brokers) - model.removed))) for lag in lags)
    troubles = [*health.unhealthy(status, model), *health.on_removed_brokers(model, model.removed)]
    troubles += (lag for lag in behind if lag.brokers)
    stalled = health.stalled(status)
    # The reason why clients cannot write comes first, so that it always fits.
    troubles.sort(key=lambda trouble: not (isinstance(trouble, t.Unwritable) and trouble.effect != "offline"))
    prober = [] if has_writers(values) else stalled
    planned = list(health.planned(status, model))
    outages = _outages(values, status, troubles, current, total)
    # A handover holds writes back for some milliseconds. The status may have caught that, but the events are newer.
    is_handing_over = restart is not None or t.ProcessStep.STOPPING in map(t.variant_of, current)
    is_outdated = is_handing_over and not any(problem["outage"] for problem in named(values, "problems").values())
    titles: list[t.Statement | RestartProgress] = [  # the first one wins, and the last one always applies
        *(outage for outage in outages if not (is_outdated and isinstance(outage, t.Availability))),
        *filter(None, [restart]),
        *(news for kind in _PRECEDENCE for news in current if kind in (type(news), t.variant_of(news))),
        *prober,
        *(condition for condition in planned if isinstance(condition, t.MovesDue) and condition.is_lost),
        t.Availability("led" if troubles or stalled or status.get("stalls") else "served", total, total),
    ]
    return titles[0], [condition for condition in (*troubles, *prober, *planned) if condition is not titles[0]]


def _outages(
    values: Values,
    status: Status,
    troubles: Sequence[t.Condition],
    current: Sequence[t.Statement],
    total: int,
) -> Iterator[t.Statement]:
    """Yield the possible titles for a cluster in which clients cannot write, the most serious first."""
    if status["coordination"]["state"] != "connected":
        yield t.Missing.COORDINATION
    # A silent follower or a cut stops no write with acks=1, so the records that are at risk matter more.
    at_risk = [statement for statement in current if isinstance(statement, t.AckedOnlyOn)]
    if sessions := [statement for statement in current if isinstance(statement, t.SessionLasts)]:
        yield from at_risk
        yield from sessions
    if offline := health.degraded(health.partitions_of(status["topics"]).values())[1]:
        yield t.Availability("offline", offline, total)
    # A broker that hangs or has died keeps its registration, and its partitions, until its session ends.
    registered = (broker for broker in status["brokers"] if broker["state"] != "live" and broker["epoch"] is not None)
    if silent := [broker for broker in registered if broker.get("fenced") or not _is_heard(broker["id"], values)]:
        state = "fenced" if all(broker.get("fenced") for broker in silent) else "silent"
        yield t.ProcessesAre(tuple(broker["id"] for broker in silent), state)
    if blocked := sum(len(trouble.subjects) for trouble in troubles if isinstance(trouble, t.Unwritable)):
        yield from at_risk
        yield t.Availability("not writable", blocked, total)


def _is_heard(broker: int, values: Values) -> bool:
    """Return True if the events explain a broker that `status` calls suspect: it starts, restarts or shuts down."""
    return f"restart {broker}" in values or values.get(f"broker {broker}", {}).get("state") in ("live", "starting")


def _sentence(problems: Sequence[str], count: int) -> str:
    """Join the first `count` problems, and count the others."""
    others = [f"and {plural(len(problems) - count, 'more condition')}"] if count < len(problems) else []
    return sentence("; ".join([*problems[:count], *others]))
