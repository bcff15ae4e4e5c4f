"""A failure of a ZooKeeper program gets a cause only if the history proves it."""

from dataclasses import replace

import pytest

from brokerdemo.explore.zookeeper.causes import classic_cause
from tests.brokerdemo.explore.scripted_instances import Script, clean_runs

MASTER, TICKET, ITEM = "1 create /m ephemeral", "1 create /q- sequence", "1 get /q/1; 1 delete /q/1"
LOCK, FAULT = "1 create /l/1 ephemeral; 1 delete /l/1", "1 fault; 1 connects"
TWO_STEPS = "1 create /a; 1 create /b"


@pytest.mark.parametrize(
    ("clean_script", "point", "script", "cause"),
    [
        (MASTER, "create:after:drop", f"{MASTER}; {FAULT}; {MASTER} -> NodeExists; 1 exists /m watch", "program's own"),
        (MASTER, "create:after:drop", f"{MASTER}; {FAULT}; {MASTER} -> NodeExists; 1 exists /m", ""),
        ("1 create /p", "create:after:drop", f"1 create /p; {FAULT}; 1 create /p -> NodeExists", ""),
        (TICKET, "create:after:drop", f"{TICKET}; {FAULT}; {TICKET}", "a second sequential znode"),
        (TICKET, "create:after:drop", f"{TICKET}; {FAULT}; {TICKET}; 1 delete /q-0000000001", ""),
        ("1 set /n=1", "setData:after:drop", f"1 set /n=1; {FAULT}; 1 get /n; 1 set /n=2", "applied twice"),
        ("1 set /n=1", "setData:after:drop", f"1 set /n=1; {FAULT}; 1 set /n=1", ""),
        (
            "1 set /n=1",
            "setData:after:drop",
            f"1 set /n=1; {FAULT}; 1 set /n=1 -> BadVersion; 1 set /n=2",
            "BadVersion",
        ),
        ("1 set /n=1", "setData:after:drop", f"1 set /n=1; {FAULT}; 1 set /n=1 -> BadVersion; 1 get /n", ""),
        (ITEM, "delete:after:drop", f"{ITEM}; {FAULT}; 1 delete /q/1 -> NoNode", "the program's own delete"),
        (ITEM, "delete:after:drop", f"{ITEM}; {FAULT}; 1 delete /q/2", "it deleted another znode"),
        (LOCK, "delete:after:drop", f"{LOCK}; {FAULT}; 1 delete /l/1 -> NoNode", ""),
        ("1 get /n", "getData:before:drop", "1 get /n; 1 fault; 1 exits 1", "exits at a connection loss"),
        ("1 get /n", "getData:before:drop", f"1 get /n; {FAULT}; 1 get /n; 1 exits 1", ""),
        ("1 set /n", "setData:before:drop", f"1 set /n -> lost; {FAULT}; 1 set /other", "was not retried"),
        ("1 set /n", "setData:after:drop", f"1 set /n; {FAULT}; 1 set /other", ""),
        (TWO_STEPS, "create:after:kill_client", "1 create /a; 1 fault; 1 exits -9; wait 1; 1 exists /a", "two steps"),
        (TWO_STEPS, "create:after:kill_client", "1 create /a; 1 fault; 1 exits -9; wait 1; 1 create /b", ""),
        (MASTER, "create:after:pause_client", f"{MASTER}; 1 fault; 1 writes; {MASTER}", "fencing token"),
        (MASTER, "create:after:pause_client", f"{MASTER}; 1 fault; {MASTER}; 1 writes", ""),
        (MASTER, "create:after:expire", f"{MASTER}; {FAULT}; 1 exists /a", "deleted /m, and instance 1 did not create"),
        (MASTER, "create:after:expire", f"{MASTER}; 1 fault; {MASTER}", ""),
        ("1 exists /a", "exists:before:expire", "1 exists /a; 1 fault", "sent no request after the expiry"),
    ],
)
def test_a_cause_needs_its_requests_and_their_consequence(clean_script, point, script, cause):
    played = Script(clean_runs(clean_script), point).play(script).end()
    found = classic_cause(played.run, replace(played.evidence, check_failed=True))
    assert cause in found if cause else found == ""
