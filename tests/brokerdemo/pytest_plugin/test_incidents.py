"""Incidents that change a cluster's members, staged with the `brokers` fixture and noticed by stock clients."""

import json
import select
import socket
import struct
import subprocess
import sys
from dataclasses import replace

import pytest
from confluent_kafka import KafkaException, Producer
from kazoo.client import KazooClient

from brokerdemo.common.errors import ClusterError


def write(producer):
    results = []
    producer.produce("orders", b"paid", on_delivery=lambda error, record: results.append(error or record.offset()))
    producer.flush(30)
    return results


@pytest.mark.brokers(brokers=2, session_timeout="8s", topics={"orders": (1, 2)}, load="5/s")
@pytest.mark.parametrize("is_dead", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_broker_is_replaced_at_a_new_address(brokers, is_dead):
    assert brokers.view().status["prober"]["rate_per_s"] == 5
    before, old = brokers.bootstrap, brokers.leader("orders", 0)
    producer = Producer({"bootstrap.servers": before, "enable.idempotence": True})
    assert write(producer) == [0]
    if is_dead:
        brokers.kill(old)
    assert brokers.add_broker() == 3
    brokers.remove_broker(old)
    assert write(producer) == [1]
    assert set(brokers.isr("orders", 0)) == set(brokers.brokers) == {1, 2, 3} - {old}
    assert len(set(brokers.bootstrap.split(",")) - set(before.split(","))) == 1


@pytest.mark.long
@pytest.mark.brokers(n=1, coordination=3, session_timeout="6s", load="5/s")
@pytest.mark.parametrize("signal", ["KILL", "STOP", "TERM"])
def test_the_ensemble_of_the_brokers_is_healed_after_each_test(brokers, signal):
    for member in brokers.zookeeper.split(","):
        client = KazooClient(member)
        client.start(timeout=5)
        client.stop()
        client.close()
    brokers.kill_together("coordination-leader", "coordination-follower", signal=signal)


@pytest.mark.long
@pytest.mark.brokers(n=1, session_timeout="8s", topics={"orders": (1, 1)}, sasl="me:secret")
def test_a_wrongly_staged_incident_says_what_to_write(brokers):
    with pytest.raises(AssertionError, match="secure_settings"), brokers.on("SaslAuthenticate").drop_request():
        write(Producer({"bootstrap.servers": brokers.bootstrap}))
    with pytest.raises(ValueError, match="not its number"):
        brokers.on("CreateTopics").error(41)
    with pytest.raises(ClusterError, match="racks="):
        brokers.configure("cluster", {"broker.rack": "a"})


IN_RACKS = pytest.mark.brokers(n=3, racks="east,east,west", session_timeout="8s", topics={"orders": (1, 2)})


@IN_RACKS
def test_a_rack_fails(brokers):
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "enable.idempotence": True})
    assert write(producer) == [0]
    brokers.configure("topic:orders", {"min.insync.replicas": "1"})
    faults = brokers.kill_together("rack:east")
    assert [fault.target for fault in faults] == [1, 2]
    assert write(producer) == [1], "one replica is in the other rack"
    assert brokers.leader("orders", 0) == 3
    with pytest.raises(ClusterError, match="no broker is in the rack 'north': the racks are east, west"):
        brokers.kill_together("rack:north")
    brokers.restart(2)
    with pytest.raises(ClusterError, match="broker 1 is already dead"):
        brokers.kill_together("rack:east", 1)
    assert [fault.target for fault in brokers.kill_together("rack:east")] == [2]


@IN_RACKS
def test_one_client_is_cut_off(brokers):
    def connect(name):
        return Producer({"bootstrap.servers": brokers.bootstrap, "client.id": name, "enable.idempotence": True})

    shop, mailer, offsets = connect("shop"), connect("mailer"), []
    assert write(shop) == [0]
    with brokers.cut("client:shop") as fault:
        shop.produce("orders", b"late", on_delivery=lambda error, record: offsets.append(error or record.offset()))
        with pytest.raises(KafkaException):
            connect("shop").list_topics(timeout=0.3)  # a new connection
        assert write(mailer) == [1], "the record of `shop` has not reached the leader"
        assert shop.flush(0) == 1
    assert shop.flush(30) == 0
    assert offsets == [2]
    with pytest.raises(ClusterError, match="heal takes the ids of faults, and the active ones are: none"):
        brokers.end([replace(fault, id="client:shop")])
    for end in ("client:", "client:prober"):
        with pytest.raises(ClusterError, match=f"'{end}' names none of your clients"):
            brokers.begin("cut", end)
    with pytest.raises(ClusterError, match="'client:shop' can only be the end of a link"):
        brokers.kill("client:shop")
    with pytest.raises(ClusterError, match="cannot be restarted without its data"):
        brokers.restart("coordination", clean=True)


@pytest.mark.long
@IN_RACKS
def test_a_clients_cut_is_one_fault_and_covers_brokers_that_start_later(brokers):
    def command(line):
        words = [sys.executable, "-m", "brokerdemo", "--cluster", brokers.name, *line.split()]
        return subprocess.check_output(words, text=True)

    def responds(client_id, broker, timeout_s):
        """Send Metadata to one broker. A stock client would choose the broker itself."""
        host, port = brokers.bootstrap.split(",")[broker - 1].split(":")
        request = struct.pack(">hhih", 3, 1, 1, len(client_id)) + client_id.encode() + bytes(4)
        with socket.create_connection((host, port)) as connection:
            connection.sendall(struct.pack(">i", len(request)) + request)
            return bool(select.select([connection], [], [], timeout_s)[0] and connection.recv(1))

    brokers.recovered(brokers.kill(2))
    (line,) = command("cut client:shop").splitlines()
    fault = line.split()[0]
    assert command("timeline").count("client:shop is cut from all brokers") == 1
    command("add")
    brokers.restart(2)
    assert [line for line in command("status").splitlines() if "shop" in line] == [
        f"! client:shop is cut from all brokers ({fault})"
    ]
    for started_later in (2, 4):
        assert responds("mailer", started_later, 30)
        assert not responds("shop", started_later, 0.5)
    command(f"heal {fault}")
    assert brokers.view().status["faults"] == []
    assert responds("shop", 4, 30)

    _, second, *_ = json.loads(command("cut client:shop --json"))["faults"]
    command(f"heal {second['fault']}")
    assert command("status").count("is cut from client:shop") == 3
    assert responds("shop", 2, 30)
    assert not responds("shop", 3, 0.5)
