"""What `status` and `timeline` must not hide, and must not claim, on real clusters."""

import pytest
from confluent_kafka import Producer

from brokerdemo.cluster.control_socket.client import ControlClient
from tests.brokerdemo.cli.lecture import no_cluster_is_left as no_cluster_is_left
from tests.brokerdemo.cli.lecture import run as run
from tests.brokerdemo.cli.lecture import up

pytestmark = pytest.mark.processes


def test_a_lost_commit_marker_is_a_loss(run, cli):
    status = up(run, "-n 3 --load 0 --topic demo:1:2 --set min.insync.replicas=1 --set reassign.delay.ms=-1")
    leader, follower = status["topics"][0]["partitions"][0]["replicas"]
    producer = Producer({"bootstrap.servers": status["bootstrap"], "transactional.id": "till", "log_level": 0})
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce("demo", b"paid")
    assert producer.flush(30) == 0
    run(f"kill {follower} -s TERM")
    producer.commit_transaction(30)
    producer.begin_transaction()
    producer.produce("demo", b"next")  # the coordinator admits this only once the marker is written
    assert producer.flush(30) == 0
    run(f"kill {leader}")
    cli(f"restart {follower} --within 3s")  # it cannot get in sync while the partition is offline
    run("elect --unclean demo")
    ControlClient.find().call("await", event={"event": "records_lost"}, since=0)
    assert "up to 2 acknowledged records of demo/0 are lost (acks=all): a committed transaction is aborted" in (
        run("timeline").out
    )
    aborted = [loss for loss in run("timeline --json").json["users"]["lost"] if loss.get("is_aborted")]
    assert [(loss["first"], loss["last"]) for loss in aborted] == [(0, 0)]


def test_one_slow_member_does_not_make_the_coordination_service_unreachable(run):
    members = up(run, "-n 1 --coordination 3 --load 0 --topic none")["coordination"]["members"]
    leader = next(name for name, member in members.items() if member["role"] == "leader")
    for follower in members.keys() - {leader}:  # the supervisor may be connected to either
        run(f"slow {follower} {leader} 800ms")
        assert run("status --json").json["coordination"]["state"] == "connected"
        run("heal")


def test_remove_and_status_say_how_to_move_the_replicas_of_a_removed_broker(run, tmp_path):
    up(run, "-n 3 --load 0 --topic demo:2:3 --set reassign.delay.ms=-1 --set auto.replica.rebalance.enable=false")
    orphans, plan = "demo/0, demo/1 still have replicas on the removed broker 1", "brokerdemo reassign plan | "
    for text in run("remove 1").err, run("status").out:
        assert orphans in text
        assert f"brokerdemo add 1, then {plan}" in text
    run("add")
    assert f"to move the replicas now: {plan}" in run("status").out
    (tmp_path / "plan.json").write_text(run("reassign plan").out)
    run(f"reassign apply {tmp_path / 'plan.json'}")
    assert "removed" not in run("status --check").out


def test_status_names_a_removed_broker_while_its_replicas_wait_for_their_move(run):
    up(run, "-n 3 --load 0 --topic demo:3:2 --set reassign.delay.ms=600000")
    run("kill 1")
    assert "brokerdemo timeline s1" in run("restart 2").out, "the restart is a part of the kill's incident"
    run("remove 1")
    assert "on the removed broker 1" in run("status").out
