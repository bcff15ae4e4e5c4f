"""Answers a user's two questions about the faults of one command, about a stop, or about a whole incident.

* Did I lose anything? `loss`
* Which of my partitions were out, and for how long? `partitions_out`, and `gaps` for what the producers experienced

The prober is only mentioned after these. A cluster without topics of users gives no answer.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from brokerdemo.common.event_types import Lost
from brokerdemo.common.events import in_display_order
from brokerdemo.common.samples import Gap, Silence, as_ended, is_final, longest_with_others
from brokerdemo.observe.fault_report import GroupOutage, PartitionOutage, UsersReport
from brokerdemo.observe.statements import measurements
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.conditions import grouped
from brokerdemo.observe.statements.measurements import Reports, faults_among
from brokerdemo.observe.statements.types import NoLoss, RecoveryVerdict
lazy from brokerdemo.faults.kinds import kind_of

SIMILAR_MS: Final = 500
"""Outages share a statement if they differ by less than this, or by less than half of the longest."""
STATEMENTS_MAX: Final = 3
"""The number of statements about outages, and about producers."""
NOTABLE_MS: Final = 1_000
"""A second figure about the same client is mentioned only if it exceeds the first by this much."""
HEARTBEAT_MS: Final = 5_000
"""Stock consumers contact their coordinator at least this often."""


def answers(reports: Reports) -> list[t.Measurement]:
    """Return both answers."""
    users, lost = users_of(reports), loss(reports)
    losses: list[t.Measurement] = [*([lost] if lost else []), *later_losses(users)]
    return [*losses, *partitions_out(reports), *_of_clients(reports)]


def users_of(reports: Reports) -> list[UsersReport]:
    """Return the field `users` of each report that has it."""
    return [report["users"] for report in reports if "users" in report]


def worst_of(runs: Mapping[int, Reports]) -> list[tuple[int | None, t.Measurement]]:
    """Return the worst answers among the runs of a scenario, each with its run, or None if it holds for all."""
    worst: list[tuple[int | None, t.Measurement]] = []
    losses = {number: loss(reports) for number, reports in runs.items()}
    later = [(number, loss) for number in runs for loss in later_losses(users_of(runs[number]))]
    if lost := [(number, loss) for number, loss in losses.items() if isinstance(loss, t.RecordsLost)] + later:
        worst.append(max(lost, key=lambda pair: pair[1].records))
    elif no_losses := [loss for loss in (NoLoss.NOT_JUDGED, NoLoss.SO_FAR, NoLoss.FINAL) if loss in losses.values()]:
        worst.append((None, no_losses[0]))  # the least certain
    if outages := [(number, outage) for number in runs for outage in partitions_out(runs[number])]:
        number, longest = max(outages, key=lambda pair: pair[1].ms)
        worst.append((number if longest.subjects else None, longest))  # without subjects, no run had an outage
    if waits := [(number, gap) for number in runs for gap in gaps(runs[number])]:
        worst.append(max(waits, key=lambda pair: pair[1].ms))
    if silent := [(number, silence) for number in runs for silence in _silences(runs[number])]:
        worst.append(max(silent, key=lambda pair: (pair[1].state != "disconnected", pair[1].ms)))
    return worst


def loss(reports: Reports) -> t.RecordsLost | NoLoss | None:
    """Return how many acknowledged records of users' partitions are lost."""
    if not (users := users_of(reports)):
        return None
    if lost := _distinct(loss for report in users for loss in report["lost"]):
        return total_of(lost.values())
    if not all(report["counts_acks"] for report in users):
        return NoLoss.NOT_JUDGED
    if later_losses(users):
        return NoLoss.ONLY_LATER
    # A loss can still come to light, for example when a replica is truncated after its return.
    is_open = measurements.verdict(reports)[0] in (RecoveryVerdict.NOT_RECOVERED, RecoveryVerdict.NOT_CHECKED)
    return NoLoss.SO_FAR if is_open or any(map(measurements.is_lasting, reports)) else NoLoss.FINAL


