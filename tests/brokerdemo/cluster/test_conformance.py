"""Every implementation of the protocols in `verbs` behaves alike, and replies with the declared types.

One real cluster is addressed in three ways: through its supervisor, as an external cluster, and with `--bootstrap`.
"""

import inspect
import json
import os
import sys
from functools import partial
from typing import get_protocol_members

import pytest
from pydantic import TypeAdapter

from brokerdemo.cli import kafka_admin
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.cluster.external.commands import ExternalOptions
from brokerdemo.cluster.external.handlers import ExternalRequests
from brokerdemo.cluster.external.supervisor import Needs, supervised
from brokerdemo.cluster.kafka_admin import KafkaAdmin
from brokerdemo.cluster.supervisor import LocalRequests
from brokerdemo.common.errors import ClusterError, Code
from tests.brokerdemo.cluster.conftest import cluster_in

SUPERVISORS = ["local", "external"]
ADMINS = [*SUPERVISORS, "bootstrap"]


@pytest.mark.parametrize(
    ("implementation", "protocol"),
    [(LocalRequests, verbs.LocalSupervisor), (ExternalRequests, verbs.AnySupervisor), (KafkaAdmin, verbs.Admin)],
)
def test_the_methods_have_the_parameters_and_defaults_of_their_protocol(implementation, protocol):
    def parameters(owner, name):
        return {each.name: each.default for each in inspect.signature(getattr(owner, name)).parameters.values()}

    for name in get_protocol_members(protocol):
        assert getattr(implementation, name) is not getattr(protocol, name), name
        assert parameters(implementation, name) == parameters(protocol, name), name


def test_each_method_is_a_request():
    assert verbs.VERBS.keys() == {name.removesuffix("_") for name in get_protocol_members(verbs.LocalSupervisor)}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, starts_processes):
    with cluster_in(tmp_path_factory.mktemp("home"), name="conformance", session_timeout_ms=8000) as cluster:
        yield cluster


@pytest.fixture
def send(request, cluster):
    """Yield a function that sends a request to one implementation, and checks the type of its reply."""
    bootstrap = ",".join(f"{broker['host']}:{broker['port']}" for broker in cluster.result["brokers"])
    if request.param == "local":
        yield partial(with_checked_reply, cluster.call)
    elif request.param == "bootstrap":
        yield partial(with_checked_reply, partial(kafka_admin.answer, bootstrap=bootstrap, client_config=""))
    else:
        command = f"{sys.executable} -m brokerdemo --cluster conformance"
        kill, restart = f"{command} kill {{broker}} --no-wait", f"{command} restart {{broker}}"
        options = ExternalOptions(bootstrap=bootstrap, kill=kill, restart=restart)
        with supervised(options, Needs(), f"drill-{os.getpid()}", seed=0) as place:
            yield partial(with_checked_reply, ControlClient(place.socket_path).call)


def with_checked_reply(send, call):
    reply = send(call)
    TypeAdapter(call.declaration.__annotations__["return"]).validate_json(json.dumps(reply), strict=True)
    return reply


def code_of(send, call):
    with pytest.raises(ClusterError) as caught:
        send(call)
    return caught.value.code


@pytest.mark.parametrize("send", ADMINS, indirect=True)
def test_the_life_of_a_topic_and_its_settings(send):
    name, scope = "orders", "topic:orders"
    created = send(verbs.topics_create(name=name, configs={"retention": "1h"}))
    assert created["name"] == name
    assert [(len(row["replicas"]), row["leader"] > 0) for row in created["partitions"]] == [(3, True)] * 6
    assert code_of(send, verbs.topics_create(name=name)) == Code.CONFLICT
    assert name in [topic["name"] for topic in send(verbs.topics_list())["topics"]]
    assert send(verbs.topics_describe(name=name))["config"] == {"retention.ms": "3600000"}

    assert send(verbs.config_set(scope=scope, settings={"segment": "2h"}))["settings"] == {"segment.ms": "7200000"}
    send(verbs.config_set(scope=scope, settings={"retention.ms": None}))
    assert send(verbs.config_get(scope=scope))["config"] == {"segment.ms": "7200000"}
    assert [row["value"] for row in send(verbs.config_get(scope=scope, key="segment.ms"))["settings"]] == ["7200000"]

    assert send(verbs.topics_delete(name=name))["name"] == name
    assert code_of(send, verbs.topics_describe(name="missing")) == Code.NOT_FOUND


@pytest.mark.parametrize("send", ADMINS, indirect=True)
def test_a_setting_that_is_not_set_has_its_default_and_a_bad_scope_is_refused(send):
    (row,) = send(verbs.config_get(key="message.max.bytes"))["settings"]
    assert int(row["value"]) > 1_000_000
    for scope in ("topics:orders", "topic:", "topic:a/b", "broker:one", "broker:2147483648", "cluster:1"):
        assert code_of(send, verbs.config_get(scope=scope)) == Code.USAGE, scope
        assert code_of(send, verbs.config_set(scope=scope, settings={"retention.ms": "1"})) == Code.USAGE, scope


@pytest.mark.parametrize("send", SUPERVISORS, indirect=True)
def test_kill_waits_for_the_recovery_and_restart_for_the_isr(send):
    assert send(verbs.ping())["aborted"] is None
    send(verbs.topics_create(name="events"))
    since = send(verbs.events())["last_seq"]
    (fault,) = send(verbs.kill(targets="leader:events/0", signal="sigkill"))["faults"]
    assert fault["recovered"]
    assert send(verbs.await_(event={"event": "fault_injected"}, since=since))["event"]["fault"] == fault["fault"]
    assert send(verbs.timeline())["fault"] == fault["fault"]
    (restarted,) = send(verbs.restart(targets=fault["target"]))["restarted"]
    assert restarted["in_sync_ms"] > 0
    assert send(verbs.heal()) == {"healed": []}
    assert code_of(send, verbs.pause(targets=1, for_ms=3_600_001)) == Code.USAGE
    send(verbs.topics_delete(name="events"))
