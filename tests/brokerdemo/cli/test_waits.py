"""Compares each wait and silence that `timeline` prints with what stock producers have measured themselves."""

import re
import time
from contextlib import ExitStack
from itertools import pairwise

import pytest

from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.observe.statements import answers
from tests.brokerdemo.cli.lecture import no_cluster_is_left  # noqa: F401 (fixture)
from tests.brokerdemo.cli.witness_producers import PATTERNS, Writer

pytestmark = pytest.mark.processes

LATE_S = 0.5
"""How much later than the broker a producer may see an acknowledgement, on a busy machine."""
LONG = [
    "cut client:steady --for 3s",
    "cut leader:demo/0 clients --one-way --for 3s",
    "pause leader:demo/0 --for 3s",
    "cut leader:demo/0 all,coordination --for 4s",
    "restart all --down-for 2s",
    "restart 1,2 --rolling --new-port",
    "kill leader:demo/0",
]


def seconds_of(pattern, text):
    found = re.search(rf"{pattern} ([\d.]+) (ms|s)", text)
    return found and float(found[1]) / (1000 if found[2] == "ms" else 1)


@pytest.mark.parametrize(
    "command",
    ["slow leader:demo/0 clients 600ms --for 3s", *(pytest.param(case, marks=pytest.mark.long) for case in LONG)],
)
def test_each_printed_wait_is_what_its_producer_has_measured(command, cli, monkeypatch):
    monkeypatch.setattr(answers, "STATEMENTS_MAX", len(PATTERNS))
    assert cli("up -d -n 3 --base-port auto --wait 90s --load 0 --topic demo:1:3 --session-timeout 2500ms").code == 0
    with ExitStack() as stack:
        writers = [Writer(cli("status --json").json["bootstrap"], pattern) for pattern in PATTERNS]
        for writer in writers:
            stack.callback(writer.stop)
        for writer in writers:
            writer.wait_for_record_after(0)
        writers[PATTERNS.index("ending")].fault_began = time.monotonic()
        assert cli(command).code == 0
        if "--for" in command:
            ControlClient.find().call("await", event={"event": "fault_healed"}, since=0)
        over = time.monotonic()
        for writer in writers:
            if writer.pattern == "ending":
                writer.stop()
            elif writer.pattern != "idle":
                writer.wait_for_record_after(over + 1)
        text, t0 = cli("timeline", COLUMNS="200").out, cli("timeline --json").json["t_ns"] / 1e9
    for writer in writers:
        name, deliveries = writer.pattern, writer.deliveries
        waited_s = max(
            (delivery.acked - max(delivery.created, t0) for delivery in deliveries if delivery.acked > t0), default=0
        )
        printed_s = seconds_of(f"longest wait of {name}:", text) or 0
        assert waited_s - LATE_S <= printed_s <= waited_s + 0.02, (name, waited_s, text)
        acks = [*(delivery.acked for delivery in deliveries), time.monotonic()]
        silent_s = max(later - earlier for earlier, later in pairwise(acks))
        assert (seconds_of(f"write from {name} .*?for", text) or 0) <= silent_s + LATE_S, (name, text)
        assert name == "ending" or f"{name} has disconnected" not in text
    assert "wait of idle" not in text
    assert not re.search("ending.*so far", text)
