"""The commands that act as Kafka clients: record formats, invalid options and plans, and unreachable brokers."""

import json
import socket
from pathlib import Path

import pytest

from brokerdemo.cli.consume import Printed, kcat_json, parse_format
from brokerdemo.cli.reassign_plan import read_plan
from brokerdemo.common.errors import ClusterError
from brokerdemo.kafka.record_batch import Record
from tests.brokerdemo.cli.conftest import Cli


@pytest.mark.parametrize(
    ("form", "printed"),
    [
        ("%s\\n", b"paid\n"),
        ("%t/%p@%o %T", b"orders/3@42 1700000000000"),
        ("%k(%K) %s(%S)", b"(-1) paid(4)"),
        ("%R%%\\x41\\t", b"\0\0\0\x04%A\t"),
        ("%h", b"from=shell,empty=NULL"),
    ],
)
def test_formats_of_kcat(form: str, printed: bytes) -> None:
    record = Record(b"paid", None, 1_700_000_000_000, (("from", b"shell"), ("empty", None)), 42)
    assert parse_format(form)(Printed("orders", 3, 1, record)) == printed


def test_json_of_kcat() -> None:
    record = Record(None, b"4711", 1_700_000_000_000, (("from", b"shell"),), 42)
    assert json.loads(kcat_json(Printed("orders", 3, 1, record))) == {
        "topic": "orders",
        "partition": 3,
        "offset": 42,
        "ts": 1_700_000_000_000,
        "broker": 1,
        "headers": ["from", "shell"],
        "key": "4711",
        "payload": None,
    }


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("consume demo -f %q", "unknown token %q"),
        ("consume demo --from yesterday", "beginning, end, an offset"),
        ("consume demo -c x", "--count 'x' is not a whole number"),
        ("consume demo -b localhost", "'localhost' is not HOST:PORT"),
        ("consume demo -b localhost:90920", "'localhost:90920' is not HOST:PORT"),
        ("produce demo -p x", "--partition 'x' is not a whole number"),
        ("produce demo -H x", "'x' is not KEY=VALUE"),
        ("produce de:mo", "'de:mo' cannot be a topic's name"),
        ("consume de:mo", "'de:mo' cannot be a topic's name"),
    ],
)
def test_records_with_wrong_options(line: str, says: str, cli: Cli) -> None:
    ran = cli(line)
    assert ran.code == 2
    assert says in ran.err


@pytest.mark.parametrize(
    "line",
    [
        "consume demo",
        "produce demo",
        "elect",
        "groups list",
        "groups describe billing",
        "groups reset-offsets billing --to end",
        "reassign plan",
        "reassign apply {plan}",
        "reassign status",
        "reassign cancel",
        "topics list",
        "topics describe demo",
        "topics create orders",
        "topics delete orders -y",
        "topics alter orders -p 9",
        "topics alter orders -c retention.ms=1",
        "config get",
        "config set cluster log.level=debug",
        "config unset cluster log.level",
    ],
)
def test_an_unreachable_address_fails_immediately(line: str, cli: Cli, tmp_path: Path) -> None:
    (plan := tmp_path / "plan.json").write_text(plan_of({"topic": "demo", "partition": 0, "replicas": [1]}))
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))  # bound, but not listening
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        ran = cli(f"{line.format(plan=plan)} -b {address}")
    assert (ran.code, f"no Kafka broker answers at {address}" in ran.err) == (3, True), ran.err


def plan_of(*partitions: object) -> str:
    return json.dumps({"version": 1, "partitions": partitions})


FIRST = {"topic": "orders", "partition": 0, "replicas": [1, 2]}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_plan_is_read_as_editors_save_it(encoding: str) -> None:
    found = read_plan(plan_of({**FIRST, "log_dirs": ["any", "any"]}).encode(encoding))
    assert found == {("orders", 0): [1, 2]}


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("\norders 1,2", "stdin:2: not JSON"),
        pytest.param("[" * 100_000, "nested too deeply", id="deep"),
        (plan_of({**FIRST, "replicas": [1 << 31]}), "where something like"),
        ("[]", 'no list "partitions"'),
        ('{"topics": [{"topic": "orders"}], "version": 1}', 'no list "partitions"'),
        (plan_of(FIRST, {**FIRST, "replicas": [3]}), "orders/0 is listed twice"),
        (plan_of({"topic": "orders", "partition": 0}), "where something like"),
        (plan_of({**FIRST, "replicas": "12"}), "where something like"),
        (plan_of({**FIRST, "replicas": [1.5]}), "where something like"),
        (plan_of({**FIRST, "partition": None}), "where something like"),
        (plan_of("orders"), "where something like"),
    ],
)
def test_an_invalid_plan_is_rejected_with_the_reason(text: str, says: str) -> None:
    with pytest.raises(ClusterError) as refused:
        read_plan(text.encode())
    assert refused.value.code == 2
    assert says in refused.value.why
