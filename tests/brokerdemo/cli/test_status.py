"""`status` and `ps` against a fake supervisor: the table and the health check."""

from typing import Any

import pytest

from tests.brokerdemo.cli.conftest import SETTLED, STATUS, Cli, Fake, Rejection


def test_status_table(fake: Fake, cli: Cli) -> None:
    ran = cli("status")
    assert ran.code == 0
    assert ran.err == ""
    assert ran.lines[0] == "default   up 00:02:11   controller 2 (epoch 1)   3 live  0 suspect  0 dead"
    assert ran.lines[1].startswith(
        "partitions 6   under-replicated 0   offline 0   coordination embedded 127.0.0.1:12181"
    )
    assert ran.lines[3] == "ID  STATE  ROLE        LEADS  FOLLOWS    PID  ADDRESS          UPTIME"
    assert ran.lines[5] == " 2  live   controller      2        4  48212  127.0.0.1:19093  00:02:10"
    assert "\x1b" not in ran.out


@pytest.mark.parametrize(
    ("state", "broken", "command"),
    [
        ("dead", None, "brokerdemo restart 1"),
        ("suspect", {"kind": "cut", "peers": [2], "direction": "both"}, "brokerdemo heal"),
        (
            "dead",
            {"kind": "disk", "disk": {"kind": "full", "delay_ms": 0}},
            "brokerdemo heal, then brokerdemo restart 1",
        ),
    ],
)
def test_status_suggests_how_to_bring_a_lost_broker_back(
    state: str, broken: dict[str, Any] | None, command: str, fake: Fake, cli: Cli
) -> None:
    fake.answers["status"] = lambda request: (
        STATUS
        | {
            "brokers": [{**STATUS["brokers"][0], "state": state}],
            "faults": [{"fault": "f1", "target": 1, **broken}] if broken else [],
            "replica_moves_due": [{"broker": 1, "in_ms": 5000, "reason": "broker_lost"}],
        }
    )
    assert cli("status").lines[-1].endswith(f"unless it returns: {command}")


def test_heal_names_a_server_that_is_still_paused(fake: Fake, cli: Cli) -> None:
    service = {**STATUS["coordination"], "members": {"coordination:2": {"state": "paused"}}}
    fake.answers |= {"heal": lambda _: {"healed": []}, "status": lambda _: {**STATUS, "coordination": service}}
    assert "coordination:2 is still paused: brokerdemo resume all" in cli("heal").err


def test_ps_shows_partitions(fake: Fake, cli: Cli) -> None:
    assert "demo/5          3      0  1,2,3     1,2,3" in cli("ps").out


@pytest.mark.parametrize(
    ("change", "says"),
    [
        ({"controller": {"id": None, "epoch": None}}, "there is no controller"),
        ({"brokers": [{**STATUS["brokers"][0], "state": "dead"}]}, "broker 1 is dead"),
        ({"brokers": [{**STATUS["brokers"][0], "state": "suspect", "pid": None}]}, "broker 1 is dead but registered"),
        ({"coordination": {**STATUS["coordination"], "state": "unreachable"}}, "coordination service does not answer"),
        (
            {"coordination": {**STATUS["coordination"], "members": {"coordination:2": {"state": "dead"}}}},
            "coordination:2 is dead",
        ),
        (
            {
                "topics": [
                    {
                        "name": "t",
                        "partitions": [
                            {**SETTLED, "partition": 0, "leader": -1, "leader_epoch": 3, "replicas": [1], "isr": [1]}
                        ],
                    }
                ]
            },
            "t/0 is offline",
        ),
        (
            {
                "topics": [
                    {
                        "name": "t",
                        "partitions": [
                            {**SETTLED, "partition": 0, "leader": 1, "leader_epoch": 3, "replicas": [1, 2], "isr": [1]}
                        ],
                    }
                ]
            },
            "t/0 is under-replicated: broker 2 is not in sync",
        ),
    ],
)
def test_check_is_exit_6_and_says_what_is_wrong(change: dict[str, Any], says: str, fake: Fake, cli: Cli) -> None:
    fake.answers["status"] = lambda request: STATUS | change
    ran = cli("status --check")
    assert ran.code == 6
    assert says in ran.err
    assert ran.out  # the status is printed even if the check fails


def test_check_of_a_healthy_cluster_is_0(fake: Fake, cli: Cli) -> None:
    assert cli("status --check").code == 0


@pytest.mark.parametrize(
    ("host", "states", "bootstrap"),
    [
        ("127.0.0.1", ["live", "dead", "live"], "127.0.0.1:19092,127.0.0.1:19094"),
        ("::1", ["dead", "paused"], "[::1]:19092,[::1]:19093"),
    ],
)
def test_json_has_bootstrap_servers(host: str, states: list[str], bootstrap: str, fake: Fake, cli: Cli) -> None:
    brokers = [{**row, "host": host, "state": state} for row, state in zip(STATUS["brokers"], states, strict=False)]
    fake.answers["status"] = lambda request: STATUS | {"brokers": brokers}
    assert cli("status --json").json["bootstrap"] == bootstrap