def later_losses(users: Sequence[UsersReport]) -> list[t.RecordsLost]:
    """Return a statement if records were lost after all these faults were over."""
    during = _distinct(loss for report in users for loss in report["lost"])
    after = _distinct(loss for report in users for loss in report.get("lost_after", ()))
    lost = [loss for key, loss in after.items() if key not in during]
    return [total_of(lost)._replace(is_after_fault=True)] if lost else []


def _distinct(lost: Iterable[Lost]) -> dict[object, Lost]:
    """Return each range once, because overlapping faults report the same ones."""
    return {(loss["partition"], loss["first"], loss["last"]): loss for loss in lost}


def total_of(lost: Iterable[Lost]) -> t.RecordsLost:
    """Add up some ranges of lost offsets. Name the producers' `acks` settings only if every range has them."""
    ranges = list(lost)
    are_acks_known = all(loss["acks"] for loss in ranges)
    return t.RecordsLost(
        tuple(in_display_order({loss["partition"] for loss in ranges})),
        sum(loss["last"] - loss["first"] + 1 for loss in ranges),
        all(loss["is_exact"] for loss in ranges),
        tuple(sorted({acks for loss in ranges for acks in loss["acks"]})) if are_acks_known else (),
        has_aborted=any(loss.get("is_aborted") for loss in ranges),
    )


def partitions_out(reports: Reports) -> list[t.PartitionsOut]:
    """Return the users' partitions that took no writes, in groups of similar outages, the longest first.

    The outages that began after the recovery come last. A statement without partitions says that none was out.
    """
    users, led = users_of(reports), frozenset(name for fault in faults_among(reports) for name in fault.get("led", ()))
    during = _statements_of([report["outages"] for report in users], users, led)
    during = [outage._replace(omits_slow_writes=_has_slow_fault(reports)) for outage in during]
    if not during and _has_spared_users(reports):
        during = [t.PartitionsOut((), 0.0, is_ongoing=False)]
    after = _statements_of([report["outages_after"] for report in users], users, led)
    return [*during, *(outage._replace(is_after_fault=True) for outage in after)]


def _statements_of(
    of_reports: Iterable[Mapping[str, PartitionOutage]], users: Sequence[UsersReport], led: frozenset[str]
) -> list[t.PartitionsOut]:
    """Return one statement for each group of partitions whose worst outages have a similar length."""
    reported = [item for report in of_reports for item in report.items()]
    mildest_first = sorted(reported, key=lambda item: _severity(item[1]))
    outages = dict(mildest_first)
    total = max((report["partitions"] for report in users), default=0)
    written = {name for report in users for name in report.get("written", ())}
    return [
        t.PartitionsOut(
            _important_first(names, outages, led, written), outage["ms"], outage["is_ongoing"], len(names) == total
        )
        for outage, names in _similar_outages(outages)
    ]


def _similar_outages(outages: Mapping[str, PartitionOutage]) -> list[tuple[PartitionOutage, list[str]]]:
    """Group partitions by the lengths of their outages. Return each group's longest outage, and its partitions.

    Example: demo/0 and demo/5 were out for 9.4 s, and three others for up to 146 ms. These are two groups. An outage
    that has ended never shares a group with one that goes on, even if that exceeds `STATEMENTS_MAX`.
    """
    groups: list[tuple[PartitionOutage, list[str]]] = []
    for name, outage in sorted(outages.items(), key=lambda item: _severity(item[1]), reverse=True):
        is_first_of_its_kind = not groups or groups[-1][0]["is_ongoing"] != outage["is_ongoing"]
        if is_first_of_its_kind or (len(groups) < STATEMENTS_MAX and _is_much_shorter(outage, groups[-1][0])):
            groups.append((outage, []))
        groups[-1][1].append(name)
    return groups


def written_partitions(reports: Reports) -> set[str]:
    """Return the partitions that users' producers wrote to during these faults."""
    return {name for users in users_of(reports) for name in users.get("written", ())}


