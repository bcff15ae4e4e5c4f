"""Answers a user's two questions about the faults of one command, about a stop, or about a whole incident.

* Did I lose anything? `loss`
* Which of my partitions were out, and for how long? `partitions_out`, and `gaps` for what the producers experienced

The prober is only mentioned after these. A cluster without topics of users gives no answer.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import starmap
from typing import Final, Literal

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.event_types import CommitsLost, Lost
from brokerdemo.common.events import in_display_order
from brokerdemo.common.samples import (
    NAMED_PARTITIONS_MAX,
    Gap,
    GroupReading,
    Silence,
    as_ended,
    is_final,
    longest_with_others,
)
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
STALLED_GROUPS_MAX: Final = 10
NOTABLE_MS: Final = 1_000
"""A second figure about the same client is mentioned only if it exceeds the first by this much."""
HEARTBEAT_MS: Final = 5_000
"""Stock consumers contact their coordinator at least this often."""


def answers(reports: Reports) -> list[t.Measurement]:
    """Return both answers."""
    lost = loss(reports)
    losses: list[t.Measurement] = [*([lost] if lost else []), *_later_losses(reports)]
    losses += lost_commits(users_of(reports)["lost_commits"])
    return [*losses, *partitions_out(reports), *_of_clients(reports)]


def users_of(reports: Reports, t0_ns: int = 0) -> UsersReport:
    """Combine the fields `users` of these reports, oldest first. Each `began_ms` then counts from `t0_ns`.

    All answers are derived from the result, and `timeline --json` prints it. Overlapping members report the same losses
    and outages, which count once.
    """
    users = [report["users"] for report in reports if "users" in report]
    lost = distinct(loss for each in users for loss in each["lost"])
    lost_after = distinct(loss for each in users for loss in each.get("lost_after", ()))

    def worst_outages(field: Literal["outages", "outages_after"]) -> dict[str, PartitionOutage]:
        outages: list[tuple[str, PartitionOutage]] = [
            (name, {**outage, "began_ms": round(outage["began_ms"] + (report["t_ns"] - t0_ns) / NS_PER_MS, 3)})
            for report in reports
            if "users" in report
            for name, outage in report["users"][field].items()
        ]
        return dict(sorted(outages, key=lambda item: _severity(item[1])))

    silences, groups = [each.get("silences", {}) for each in users], [each.get("groups", {}) for each in users]
    return {
        "partitions": max((each["partitions"] for each in users), default=0),
        "counts_acks": all(each["counts_acks"] for each in users),
        "is_over": all(each.get("is_over") for each in users),
        "lost": list(lost.values()),
        "lost_after": [loss for key, loss in lost_after.items() if key not in lost],
        "lost_commits": [*{loss["t_ns"]: loss for each in users for loss in each.get("lost_commits", ())}.values()],
        "outages": worst_outages("outages"),
        "outages_after": worst_outages("outages_after"),
        "gaps": {name: _longest_wait(own) for name, own in _by_name([each["gaps"] for each in users])},
        "may_hide_waits": any(each.get("may_hide_waits") for each in users),
        "silences": {name: _longest_silence(own, silences[-1].get(name)) for name, own in _by_name(silences)},
        "groups": {name: max(own, key=_rank_of_group) for name, own in _by_name(groups)},
        "readers": {name: _whole_reading(own) for name, own in _by_name(_readings(reports, t0_ns))},
        "written": in_display_order({name for each in users for name in each.get("written", ())}),
    }


def _by_name[V](of_members: Sequence[Mapping[str, V]]) -> Iterator[tuple[str, list[V]]]:
    for name in sorted(set[str]().union(*of_members)):
        yield name, [values[name] for values in of_members if name in values]


def _readings(reports: Reports, t0_ns: int) -> list[dict[str, GroupReading]]:
    """Return the readings of each command once, with times that count from `t0_ns`."""
    by_command: dict[object, dict[str, GroupReading]] = {}
    for report in (report for report in reports if "users" in report):
        command = report["stop"] if "stop" in report else report.get("injected_with", [report["fault"]])[0]
        readings = by_command[command] = {}
        later_ms = (report["t_ns"] - t0_ns) / NS_PER_MS
        for name, reading in report["users"].get("readers", {}).items():
            readings[name] = shifted = reading.copy()
            if caught_up_ms := reading["caught_up_ms"]:
                shifted["caught_up_ms"] = round(caught_up_ms + later_ms, 3)
            if reading_ms := reading.get("reading_ms"):
                shifted["reading_ms"] = round(reading_ms + later_ms, 3)
    return list(by_command.values())


def _whole_reading(readings: Sequence[GroupReading]) -> GroupReading:
    """Return a group's longest stall among several commands, with the highest lag, and when the last lag was gone."""
    ordered = sorted(readings, key=lambda reading: reading["stalled_ms"], reverse=True)
    caught_up, again = [each["caught_up_ms"] for each in readings], [each["read_again"] for each in readings]
    whole, notable = ordered[0].copy(), [each for each in ordered if 2 * each["stalled_ms"] >= ordered[0]["stalled_ms"]]
    partitions = dict.fromkeys(name for each in notable for name in each["partitions"])
    whole["partitions"] = list(partitions)[:NAMED_PARTITIONS_MAX]
    whole["is_ongoing"] = any(reading["is_ongoing"] for reading in readings)
    whole["peak_lag"] = max(reading["peak_lag"] for reading in readings)
    whole["caught_up_ms"] = None if None in caught_up else max(ms or 0 for ms in caught_up)
    whole["read_again"] = None if None in again else sum(count or 0 for count in again)
    if left_lag := readings[-1].get("left_lag"):
        whole["left_lag"] = left_lag
    return whole


