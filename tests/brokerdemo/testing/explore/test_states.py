"""The states that a run of a ZooKeeper program goes through: recovery, takeover, exits, and its use of ephemerals."""

from dataclasses import replace

import pytest

from brokerdemo.testing.explore.planning.plan import FIRST
from brokerdemo.testing.explore.state.run_states import TRANSITIONS, Event, RunState
from brokerdemo.testing.explore.verdicts.evidence import rests_on_timeout
from tests.brokerdemo.testing.explore.scripted_instances import Script, clean_runs

REGISTERS = "1 create /members/m- ephemeral sequence"
ELECTION = "1 create /master ephemeral; 2 create /master ephemeral -> NodeExists"
LOST_REPLY, KILLED = "create:after:drop", "create:after:kill_client"


def test_only_a_run_without_a_fault_or_after_its_recovery_can_finish():
    finishing = {state for state, row in TRANSITIONS.items() if RunState.FINISHED in row.values()}
    assert finishing == {RunState.BEFORE_FAULT, RunState.AFTER_FAULT}
    assert all({Event.TIMED_OUT, Event.CRASHED} <= row.keys() for row in TRANSITIONS.values()), "no state is a trap"


# --- recovery


@pytest.mark.parametrize(
    ("after_fault", "state", "failures"),
    [
        (f"wait 9; 1 connects; {REGISTERS}", RunState.FINISHED, ["changed"]),
        (f"wait 2; 1 connects; wait 4; {REGISTERS}", RunState.FINISHED, ["changed"]),
        ("wait 9; 1 connects; 1 children /members", RunState.FINISHED, []),
        ("wait 2; 1 connects", RunState.FINISHED, []),
        ("", RunState.STUCK, ["stuck"]),
    ],
)
def test_a_run_is_not_judged_before_the_program_has_reconnected_and_retried(after_fault, state, failures):
    script = Script(clean_runs(REGISTERS), LOST_REPLY).play(f"{REGISTERS}; 1 fault; {after_fault}")
    assert not script.run.is_over
    assert script.end().run.state == state
    assert script.evidence.failures == failures
    assert rests_on_timeout(script.run, script.evidence) is bool(failures)


def test_a_program_that_closes_its_session_in_the_clean_runs_need_not_reconnect():
    clean = clean_runs("1 create /config")
    clean.zookeeper.baseline = replace(clean.zookeeper.baseline, keeps_session=False)
    script = Script(clean, LOST_REPLY).play("1 create /config; 1 fault")
    assert script.wait() == 5
    assert script.run.state is RunState.FINISHED


@pytest.mark.parametrize(
    ("point", "exits", "state", "crashed"),
    [
        ("exists:before:drop", "1 exits 1", RunState.CRASHED, FIRST),
        ("exists:before:drop", "1 exits 0", RunState.CRASHED, FIRST),  # it is a service
        ("exists:before:expire", "1 exits 0; wait 1; 1 exists /a", RunState.FINISHED, None),
        ("exists:after:pause_client", "1 exits 1; wait 1; 1 exits 1", RunState.CRASHED, FIRST),
        ("exists:before:expire", "2 exits 1", RunState.CRASHED, "instance 2"),
    ],
)
def test_only_the_instance_that_lost_its_session_may_exit(point, exits, state, crashed):
    script = Script(clean_runs("1 exists /a; 2 exists /a", 2), point).play(
        f"2 exists /a; 1 exists /a; 1 fault; {exits}"
    )
    culprits = [crash.instance for crash in script.end().run.crashes if not crash.is_allowed]
    assert script.run.state == state
    assert culprits == ([crashed] if crashed else [])
    assert script.evidence.has_crashed == bool(crashed)


@pytest.mark.parametrize(("ending", "state"), [("2 exits", RunState.FINISHED), ("", RunState.STUCK)])
def test_an_instance_must_exit_if_one_does_in_the_clean_runs(ending, state):
    script = Script(clean_runs("1 exists /a; 2 exists /a; 2 exits", 2), "exists:before:drop")
    script.play(f"2 exists /a; 1 exists /a; 1 fault; 1 connects; 1 exists /a; {ending}")
    assert script.end().run.state is state


# --- takeover


def killed_owner(clean_script, script=None):
    played = Script(clean_runs(clean_script, 2), KILLED).play(f"{script or clean_script}; 1 fault; 1 exits -9")
    played.wait(3)
    return played