def test_status_shows_the_achieved_write_rate(fake: Fake, cli: Cli) -> None:
    prober = {"topic": "__prober", "rate_per_s": 100_000, "reached_per_s": 41_000}
    fake.answers["status"] = lambda request: STATUS | {"prober": prober}
    assert "100000 writes/s to __prober   only 41000/s are reached" in cli("status").out


def test_status_names_the_brokers_that_a_partition_waits_for(fake: Fake, cli: Cli) -> None:
    brokers = [{**row, "state": "live" if row["id"] == 1 else "dead"} for row in STATUS["brokers"]]
    offline = {**SETTLED, "leader": -1, "leader_epoch": 3, "isr": [2, 3], "waiting_for": [1, 2, 3]}
    partitions = [{**offline, "partition": 0, "replicas": [1, 2, 3]}, {**offline, "partition": 1, "replicas": [2, 3]}]
    fake.answers["status"] = lambda request: (
        STATUS | {"brokers": brokers, "topics": [{"name": "t", "partitions": partitions}]}
    )
    assert cli("status").lines[-3:] == [
        "! t/0, t/1 are offline, waiting for brokers 2,3, which may have records that no live broker has",
        "!   to continue without those records: brokerdemo elect --unclean t/0",
        "  next: brokerdemo restart 2,3",
    ]


def _offline_like_kafka(fake: Fake, dead: set[int], **partition: Any) -> None:
    """Let `t/0`, on brokers 2, 3 and 1, be offline under Kafka 4's election. Broker 1 was its last leader."""
    brokers = [{**row, "state": "dead" if row["id"] in dead else "live"} for row in STATUS["brokers"]]
    if "last_leader_damage" in partition and "replicas" not in partition:
        brokers[0] |= {"endangers_records": True, "pid": None}
    offline = SETTLED | {"partition": 0, "leader": -1, "leader_epoch": 3}
    offline |= {"replicas": [2, 3, 1], "isr": [1], "last_leader": 1}
    topic = {"name": "t", "partitions": [offline | partition], "config": {}}
    fake.answers["status"] = lambda request: STATUS | {"like_kafka": True, "brokers": brokers, "topics": [topic]}


def test_status_names_the_broker_that_kafkas_unclean_election_chooses(fake: Fake, cli: Cli) -> None:
    _offline_like_kafka(fake, {2}, waiting_for=[2])
    assert cli("status").lines[-4:] == [
        (
            "! t/0 is offline, waiting for broker 2; if it returns from a kill or crash, "
            "the last leader, broker 1, is elected whatever it has lost"
        ),
        "!   to elect broker 3 and lose the records that it lacks: brokerdemo elect --unclean t/0",
        "!     another live replica may have more records; to elect the next one, stop broker 3 first",
        "  next: brokerdemo restart 2",
    ]


def test_status_says_when_one_eligible_replica_is_enough(fake: Fake, cli: Cli) -> None:
    _offline_like_kafka(fake, {1, 2}, waiting_for=[1, 2])
    out = cli("status").out
    assert "brokers 1,2; one is enough unless it was killed or crashed; otherwise all must return" in out
    assert "another live replica" not in out


def test_status_does_not_suggest_restarting_a_last_leader_without_its_disk(fake: Fake, cli: Cli) -> None:
    _offline_like_kafka(fake, {1, 3}, waiting_for=[1], last_leader_damage="lose-disk")
    assert cli("status").lines[-6:] == [
        "! t/0 is offline, waiting for broker 1, the last leader, which is elected whatever it has lost",
        "!   broker 1 has lost its disk: if it is elected, the other replicas delete what it has lost",
        "!   to keep what they have, start them and elect one of them while broker 1 is down",
        "!   to elect broker 2 and lose the records that it lacks: brokerdemo elect --unclean t/0",
        "  next: brokerdemo restart 3",
        "  keep broker 1 down until another replica leads, or more records are lost",
    ]


def test_status_suggests_restarting_a_damaged_last_leader_that_is_the_only_replica(fake: Fake, cli: Cli) -> None:
    _offline_like_kafka(fake, {1}, replicas=[1], waiting_for=[1], last_leader_damage="power-cut")
    ran = cli("status")
    assert "other replicas" not in ran.out
    assert ran.lines[-1] == "  next: brokerdemo restart 1"


def test_a_restart_that_fails_warns_of_a_damaged_last_leader(fake: Fake, cli: Cli) -> None:
    def restart(request: dict[str, Any]) -> None:
        raise Rejection(5, "broker 2 is not in sync", do="brokerdemo restart 1", result={"restarted": []})

    _offline_like_kafka(fake, {1, 3}, waiting_for=[1], last_leader_damage="power-cut")
    fake.answers["restart"] = restart
    ran = cli("restart 2")
    assert ran.code == 5
    assert "broker 1 has had a power cut: if it is elected, the other replicas delete" in ran.err
    assert "brokerdemo restart 1" not in ran.err
