"""The headline of the live page, which comes from a reply to `status`."""

import pytest

from brokerdemo.dashboard.headline import DETAIL_MAX, headline
from tests.brokerdemo.dashboard.inputs import status

UP = {"cluster": {"state": "up"}}


ALL_DEAD = status(("dead",) * 3, registered=(), leaders=-1, controller={"id": None, "epoch": None})
CUT = {"fault": "f1", "kind": "cut", "target": 2, "peers": ["clients"], "direction": "both"}


@pytest.mark.parametrize(
    ("reply", "title", "detail"),
    [
        (status(), "Every partition is served.", ""),
        (None, "Waiting for the cluster's status.", ""),
        (ALL_DEAD, "6 of 6 partitions are offline.", "demo/0"),
        (
            status(replica_moves_due=[{"broker": 1, "in_ms": 7_000, "reason": "broker_lost"}]),
            "Replicas of broker 1 move to other brokers in 7 s, unless it returns.",
            "The controller waits for reassign.delay.ms",
        ),
        (status(("paused", "live", "live")), "Broker 1 is silent.", "demo/0, demo/3 take no writes"),
        (status(("dead", "live", "live"), registered=(2, 3), leaders=2), "Every partition has a leader.", "Broker 1"),
        (status(faults=[CUT]), "2 of 6 partitions are not writable with acks=all.", "demo/1, demo/4 take no writes"),
        (
            status(coordination={"state": "unreachable"}),
            "The coordination service does not answer, so this is the last known state.",
            "",
        ),
    ],
)
def test_the_headline_follows_the_status(reply, title, detail):
    shown = headline(UP, reply)
    assert shown["title"] == title
    assert shown["detail"].startswith(detail)


@pytest.mark.parametrize(
    ("values", "title"), [({}, "There is no cluster."), ({"cluster": {"state": "stopped"}}, "The cluster is stopped.")]
)
def test_a_cluster_that_is_not_up_has_no_health(values, title):
    assert headline(values, status())["title"] == title


def test_problems_that_do_not_fit_are_counted_and_kept():
    shown = headline(UP, status(faults=[{**CUT, "fault": f"f{number}", "peers": [4]} for number in range(9)]))
    assert len(shown["detail"]) <= DETAIL_MAX
    assert shown["detail"].endswith(f"; and {len(shown['more'])} more conditions.")
    assert shown["detail"].count("is cut") + len(shown["more"]) == 9
