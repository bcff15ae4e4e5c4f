"""Simulates whole ensembles under faults, and checks that the simulation detects bugs that ZooKeeper once had."""

import os
from collections.abc import Callable
from typing import Any

import pytest

from coordination.zab.learner import Learner, Phase
from coordination.zab.learner_handler import CommittedLog
from coordination.zab.membership import parse_configuration
from coordination.zab.packets import Packet
from coordination.zab.peer_output import (
    AppendTxns,
    Outgoing,
    SaveCurrentEpoch,
    Synchronised,
    TruncateLog,
    Write,
)
from tests.coordination.zab import test_synchronisation as sync
from tests.coordination.zab.simulated_ensemble import Simulation
from tests.coordination.zab.simulated_member import SimulatedMember, Violation

SEEDS_PER_BUG = 400
# Each seed is a different history. HISTORIES=0:5000 runs five thousand of them.
FIRST, _, LAST = os.environ.get("HISTORIES", "0:5").partition(":")


MILD: dict[str, Any] = {}
HARSH: dict[str, Any] = {"fault_ms": 300, "disk_ms": 100, "crash_share": 0.05}
RECONFIGURED: dict[str, Any] = {"observers": 1, "fault_ms": 600, "crash_share": 0.03, "reconfig_share": 0.2}


def run_seeds(seeds: range, **settings: Any) -> None:
    for seed in seeds:
        Simulation(seed, **settings).run()


@pytest.mark.parametrize(
    ("seeds", "settings"),
    [
        (range(8), MILD),
        (range(20), HARSH),
        (range(2), {"members": 5, "observers": 1}),
        (range(5), {"members": 5, **HARSH}),
        (range(12), RECONFIGURED),
    ],
    ids=str,
)
def test_all_invariants_hold(seeds: range, settings: dict[str, Any]) -> None:
    run_seeds(seeds, **settings)


@pytest.mark.parametrize("seed", range(int(FIRST), int(LAST or int(FIRST) + 1)))
def test_random_ensembles(seed: int) -> None:
    """The seed selects the ensemble's size, mild or harsh faults, and whether there are reconfigs."""
    harsh = seed % 2
    Simulation(
        seed,
        members=5 if seed % 5 == 4 else 3,
        observers=seed % 3,
        fault_ms=300 if harsh else 1500,
        disk_ms=100 if harsh else 30,
        crash_share=0.05 if harsh else 0.01,
        reconfig_share=0.2 if seed % 4 < 2 else 0.0,
    ).run()


def test_a_seed_replays_a_run() -> None:
    def run() -> list[Any]:
        simulation = Simulation(5).run()
        return [
            simulation.promises.commits,
            [(each.life, each.disk, each.tree.txns) for each in simulation.members.values()],
        ]

    assert run() == run()


# --- injected bugs, each with the ZooKeeper issues that reported it

Patch = Callable[[pytest.MonkeyPatch], None]


def tree_kept_over_an_election(patch: pytest.MonkeyPatch) -> None:
    """Inject ZOOKEEPER-2845: when a role ends, the logged but undelivered txns are not applied to the tree."""
    patch.setattr(Learner, "tail", property(lambda self: []))


def half_a_synchronisation_applied(patch: pytest.MonkeyPatch) -> None:
    """Inject ZOOKEEPER-3642 and 5094: txns are applied before the leader's history is complete."""
    receive = Learner._receive_history

    def eager(self: Learner, packet: Packet) -> None:
        receive(self, packet)
        if self.phase is Phase.HISTORY and self._committed:
            self._out.deliver.append(Synchronised([self._committed.popleft()]))

    patch.setattr(Learner, "_receive_history", eager)


def newleader_acked_before_the_history_is_on_disk(patch: pytest.MonkeyPatch) -> None:
    """Inject ZOOKEEPER-3911, 3023, 4646 and 4785: NEWLEADER is acked before the history is on disk."""
    take = Learner._apply_history

    def hasty(self: Learner, sync: Packet) -> None:
        with pytest.MonkeyPatch.context() as at_once:
            at_once.setattr(self._out, "once_persisted", lambda act: act())
            take(self, sync)

    patch.setattr(Learner, "_apply_history", hasty)


def old_role_goes_on_after_its_end(patch: pytest.MonkeyPatch) -> None:
    """Inject ZOOKEEPER-4541 and 4712: the callbacks of a finished role still run when its writes complete."""
    patch.setattr(Outgoing, "forget_waiting", lambda self: None)


def history_missing_from_the_committed_log(patch: pytest.MonkeyPatch) -> None:
    """Inject ZOOKEEPER-4925: txns received during synchronisation are missing from the committed log."""
    take = Learner._apply_history

    def lossy(self: Learner, sync: Packet) -> None:
        take(self, sync)
        self._log._txns.clear()

    patch.setattr(Learner, "_apply_history", lossy)


