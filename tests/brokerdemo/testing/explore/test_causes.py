"""A failure of a ZooKeeper program gets a cause only if the history proves it."""

from dataclasses import replace

import pytest

from brokerdemo.testing.explore.zookeeper.causes import classic_cause
from tests.brokerdemo.testing.explore.scripted_instances import Script, clean_runs

MASTER, TICKET, ITEM = "1 create /m ephemeral", "1 create /q- sequence", "1 get /q/1; 1 delete /q/1"
LOCK, FAULT = "1 create /l/1 ephemeral; 1 delete /l/1", "1 fault; 1 connects"
CONTENDER, WORKER = "1 create /l- ephemeral sequence", "1 create /w/1 ephemeral"
TWO_STEPS, KILL = "1 create /a; 1 create /b", "1 fault; 1 exits -9; wait 1"


def assert_cause(clean_script, point, script, cause, **evidence):
    """Play a run that fails its check. Assert that its cause contains `cause`, or that it has none if that is empty."""
    played = Script(clean_runs(clean_script), point).play(script).end()
    explanation = classic_cause(played.run, replace(played.evidence, check_failed=True, **evidence))
    assert cause in explanation
    assert bool(explanation) is bool(cause)


@pytest.mark.parametrize(
    ("before", "after", "cause"),
    [
        (MASTER, f"{MASTER} -> NodeExists; 1 exists /m watch", "program's own"),
        (MASTER, f"{MASTER} -> NodeExists; {MASTER} -> NodeExists", "program's own"),
        (MASTER, f"{MASTER} -> NodeExists; 1 exists /m", ""),
        (WORKER, "1 create /w/2 ephemeral -> NodeExists", ""),
        (WORKER, f"{WORKER} -> NoNode", ""),
        ("1 create /p", "1 create /p -> NodeExists", ""),
        ("1 create /p", "1 create /p", ""),
        (TICKET, TICKET, "a second sequential znode"),
        (TICKET, f"{TICKET} -> NoNode", ""),
        (TICKET, f"{TICKET}; 1 delete /q-0000000001", ""),
        (TICKET, f"{TICKET}; 1 delete /q-0000000002", ""),
        (CONTENDER, f"{CONTENDER}; 1 delete /l-0000000001", ""),
        (CONTENDER, f"{CONTENDER}; 1 delete /l-0000000002", "a second sequential znode"),
    ],
)
def test_a_create_whose_reply_is_lost(before, after, cause):
    assert_cause(before, "create:after:drop", f"{before}; {FAULT}; {after}", cause)


@pytest.mark.parametrize(
    ("after", "cause"),
    [
        ("1 get /n/1; 1 set /n/1=2", "applied twice"),
        ("1 set /n/1=1", ""),
        ("1 set /n/2=2", ""),
        ("1 set /n/1=2 -> NoNode", ""),
        ("1 set /n/1=1 -> BadVersion; 1 set /n/1=2", "BadVersion"),
        ("1 set /n/1=1 -> BadVersion", "BadVersion"),
        ("1 set /n/1=1 -> BadVersion; 1 get /n/1", ""),
        ("1 set /other", ""),
    ],
)
def test_a_set_whose_reply_is_lost(after, cause):
    assert_cause("1 set /n/1=1", "setData:after:drop", f"1 set /n/1=1; {FAULT}; {after}", cause)


@pytest.mark.parametrize(
    ("before", "after", "cause"),
    [
        (ITEM, "1 delete /q/1 -> NoNode", "the program's own delete, which is how kazoo's Queue loses an item"),
        (ITEM, "1 delete /q/2", "it deleted another znode"),
        ("1 delete /q/1", "1 delete /q/2", ""),
        (LOCK, "1 delete /l/1 -> NoNode", ""),
        ("1 create /l/1 ephemeral; 1 get /l/1; 1 delete /l/1", "1 delete /l/1 -> NoNode", ""),
    ],
)
def test_a_delete_whose_reply_is_lost(before, after, cause):
    assert_cause(before, "delete:after:drop", f"{before}; {FAULT}; {after}", cause)


def test_a_consumer_that_has_not_finished_is_not_said_to_have_skipped_an_item():
    assert_cause(ITEM, "delete:after:drop", f"{ITEM}; {FAULT}; 1 delete /q/2", "", is_finished=False)


@pytest.mark.parametrize(
    ("point", "script", "cause"),
    [
        ("getData:before:drop", "1 get /n; 1 fault; 1 exits 1", "exits at a connection loss"),
        ("getData:before:drop", f"1 get /n; {FAULT}; 1 get /n; 1 exits 1", ""),
        ("getData:before:drop", f"1 get /n -> lost; {FAULT}; 1 get /other", ""),
        ("getData:after:drop", f"1 get /n; {FAULT}; 1 get /n", ""),
    ],
)
def test_a_read_that_loses_its_connection(point, script, cause):
    assert_cause("1 get /n", point, script, cause)


@pytest.mark.parametrize(
    ("script", "cause"),
    [
        (f"1 set /n -> lost; {FAULT}; 1 set /other", "was not retried"),
        (f"1 set /n -> lost; {FAULT}; 1 set /n -> NoNode", ""),
        (f"1 set /n -> lost; {FAULT}; 1 set /other; 1 exits 1", ""),
        (f"1 set /n; 1 set /n -> lost; {FAULT}; 1 set /other", ""),
    ],
)
def test_a_write_that_is_lost_with_its_connection(script, cause):
    assert_cause("1 set /n", "setData:before:drop", script, cause)


@pytest.mark.parametrize(
    ("script", "cause"),
    [
        (f"1 create /a; {KILL}; 1 exists /a", "two steps"),
        (f"1 create /a; {KILL}; 1 create /b", ""),
        (f"1 create /a; {KILL}; 1 exists /a; 1 exits 1", ""),
        (f"1 exists /a; 1 create /a -> NoNode; {KILL}; 1 exists /a", ""),
    ],
)
def test_a_kill_between_two_steps(script, cause):
    assert_cause(TWO_STEPS, "create:after:kill_client", script, cause)


@pytest.mark.parametrize(
    ("clean_script", "point", "script", "cause"),
    [
        (MASTER, "create:after:pause_client", f"{MASTER}; 1 fault; 1 writes; {MASTER}", "fencing token"),
        (MASTER, "create:after:pause_client", f"{MASTER}; 1 fault; {MASTER}; 1 writes", ""),
        (MASTER, "create:after:expire", f"{MASTER}; {FAULT}; 1 exists /a", "deleted /m, and instance 1 did not create"),
        (MASTER, "create:after:expire", f"{MASTER}; 1 fault; {MASTER}", ""),
        (WORKER, "create:after:expire", f"{WORKER}; 1 fault; 1 create /w/2 ephemeral -> NodeExists", ""),
        ("1 exists /a", "exists:before:expire", "1 exists /a; 1 fault", "sent no request after the expiry"),
    ],
)
def test_a_session_that_expires(clean_script, point, script, cause):
    assert_cause(clean_script, point, script, cause)


@pytest.mark.parametrize("after", ["1 exists /a", "1 exits 0"])
def test_an_unfinished_program_is_not_called_silent_if_it_has_sent_a_request_or_exited(after):
    assert_cause("1 exists /a", "exists:before:expire", f"1 exists /a; 1 fault; {after}", "", is_finished=False)


def test_a_run_whose_fault_was_not_triggered_has_no_cause():
    assert_cause(MASTER, "create:after:drop", MASTER, "")
