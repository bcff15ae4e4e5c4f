"""`brokerdemo groups describe` while members are reconciling towards their target assignment."""

import json
from types import SimpleNamespace
from typing import Any

import pytest

from brokerdemo.cli import app, groups, kafka_admin
from brokerdemo.kafka.client.admin import GroupDescription, Member

PARTITIONS = [("orders", number) for number in range(4)]
OLD = Member("id-1", "old", "/127.0.0.1", PARTITIONS, epoch=1, target=PARTITIONS[:2])
NEW = Member("id-2", "new", "/127.0.0.1", [], epoch=2, target=PARTITIONS[2:])


@pytest.fixture
def reconciling(monkeypatch: pytest.MonkeyPatch) -> None:
    group = GroupDescription("Reconciling", "uniform", [OLD, NEW], dict.fromkeys(PARTITIONS, 3), epoch=2)
    monkeypatch.setattr(kafka_admin, "ask", lambda *asked: groups._Described(group, dict.fromkeys(PARTITIONS, 5), None))


@pytest.mark.usefixtures("reconciling")
def test_the_table_shows_epochs_and_partitions_to_revoke(capsys: pytest.CaptureFixture[str]) -> None:
    assert app.run(["groups", "describe", "shop"]) == 0
    out, err = capsys.readouterr()
    assert "group shop: reconciling, epoch 2, 2 members, 1 without partitions; it waits for old /127.0.0.1\n" in err
    lines = out.splitlines()
    assert lines[-3:] == [
        "MEMBER          EPOCH  HAS TO GIVE UP     WAITS FOR",
        "old /127.0.0.1      1  orders/2 orders/3  -",
        "new /127.0.0.1      2  -                  orders/2 orders/3",
    ]


@pytest.mark.usefixtures("reconciling")
def test_json_shows_epochs_and_partitions_to_revoke(capsys: pytest.CaptureFixture[str]) -> None:
    assert app.run(["groups", "describe", "shop", "--json"]) == 0
    found: dict[str, Any] = json.loads(capsys.readouterr().out)
    moving = ["orders/2", "orders/3"]
    assert found["epoch"] == 2
    assert [(m["epoch"], m["gives_up"], m["waits_for"]) for m in found["members"]] == [(1, moving, []), (2, [], moving)]


def test_members_with_the_same_client_id_are_told_apart(monkeypatch, capsys) -> None:
    members = [Member(f"rdkafka-{n}{n}{n}abc", "rdkafka", "/127.0.0.1", [PARTITIONS[n]]) for n in (0, 1)]
    ends = dict.fromkeys(PARTITIONS[:2], 5)
    monkeypatch.setattr(
        kafka_admin, "ask", lambda *asked: groups._Described(GroupDescription("Stable", "range", members), ends, None)
    )
    assert app.run(["groups", "describe", "shop"]) == 0
    assert [line.split()[-1] for line in capsys.readouterr().out.splitlines()[1:]] == ["...000abc", "...111abc"]


def test_a_member_whose_heartbeat_is_overdue_is_marked(monkeypatch, capsys) -> None:
    members = [{"member_id": "id-1", "session": [9_000, 45_000]}, {"member_id": "id-2", "session": None}]
    supervisor = SimpleNamespace(call=lambda _request: {"groups": {"shop": {"members": members}}})
    monkeypatch.setattr(groups.opt, "client", lambda: supervisor)
    group = GroupDescription("Stable", "range", [OLD, NEW])
    described = groups._Described(group, dict.fromkeys(PARTITIONS, 5), groups._sample_of("shop"))
    groups._show("shop", described, as_json=False)
    out, err = capsys.readouterr()
    assert err.endswith(", 1 silent\n")
    assert out.splitlines()[1].endswith("old /127.0.0.1 (silent)")


def test_an_offset_beyond_the_end_is_a_negative_lag_with_a_warning(monkeypatch, capsys) -> None:
    group = GroupDescription("Empty", "", [], {("orders", 0): 100})
    monkeypatch.setattr(kafka_admin, "ask", lambda *asked: groups._Described(group, {("orders", 0): 40}, None))
    assert app.run(["groups", "describe", "shop"]) == 0
    out, err = capsys.readouterr()
    assert out.splitlines()[-1].split() == ["orders", "0", "100", "40", "-60", "-"]
    assert "beyond the end of orders/0" in err


@pytest.mark.parametrize(
    ("known", "whom"),
    [
        ({"awaits": ["id-1", "id-9"]}, "old /127.0.0.1, a new member"),
        ({"awaits": [], "is_storing": True}, "the followers of its coordinator, broker 3, to copy the assignment"),
    ],
)
def test_a_rebalance_says_whom_it_waits_for(known: dict[str, Any], whom: str) -> None:
    sample = {"coordinator": 3, "members": [], **known}
    described = groups._Described(GroupDescription("PreparingRebalance", "range", [OLD, NEW]), {}, sample)
    assert groups._summary("shop", described).endswith(f"; it waits for {whom}")