def test_a_killed_master_is_kept_down_until_the_backup_has_taken_over_and_is_then_restarted():
    script = killed_owner(ELECTION)
    assert script.run.state is RunState.AWAITING_TAKEOVER
    assert script.run.instances[FIRST].is_running is False
    script.play("2 create /master ephemeral; wait 0.1; 1 create /master ephemeral -> NodeExists").end()
    assert script.run.state is RunState.FINISHED
    assert script.evidence.failures == []
    assert [note for _, note in script.run.notes] == [
        "killed with SIGKILL",
        "is kept down until another instance owns /master",
        "started again",
    ]


@pytest.mark.parametrize("election", [ELECTION, "1 create /master ephemeral; 2 exists /master"])
def test_a_backup_that_never_takes_over_fails(election):
    script = killed_owner(election).end()
    assert script.run.state is RunState.NOT_TAKEN_OVER
    assert script.evidence.failures == ["stuck"]
    assert "/master" in script.run.timeout.reason
    assert round(script.run.timeout.waited_ns / 1e9) == 15


@pytest.mark.parametrize(
    ("clean_script", "script"),
    [
        pytest.param(f"{ELECTION}; 2 exits", None, id="the backup has finished"),
        pytest.param(f"{ELECTION}; 1 delete /master", ELECTION, id="a lock that the clean runs release"),
        pytest.param(ELECTION, "1 create /master ephemeral", id="nobody has contended yet"),
        pytest.param(f"{REGISTERS}; {REGISTERS.replace('1', '2')}", None, id="members of a group"),
        pytest.param(
            "1 create /ids/0 ephemeral; 2 create /ids/0 ephemeral -> NodeExists; 2 create /ids/1 ephemeral",
            None,
            id="the next free id",
        ),
        pytest.param(
            "1 create /s/a ephemeral; 2 create /s/a ephemeral -> NodeExists; 2 create /s/b ephemeral",
            None,
            id="another shard",
        ),
    ],
)
def test_an_owner_that_nobody_waits_for_is_restarted_at_once(clean_script, script):
    assert killed_owner(clean_script, script).run.instances[FIRST].is_running


# --- ephemeral znodes

STEALS = f"{ELECTION}; 2 delete /master; 2 create /master ephemeral"
SHARDS = "1 create /s/a ephemeral; 2 create /s/b ephemeral"
ONE_FAULT = "1 exists /; 1 fault; 1 connects"


@pytest.mark.parametrize(
    ("clean_script", "script", "misuse"),
    [
        (ELECTION, STEALS, "instance 2 deleted /master, which a live session of instance 1 owned"),
        (STEALS, STEALS, ""),
        (ELECTION, f"{ELECTION}; 1 delete /master; 2 create /master ephemeral", ""),
        (ELECTION, f"{ELECTION}; 1 abandons; 1 delete /master; 1 create /master ephemeral", ""),
        (f"{REGISTERS}; 2 exists /", f"{REGISTERS}; {REGISTERS}; 2 exists /", "instance 1 kept 2 ephemeral znodes"),
        (f"{REGISTERS}; {REGISTERS}; 2 exists /", f"{REGISTERS}; {REGISTERS}; 2 exists /", ""),
        (SHARDS, "1 exists /; 2 create /s/a ephemeral; 2 create /s/b ephemeral", ""),
        (SHARDS, f"{SHARDS}; 1 create /s/x ephemeral", "instance 1 kept 2 ephemeral znodes in /s/"),
        (SHARDS, f"{SHARDS}; 1 create /s/x ephemeral; 1 set /s/a; 1 set /s/x", ""),
        (SHARDS, f"{SHARDS}; 1 create /s/x ephemeral; 1 delete /s/x", ""),
    ],
)
def test_a_use_of_ephemeral_znodes_that_no_clean_run_has_fails_even_if_the_check_passes(clean_script, script, misuse):
    played = (
        Script(clean_runs(clean_script, 2, has_check=True), "exists:before:drop").play(f"{ONE_FAULT}; {script}").end()
    )
    assert [text[: len(misuse)] for text in played.run.wrong_znodes] == ([misuse] if misuse else [])
    assert played.evidence.failures == (["changed"] if misuse else [])