def _important_first(
    longest_first: list[str], outages: Mapping[str, PartitionOutage], led: frozenset[str], written: set[str]
) -> t.Names:
    """Order partitions by their importance to the user, because a report names only the first few.

    Partitions that a client has `written` to come before idle ones. Apart from that, the list begins with one that the
    failed broker has `led`, and then the one with the longest outage.
    Example: of t/0 to t/9, the target led t/8 and t/9, and t/7 was out longest. The order is t/8, t/7, t/9, t/0, ...

    A statement gives only the longest time. If that is notably longer than the outage of the first partition in this
    order, its partition comes before all others.
    """
    names = in_display_order(longest_first)
    of_target = [name for name in names if name in led]
    longest = longest_first[0]
    first = [longest] if longest in led else [*of_target[:1], longest]
    ordered = sorted([*first, *of_target, *names], key=lambda name: name not in written)
    if outages[longest]["ms"] - outages[ordered[0]]["ms"] > SIMILAR_MS:
        ordered.insert(0, longest)
    return tuple(dict.fromkeys(ordered))


def _severity(outage: PartitionOutage | GroupOutage) -> tuple[bool, float]:
    """Return a key by which an ongoing outage is worse than any that has ended, and else the longer one is."""
    return outage["is_ongoing"], outage["ms"]


def _is_much_shorter(outage: PartitionOutage, longest: PartitionOutage) -> bool:
    return longest["ms"] - outage["ms"] > max(SIMILAR_MS, longest["ms"] / 2)


def _has_spared_users(reports: Reports) -> bool:
    """Return True if a stop or the verdict suggests an outage, and the state would have shown one of a user too.

    Example: the killed broker held only the prober's partitions. After a slow link or disk, the state proves nothing.
    """
    with_outage = RecoveryVerdict.RECOVERED, RecoveryVerdict.RECOVERED_AT_LAST, RecoveryVerdict.NOT_RECOVERED
    is_visible = all("users" in report for report in reports) and not _has_slow_fault(reports)
    are_stops_over = all(report["is_over"] for report in reports if "stop" in report)
    return (
        is_visible and are_stops_over and (not faults_among(reports) or measurements.verdict(reports)[0] in with_outage)
    )


def _has_slow_fault(reports: Reports) -> bool:
    """Return True if one of these faults is a slow link or a slow disk."""
    return any(kind_of(fault).round_trip_ms for fault in faults_among(reports))


def gaps(reports: Reports) -> list[t.ProducerGap]:
    """Return the longest wait of each of the users' producers, the longest first. There is none if none was writing."""
    users = users_of(reports)
    # While a partition is out, no wait is final: the producer may have a record for it that no broker has seen.
    may_grow = any(outage["is_ongoing"] for report in users for outage in report["outages"].values())
    may_grow |= any("stop" in report and measurements.is_lasting(report) for report in reports)
    is_over = all(report.get("is_over") for report in users)
    may_hide = any(report.get("may_hide_waits") for report in users)
    latest_first = [report["gaps"] for report in reversed(users)]
    longest = []
    for producer in set[str]().union(*latest_first):
        of_faults = [report[producer] for report in latest_first if producer in report]
        gap = longest_with_others(of_faults)
        # Samples update only the latest fault's gaps, so the field `may_grow` of an earlier fault's gap is out of date.
        is_ongoing = may_grow or gap.get("is_ongoing", False) or not is_final(of_faults[0])
        statement = gap_of(producer, gap)
        longest.append(statement._replace(is_ongoing=is_ongoing, is_after_incident=is_over, may_be_hidden=may_hide))
    return sorted(longest, key=lambda gap: (-gap.ms, gap.producer))


def gap_of(producer: str, gap: Gap) -> t.ProducerGap:
    """Return the statement for a producer's longest wait."""
    others = tuple(gap.get("others", ()))
    return t.ProducerGap(producer, gap["partition"], gap["ms"], not is_final(gap), others, gap["counts_from"])


def silence_of(producer: str, silence: Silence) -> t.ProducerSilent:
    """Return the statement for a producer's silence."""
    return t.ProducerSilent(
        producer, tuple(silence["partitions"]), silence["ms"], silence["state"], silence["has_tried"]
    )