def older_txns_kept_behind_a_snapshot(patch: pytest.MonkeyPatch) -> None:
    """Inject ZOOKEEPER-2846: the committed log keeps txns from before a snapshot, so the next DIFF has a gap."""
    patch.setattr(CommittedLog, "restart", lambda self, last_zxid: setattr(self, "last_zxid", last_zxid))


def static_members_taken_from_the_leader(patch: pytest.MonkeyPatch) -> None:
    """Inject ZOOKEEPER-3829: a learner adopts the leader's static configuration instead of keeping its own."""

    def obedient(self: Learner, data: bytes | None) -> None:
        self._membership.proposed = parse_configuration((data or b"").decode())

    patch.setattr(Learner, "_apply_configuration", obedient)


def epoch_written_before_the_history(patch: pytest.MonkeyPatch) -> None:
    """Inject ZOOKEEPER-4643: currentEpoch is written before the txns of the leader's history."""
    write = Outgoing.write

    def reordered(self: Outgoing, new: Write) -> None:
        write(self, new)
        written = self._writes
        if len(written) > 1 and type(new) is SaveCurrentEpoch and type(written[-2]) is AppendTxns:
            written[-2:] = written[-1], written[-2]

    patch.setattr(Outgoing, "write", reordered)


def proposal_acked_before_newleader(patch: pytest.MonkeyPatch) -> None:
    """Inject ZOOKEEPER-4685: pending proposals are acked before NEWLEADER."""
    acked = Learner._ack_history

    def reordered(self: Learner, open_zxids: list[int]) -> None:
        begin = len(self._out.send)
        acked(self, open_zxids)
        self._out.send[begin:] = reversed(self._out.send[begin:])

    patch.setattr(Learner, "_ack_history", reordered)


def open_proposals_forgotten_at_newleader(patch: pytest.MonkeyPatch) -> None:
    """Inject ZOOKEEPER-4394: pending proposals are dropped at NEWLEADER, although their COMMIT may still arrive."""
    take = Learner._apply_history

    def forgetful(self: Learner, sync: Packet) -> None:
        take(self, sync)
        self._proposed.clear()

    patch.setattr(Learner, "_apply_history", forgetful)


def old_log_kept_behind_a_truncation(patch: pytest.MonkeyPatch) -> None:
    """Inject ZOOKEEPER-1154 and 582: a TRUNC does not remove the txns from the log on disk."""
    write = SimulatedMember.write

    def lazy(self: SimulatedMember, index: int, new: Write) -> None:
        log = list(self.disk.log)
        write(self, index, new)
        if type(new) is TruncateLog:
            self.disk.log = log

    patch.setattr(SimulatedMember, "write", lazy)


BUGS: dict[Patch, tuple[dict[str, Any], int]] = {
    tree_kept_over_an_election: (MILD, 0),
    half_a_synchronisation_applied: (MILD, 0),
    old_role_goes_on_after_its_end: (MILD, 20),
    epoch_written_before_the_history: (HARSH, 80),
    proposal_acked_before_newleader: (MILD, 0),
    open_proposals_forgotten_at_newleader: (MILD, 0),
    old_log_kept_behind_a_truncation: (MILD, 55),
}
"""The injected bugs, each with simulation settings and a first seed that detect it quickly."""

RARE_BUGS: dict[Patch, Callable[[], None]] = {
    newleader_acked_before_the_history_is_on_disk: sync.test_a_learner_acks_only_what_is_on_disk_and_in_order,
    history_missing_from_the_committed_log: sync.test_a_learner_acks_only_what_is_on_disk_and_in_order,
    older_txns_kept_behind_a_snapshot: sync.test_a_snapshot_leaves_a_hole_that_no_diff_crosses,
    static_members_taken_from_the_leader: sync.test_a_leader_does_not_change_static_members,
}
"""Bugs that the simulation hits only once in thousands of runs, each with a unit test that detects it directly."""


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.__name__)
def test_an_injected_bug_is_detected(bug: Patch, monkeypatch: pytest.MonkeyPatch) -> None:
    bug(monkeypatch)
    settings, first_seed = BUGS[bug]
    with pytest.raises((Violation, AssertionError)):
        run_seeds(range(first_seed, first_seed + SEEDS_PER_BUG), **settings)


@pytest.mark.parametrize("bug", RARE_BUGS, ids=lambda bug: bug.__name__)
def test_a_rare_injected_bug_is_detected_by_a_unit_test(bug: Patch, monkeypatch: pytest.MonkeyPatch) -> None:
    bug(monkeypatch)
    with pytest.raises(AssertionError):
        RARE_BUGS[bug]()