def _longest_wait(waits: Sequence[Gap]) -> Gap:
    longest = longest_with_others(waits[::-1]).copy()
    longest["fault"] = next(wait["fault"] for wait in waits if wait["ms"] == longest["ms"])  # the one that began it
    # Samples update only the latest member's gaps, so the field `may_grow` of an earlier one's is out of date.
    longest.pop("may_grow", None)
    return {**longest, "may_grow": True} if is_final(longest) and not is_final(waits[-1]) else longest


def _longest_silence(silences: Sequence[Silence], latest: Silence | None) -> Silence:
    """Return the present silence, which only the `latest` member knows, or else the longest."""
    longest = max(silences, key=lambda silence: (silence["state"] != "disconnected", silence["ms"]))
    return latest if latest is not None and latest["state"] != "ended" else as_ended(longest)


def _rank_of_group(outage: GroupOutage) -> tuple[bool, bool, float]:
    return bool(outage["no_coordinator_ms"]) or _lacks_commits(outage), *_severity(outage)


def worst_of(runs: Mapping[int, Reports]) -> list[tuple[int | None, t.Measurement]]:
    """Return the worst answers among the runs of a scenario, each with its run, or None if it holds for all."""
    worst: list[tuple[int | None, t.Measurement]] = []
    losses = {number: loss(reports) for number, reports in runs.items()}
    later = [(number, loss) for number in runs for loss in _later_losses(runs[number])]
    if lost := [(number, loss) for number, loss in losses.items() if isinstance(loss, t.RecordsLost)] + later:
        worst.append(max(lost, key=lambda pair: pair[1].records))
    elif no_losses := [loss for loss in (NoLoss.NOT_JUDGED, NoLoss.SO_FAR, NoLoss.FINAL) if loss in losses.values()]:
        worst.append((None, no_losses[0]))  # the least certain
    worst += [(number, loss) for number in runs for loss in lost_commits(users_of(runs[number])["lost_commits"])][:1]
    if outages := [(number, outage) for number in runs for outage in partitions_out(runs[number])]:
        number, longest = max(outages, key=lambda pair: pair[1].ms)
        worst.append((number if longest.subjects else None, longest))  # without subjects, no run had an outage
    if waits := [(number, gap) for number in runs for gap in gaps(runs[number])]:
        worst.append(max(waits, key=lambda pair: pair[1].ms))
    if stalls := [(number, stalled) for number in runs for stalled in stalled_groups(runs[number])]:
        worst.append(max(stalls, key=lambda pair: pair[1].ms))
    if silent := [(number, silence) for number in runs for silence in _silences(runs[number])]:
        worst.append(max(silent, key=lambda pair: (pair[1].state != "disconnected", pair[1].ms)))
    return worst


def loss(reports: Reports) -> t.RecordsLost | NoLoss | None:
    """Return how many acknowledged records of users' partitions are lost, unless that is not known."""
    if not any("users" in report for report in reports):
        return None
    users = users_of(reports)
    if users["lost"]:
        return total_of(users["lost"])
    if any(loss["of"] == "transaction" for loss in users["lost_commits"]):
        return None  # its coordinator does not know how many records it had
    if not users["counts_acks"]:
        return NoLoss.NOT_JUDGED
    if users["lost_after"]:
        return NoLoss.ONLY_LATER
    # A loss can still come to light, for example when a replica is truncated after its return.
    is_open = measurements.verdict(reports)[0] in (RecoveryVerdict.NOT_RECOVERED, RecoveryVerdict.NOT_CHECKED)
    return NoLoss.SO_FAR if is_open or any(map(measurements.is_lasting, reports)) else NoLoss.FINAL


def _later_losses(reports: Reports) -> list[t.RecordsLost]:
    """Return a statement if records were lost after all these faults were over."""
    lost = users_of(reports)["lost_after"]
    return [total_of(lost)._replace(is_after_fault=True)] if lost else []


def lost_commits(losses: Sequence[CommitsLost]) -> list[t.TransactionLost | t.OffsetsLost]:
    """Return one statement if the commits of transactions are lost, and one if committed offsets are."""
    statements: list[t.TransactionLost | t.OffsetsLost] = []
    if transactions := sum(loss["of"] == "transaction" for loss in losses):
        statements.append(t.TransactionLost(transactions))
    if transactions < len(losses):
        statements.append(t.OffsetsLost(tuple(sorted({group for loss in losses for group in loss["groups"]}))))
    return statements