def _silences(reports: Reports) -> Iterator[t.ProducerSilent]:
    """Yield the present or else the longest silence of each producer, unless its longest wait says the same."""
    users, waits_ms = users_of(reports), {gap.producer: gap.ms for gap in gaps(reports)}
    of_faults = [report.get("silences", {}) for report in users]
    for name in sorted(set[str]().union(*of_faults)):
        silences = (report[name] for report in of_faults if name in report)
        longest = max(silences, key=lambda silence: (silence["state"] != "disconnected", silence["ms"]))
        # Samples update only the latest fault, so only its report knows the present.
        latest = of_faults[-1].get(name)
        longest = latest if latest is not None and latest["state"] != "ended" else as_ended(longest)
        if longest["state"] in ("cut_off", "disconnected") or longest["ms"] > waits_ms.get(name, 0) + NOTABLE_MS:
            yield silence_of(name, longest)._replace(is_after_incident=all(report.get("is_over") for report in users))


def _of_clients(reports: Reports) -> list[t.Measurement]:
    """Return the longest outages of groups, the longest waits, the most important silences, and count the others."""
    most, groups = STATEMENTS_MAX, _groups_out(users_of(reports))
    waits, silences = gaps(reports), sorted(_silences(reports), key=_rank_of_silence)
    more = t.MoreProducers(len(waits[most:]), len(silences[most:]), sum(len(out.subjects) for out in groups[most:]))
    return [*groups[:most], *waits[:most], *silences[:most], *([more] if any(more) else [])]


def _rank_of_silence(silent: t.ProducerSilent) -> tuple[bool, bool, float, str]:
    """Return a key that sorts a producer that was kept from writing before one that may have had nothing to write."""
    may_be_idle = not silent.has_tried and silent.state != "cut_off"
    return silent.state == "disconnected", may_be_idle, -silent.ms, silent.producer


def _groups_out(users: Sequence[UsersReport]) -> list[t.GroupsOut]:
    """Return the longest outage of each consumer group, the longest first. Similar ones share a statement."""
    outages = [item for report in users for item in sorted(report.get("groups", {}).items())]
    statements: dict[object, t.GroupsOut] = {}
    named: set[str] = set()
    for group, outage in sorted(outages, key=lambda item: _severity(item[1]), reverse=True):
        ms, without_ms, resumed = outage["ms"], outage["no_coordinator_ms"], outage.get("resumed_ms", 0)
        # The failover of a follower holds a commit up for a moment, which is no news.
        no_commits_ms = ms if ms > without_ms + NOTABLE_MS else None
        if group in named or not (without_ms or no_commits_ms):
            continue
        named.add(group)
        late_ms = resumed if without_ms and resumed > ms + HEARTBEAT_MS else None
        key = ms // SIMILAR_MS, without_ms // SIMILAR_MS, bool(without_ms), outage["is_ongoing"], late_ms
        similar = statements.get(key, t.GroupsOut((), without_ms or None, no_commits_ms, outage["is_ongoing"], late_ms))
        statements[key] = similar._replace(subjects=(*similar.subjects, group))
    return list(statements.values())


def new_coordinators(reports: Reports) -> list[t.CoordinatorChanged]:
    """Return the groups whose coordinator was a target of these faults, and has been replaced."""
    moves = (move for report in faults_among(reports) for move in report.get("coordinators", ()))
    by_brokers = grouped(((move["from"], move["to"]), move["group"]) for move in moves)
    return [t.CoordinatorChanged(groups, old, new) for (old, new), groups in by_brokers]


def prober(reports: Reports, overlapping: t.Names = ()) -> t.Probed | None:
    """Return what the prober has found, for its one line. `overlapping` is that field of the `Recovery`.

    A check covers the time since its own fault, so among overlapping faults the line names the first that was checked.
    Example: f2 cuts a leader from its clients for 9.4 s, and f3 kills another broker 2.4 s into that. `kill` reports a
    wait of 7.08 s since f3, and `timeline` one of 9.46 s since f2.
    """
    check = measurements.records(reports)
    if check is None:
        return None
    checked = [report["fault"] for report in reports if "last_check" in report] if overlapping else []
    return t.Probed(check, measurements.longest_wait(reports), since=checked[0] if checked else "")
