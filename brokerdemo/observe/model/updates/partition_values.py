"""How the events about a partition change what is known of it. `partitions.py` stores the results.

The controller and each replica report the same election, and their events arrive in any order. So each function keeps
what it already knows if that is later: a leader by its leader epoch, and an ISR by its `IsrStamp`.
"""

from typing import cast

from brokerdemo.common import event_types as ev
from brokerdemo.observe.model.entities import NO_LEADER, UNKNOWN_EPOCH, IsrStamp, Partition

IsrEvent = ev.IsrChanged | ev.IsrApplied | ev.PartitionOffline


def with_leader(known: Partition, leader: int, leader_epoch: int, t_ns: int) -> Partition:
    """Return the partition after an election, unless that or a later one is known already."""
    if leader_epoch <= known.leader_epoch:
        return known
    return known._replace(
        leader=leader,
        leader_epoch=leader_epoch,
        isr=known.isr or known.replicas,  # no event reports the first ISR
        waiting_for=known.isr if leader == NO_LEADER else (),
        still_awaited=(),
        written_ns=max(known.written_ns, t_ns),
    )


def with_started_replica(known: Partition, event: ev.LeaderStarted | ev.FollowerStarted) -> Partition:
    """Return the partition after a broker has begun to lead or to follow it.

    Example: broker 2 reports that it leads in epoch 4 before the controller's report of that election arrives. Its
    event then also supplies the leader and the ISR.
    """
    broker, epoch = event["broker"], event["leader_epoch"]
    # The events of an external cluster are inferred from its metadata, and have neither `leader` nor `isr`.
    leader = broker if event["event"] == "leader_started" else event.get("leader")
    if leader is not None:
        known = with_leader(known, leader, epoch, event["t_ns"])
    if event["event"] == "leader_started" and "state_version" in event:
        known = _with_isr(known, event) or known
    # This ISR counts only until the controller or the leader reports one in this epoch: its stamp is lower than theirs.
    elif "isr" in event and epoch > known.isr_stamp.leader_epoch:
        known = known._replace(isr=tuple(event["isr"]), isr_stamp=IsrStamp(epoch))
    if not known.is_assigned:  # as after `up --data`, when no assignment is written
        known = _with_replicas(known, tuple(dict.fromkeys((*known.replicas, *event.get("isr", ()), broker))))
    return known._replace(started={**known.started, broker: epoch})


def with_written_isr(known: Partition, event: IsrEvent) -> Partition:
    """Return the partition after the controller or its leader has reported an ISR, unless a later ISR is known."""
    epoch, t_ns = event.get("leader_epoch", known.leader_epoch), event["t_ns"]
    if (updated := _with_isr(known, event)) is None:
        return known
    known = updated
    if event["event"] == "isr_applied":
        return known
    if event["event"] == "isr_changed":
        # The `isr_changed` of an external cluster names no leader.
        return with_leader(known, event["leader"], epoch, t_ns) if "leader" in event else known
    if epoch < known.leader_epoch:
        return known  # a leader has been elected since it went offline
    return known._replace(leader=NO_LEADER, leader_epoch=epoch, waiting_for=tuple(event.get("waiting_for", known.isr)))


def _with_isr(known: Partition, event: IsrEvent | ev.LeaderStarted) -> Partition | None:
    """Return the partition with the ISR of an event, or None if a later ISR is known.

    Example: the controller removes broker 3 in epoch 4, and the leader adds it again in the same epoch. If the
    controller's event arrives last, broker 3 stays in the ISR.
    """
    epoch, t_ns, old = event.get("leader_epoch", known.leader_epoch), event["t_ns"], known.isr_stamp
    version, is_by_leader = cast("int | None", event.get("state_version")), "controller_epoch" not in event
    stamp = IsrStamp(epoch, is_by_leader or version is not None, t_ns, version)
    if version is None or old.version is None:
        is_outdated = stamp[:-1] < old[:-1]
    else:  # a leader reads a version after the controller has written it
        is_outdated = (epoch, version, is_by_leader) <= (old.leader_epoch, old.version, False)
    if is_outdated:
        return None
    isr, awaited = tuple(event.get("isr", known.isr)), known.still_awaited
    if is_by_leader or version is None or epoch != known.leader_epoch:
        awaited = ()
    else:
        awaited += tuple(broker for broker in known.isr if broker not in isr)
    return known._replace(isr=isr, isr_stamp=stamp, still_awaited=awaited, written_ns=max(known.written_ns, t_ns))


def with_assignment(known: Partition, replicas: tuple[int, ...], t_ns: int) -> Partition:
    """Return the partition after the controller has written its replicas.

    Example: a reassignment from 1,2,3 to 4,2,3 first adds broker 4, and ends when it drops broker 1.
    """
    # The first assignment is no reassignment, even if it has more replicas than were inferred until then.
    adds_replicas = known.is_assigned and not set(replicas) <= set(known.replicas)
    if adds_replicas:
        # If a reassignment is changed while it runs, the original replicas are still those from before it began.
        original = known.original or known.replicas
        known = known._replace(original=original, adding=tuple(b for b in replicas if b not in original))
    elif len(replicas) < len(known.replicas):
        known = known._replace(original=(), adding=(), removing=())
    return _with_replicas(known, replicas)._replace(is_assigned=True, written_ns=max(known.written_ns, t_ns))


def with_finished_move(known: Partition) -> Partition:
    """Return the partition after its reassignment. If no assignment is known, its ISR shows which replicas remain."""
    replicas = known.replicas if known.is_assigned else known.isr
    return known._replace(replicas=replicas, adding=(), removing=(), original=())


def with_znodes(known: Partition, stored: ev.PartitionStatus, t_ns: int) -> Partition:
    """Return the partition as a read of its znodes has found it."""
    read = known.with_json(stored)
    # A state that exists may already have been written by its leader, so the controller's report must not replace it.
    stamp = IsrStamp(read.leader_epoch, is_after_controller=bool(read.isr), t_ns=t_ns)
    return read._replace(isr_stamp=stamp, written_ns=t_ns)


def _with_replicas(known: Partition, replicas: tuple[int, ...]) -> Partition:
    """Return the partition with these replicas. A new partition has all of them in its ISR, and no event says so."""
    # Until an ISR is reported, it is the first assignment: a replica that a reassignment adds is not in sync yet.
    # Without an assignment, it grows with the replicas that are inferred.
    has_isr = known.isr_stamp.leader_epoch != UNKNOWN_EPOCH or (known.is_assigned and known.isr)
    return known._replace(replicas=replicas, isr=known.isr if has_isr else replicas)