def distinct(lost: Iterable[Lost]) -> dict[object, Lost]:
    """Return each range of lost offsets once."""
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
    during = _statements_of(users["outages"], users, led)
    during = [outage._replace(omits_slow_writes=_has_slow_fault(reports)) for outage in during]
    if not during and _has_spared_users(reports):
        during = [t.PartitionsOut((), 0.0, is_ongoing=False)]
    after = _statements_of(users["outages_after"], users, led)
    return [*during, *(outage._replace(is_after_fault=True) for outage in after)]


def _statements_of(
    outages: Mapping[str, PartitionOutage], users: UsersReport, led: frozenset[str]
) -> list[t.PartitionsOut]:
    """Return one statement for each group of partitions whose outages have a similar length."""
    total, written = users["partitions"], set(users["written"])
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
    may_grow = any(outage["is_ongoing"] for outage in users["outages"].values())
    may_grow |= any("stop" in report and measurements.is_lasting(report) for report in reports)
    longest = (
        gap._replace(
            is_ongoing=may_grow or gap.is_ongoing,
            is_after_incident=users["is_over"],
            may_be_hidden=users["may_hide_waits"],
        )
        for gap in starmap(gap_of, users["gaps"].items())
    )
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
    for name, silence in users["silences"].items():
        if silence["state"] in ("cut_off", "disconnected") or silence["ms"] > waits_ms.get(name, 0) + NOTABLE_MS:
            yield silence_of(name, silence)._replace(is_after_incident=users["is_over"])


def _of_clients(reports: Reports) -> list[t.Measurement]:
    """Return the worst stalls and outages of groups, the longest waits and the chief silences, and count the others."""
    most, outages, stalls = STATEMENTS_MAX, users_of(reports)["groups"], stalled_groups(reports)
    told = {group for stalled in stalls if stalled.ms and stalled.client_id is None for group in stalled.subjects}
    groups = _groups_out({group: outage for group, outage in outages.items() if group not in told})
    omitted = {group for stalled in stalls[STALLED_GROUPS_MAX:] for group in stalled.subjects}
    omitted |= {group for out in groups[most:] for group in out.subjects}
    waits, silences = gaps(reports), sorted(_silences(reports), key=_rank_of_silence)
    more = t.MoreProducers(len(waits[most:]), len(silences[most:]), len(omitted))
    return [
        *stalls[:STALLED_GROUPS_MAX],
        *groups[:most],
        *waits[:most],
        *silences[:most],
        *([more] if any(more) else []),
    ]


def stalled_groups(reports: Reports) -> list[t.GroupStalled]:
    """Return a statement for each affected group, the worst first. Groups that cannot be told apart share one."""
    users = users_of(reports, reports[0].get("t_ns", 0) if reports else 0)
    statements: dict[object, t.GroupStalled] = {}
    for group, reading in users["readers"].items():
        if not (reading["stalled_ms"] or reading["read_again"] or "left_lag" in reading):
            continue
        stall = tuple(reading["partitions"]), reading["stalled_ms"], reading["is_ongoing"]
        lag = reading["peak_lag"], reading["caught_up_ms"], reading["read_again"]
        stalled = t.GroupStalled((), *stall, *lag, reading.get("is_gone", False), reading.get("client_id"))
        stalled = stalled._replace(left_lag=reading.get("left_lag", 0))
        if stalled.client_id is None and (outage := users["groups"].get(group)) and outage["ms"] > NOTABLE_MS:
            stalled = stalled._replace(outage=next(iter(_groups_out({group: outage})), None))
        key = group if stalled.client_id is None else stalled
        statements[key] = stalled._replace(subjects=(*statements.get(key, stalled).subjects, group))
    return sorted(
        statements.values(), key=lambda stalled: (stalled.is_stalled, stalled.left_lag, stalled.ms), reverse=True
    )


def _rank_of_silence(silent: t.ProducerSilent) -> tuple[bool, bool, float, str]:
    """Return a key that sorts a producer that was kept from writing before one that may have had nothing to write."""
    may_be_idle = not silent.has_tried and silent.state != "cut_off"
    return silent.state == "disconnected", may_be_idle, -silent.ms, silent.producer


def _lacks_commits(outage: GroupOutage) -> bool:
    """Return False for a commit that the failover of a follower has held up for a moment, which is no news."""
    return outage["ms"] > outage["no_coordinator_ms"] + NOTABLE_MS


def _groups_out(outages: Mapping[str, GroupOutage]) -> list[t.GroupsOut]:
    """Return the longest outage of each consumer group, the longest first. Similar ones share a statement."""
    statements: dict[object, t.GroupsOut] = {}
    for group, outage in sorted(outages.items(), key=lambda item: _severity(item[1]), reverse=True):
        ms, without_ms, resumed = outage["ms"], outage["no_coordinator_ms"], outage.get("resumed_ms", 0)
        no_commits_ms = ms if _lacks_commits(outage) else None
        if not (without_ms or no_commits_ms):
            continue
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
