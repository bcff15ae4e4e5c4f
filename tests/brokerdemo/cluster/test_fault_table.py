"""Tests for distributing the fault table to processes, which are simulated by threads."""

import threading
from typing import Any

import pytest
import trio

from brokerdemo.cluster.processes.fault_table import FaultTable, follow, network_rows
from coordination.faults.sockets import FOREVER, source
from tests.steady_clock import steady_clock  # noqa: F401 (fixture)

PORTS = {1: [9001], 2: [9002], "coordination": [2181]}


class Process:
    """A fake process that records the disk faults it receives from the fault table."""

    def __init__(self) -> None:
        self.applied: list[Any] = []
        self.goes_on = threading.Event()
        self.goes_on.set()
        self.paused = False

    @classmethod
    async def started(cls, table: FaultTable, name: int | str) -> Process:
        process, theirs = cls(), table.open(name)
        await trio.to_thread.run_sync(follow, theirs.detach(), {"disk": process._apply})
        table.forked(name, lambda: not process.paused)
        return process

    def _apply(self, faults: Any) -> None:
        self.goes_on.wait()
        self.applied.append(faults)


async def test_a_fault_is_in_force_when_announce_returns(nursery: Any) -> None:
    table = FaultTable(nursery)
    one, two = await Process.started(table, 1), await Process.started(table, "coordination")
    assert await table.announce("disk", {1: "full"}) == []
    assert (one.applied, two.applied) == (["full"], [])
    assert await table.announce("network", {1: "cut"}) == []  # a part that these processes do not handle
    late = await Process.started(table, 3)
    assert await table.announce("disk", {3: "slow"}) == []
    assert (one.applied, two.applied, late.applied) == (["full", None], [], ["slow"])
    again = await Process.started(table, 3)  # a restarted process gets the fault before it runs
    assert again.applied == ["slow"]


async def test_a_paused_process_resumes_with_the_latest_table(nursery: Any) -> None:
    table = FaultTable(nursery)
    process = await Process.started(table, 1)
    process.goes_on.clear()
    process.paused = True
    for fault in ("slow", "full", "failing"):
        assert await table.announce("disk", {1: fault}) == []
    process.paused = False
    process.goes_on.set()
    assert await table.announce("disk", {1: "slow"}) == []
    assert process.applied[0] == "slow"
    assert process.applied[-1] == "slow"
    assert len(process.applied) <= 3  # the tables in between were replaced before they were sent


async def test_a_table_larger_than_the_socket_buffer_arrives_intact(nursery: Any) -> None:
    """The socket buffer is only 8 KiB on macOS, and this table exceeds it on every system."""
    table = FaultTable(nursery)
    process = await Process.started(table, 1)
    links = "x" * 5_000_000
    assert await table.announce("disk", {1: links}) == []
    assert process.applied == [links]


# --- computing each process's link faults


def fault(target: int | str, peers: list[int | str], direction: str = "both", **delay: int) -> dict[str, Any]:
    return {"target": target, "peers": peers, "direction": direction, **delay}


def link(process: int | str, send_s: float, receive_s: float, jitter_s: float = 0.0) -> dict[str, Any]:
    peers = [""] if process == "clients" else [source(process), *PORTS[process]]
    return {"peers": peers, "send_s": send_s, "receive_s": receive_s, "jitter_s": jitter_s}


@pytest.mark.parametrize(
    ("faults", "expected"),
    [
        ([fault(1, [2])], {1: [link(2, FOREVER, FOREVER)], 2: [link(1, FOREVER, FOREVER)]}),
        ([fault(1, [2], "out")], {1: [link(2, FOREVER, 0)], 2: [link(1, 0, FOREVER)]}),
        (
            [fault(1, ["coordination"], "in", delay_ms=50, jitter_ms=10)],
            {1: [link("coordination", 0, 0.05)], "coordination": [link(1, 0.05, 0, 0.01)]},
        ),
        # The broker delays its responses by both directions; the prober stops sending on a cut link.
        ([fault(1, ["clients"], delay_ms=50)], {1: [link("clients", 0.1, 0.05)]}),
        ([fault(1, ["clients"], "in")], {1: [link("clients", 0, FOREVER)], "prober": [link(1, FOREVER, 0)]}),
        # Of two faults on one link, the worse one applies.
        (
            [fault(1, [2], delay_ms=50), fault(2, [1], "out")],
            {1: [link(2, 0.05, FOREVER)], 2: [link(1, FOREVER, 0.05)]},
        ),
        ([], {}),
    ],
)
def test_each_process_knows_its_own_links(faults: list[dict[str, Any]], expected: dict[int | str, Any]) -> None:
    assert network_rows(faults, PORTS) == expected
