"""A suggested command keeps the scope of the typed one, and a topic that cannot be found is named."""

import json
import shlex

import pytest

from brokerdemo.cli import kafka_admin
from brokerdemo.cli.suggestions import Scope
from brokerdemo.kafka.errors import ErrorCode
from tests.brokerdemo.kafka.client.kafka_with_groups import KafkaWithGroups

NAMED = (Scope(cluster="two"), " --cluster two")
REMOTE = (Scope(bootstrap="[::1]:9092", client_config="my file"), " --bootstrap '[::1]:9092' --client-config 'my file'")


@pytest.mark.parametrize(
    ("scope", "options", "text"),
    [
        (*NAMED, "brokerdemo down{}, then brokerdemo up{} as before"),
        (*NAMED, "brokerdemo reset --heal-only{}\nor: brokerdemo reset --yes{}"),
        (*NAMED, "brokerdemo timeline{}     to remove it: brokerdemo heal r1{}"),
        (*NAMED, "(see `brokerdemo events{}`) or brokerdemo cut client:shop{}."),
        (*NAMED, "brokerdemo config set 'group:a b' log.level=...{}"),
        (*NAMED, "brokerdemo down --all -y; brokerdemo status --cluster=one; brokerdemo doctor"),
        (*REMOTE, "brokerdemo reassign plan --brokers 1,2{} | brokerdemo reassign apply -{}"),
        (*REMOTE, "brokerdemo produce orders -K:{} < FILE"),
        (*REMOTE, "brokerdemo consume{} -- orders"),
        (*REMOTE, "brokerdemo produce orders -K : -p 1, -bhost:1 -F file"),
        (*REMOTE, "brokerdemo groups describe " + shlex.quote("it's -b") + "{}"),
    ],
)
def test_options_are_added_once_at_the_end_of_each_command(scope, options, text):
    expected = text.replace("{}", options)
    assert scope.complete(text.replace("{}", "")) == scope.complete(expected) == expected


def test_the_local_status_is_not_suggested_for_another_cluster():
    assert Scope(bootstrap="a:1").complete("brokerdemo status") == "brokerdemo topics list --bootstrap a:1"


async def test_a_forbidden_topic_is_not_called_missing(nursery, monkeypatch, autojump_clock):
    kafka = KafkaWithGroups(nursery, monkeypatch)
    kafka.topic_errors["orders"] = ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert "not authorized to describe the topic orders" in await kafka_admin.why_missing(kafka.admin, "orders")


@pytest.mark.brokers(n=3, session_timeout="8s", topics={"payments": (1, 3)}, settings={"message.max.bytes": "50000"})
def test_commands_with_bootstrap(brokers, cli):
    brokers.create_topic("orders", partitions=3, rf=1)
    remote = f"--bootstrap {brokers.bootstrap}"
    for line in (
        "topics describe ordres",
        "topics delete ordres -y",
        "topics alter ordres -p 9",
        "config get topic:ordres",
        "reassign plan --topic ordres",
        "reassign cancel ordres",
        "elect ordres/0",
        "groups reset-offsets billing --to end --topic ordres",
    ):
        error = json.loads(cli(f"{line} {remote} --json").out)["error"]
        assert (error["code"], error["why"]) == (3, "there is no topic ordres; did you mean orders?"), line
        assert error["do"] == f"brokerdemo topics list {remote}"

    plan = f"reassign plan --topic orders --topic typo --brokers 1 {remote}"
    warning, hint = cli(plan).err.splitlines()
    assert warning.startswith("warning: there is no topic typo")
    assert hint.endswith(f"brokerdemo {plan} | brokerdemo reassign apply - {remote}")

    for command in ("topics alter", "config set", "config get", "config unset"):
        for example in cli(f"{command} --help").out.partition("Examples:")[2].strip().splitlines():
            ran = cli(f"{example.partition('#')[0].replace('brokerdemo', '')} {remote}")
            assert ran.code == 0, ran.err
    assert cli(f"topics create t -c retention=1h {remote}").code == 0
