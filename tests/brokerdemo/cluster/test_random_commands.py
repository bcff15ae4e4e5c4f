"""Sends random commands from concurrent clients, and checks that the supervisor knows exactly the running processes.

For a longer run:

    RANDOM_COMMANDS=5000 RANDOM_SEED=3 pytest tests/brokerdemo/cluster/test_random_commands.py --timeout 0 -s
"""

import os
import random
from collections import Counter
from typing import Any

import pytest
import trio

from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.common.errors import ClusterError, Code
from tests.brokerdemo.cluster.conftest import Cluster, Up, children_of

COMMANDS = int(os.environ.get("RANDOM_COMMANDS", "30"))
SEED = int(os.environ.get("RANDOM_SEED", "1"))
CLIENTS = 6
ROUND = 30
"""The number of commands between two checks."""

# The errors that concurrent commands on one broker may cause. Any other error fails the test.
EXPECTED_ERRORS = {Code.NOT_FOUND, Code.CONFLICT, Code.TIMED_OUT, Code.UNHEALTHY}


def random_command(rng: random.Random) -> tuple[str, dict[str, Any]]:
    target: Any = rng.choice([1, 2, 3, 1, 2, 3, "controller", "leader", "random", "all", "coordination"])
    match rng.choice(["kill", "kill", "pause", "resume", "restart", "restart", "restart"]):
        case "kill":
            name = rng.choice(["KILL", "KILL", "TERM", "INT", "STOP"])
            return "kill", {"targets": target, "signal": name, "wait": rng.random() < 0.3, "within_ms": 500}
        case "pause":
            return "pause", {"targets": target, "for_ms": rng.choice([None, 1, 50, 400])}
        case "resume":
            return "resume", {"targets": "all", "within_ms": 500}
        case _:
            return "restart", {"targets": target, "rolling": rng.random() < 0.3, "within_ms": 5_000}


async def run_commands(client: AsyncControlClient, rng: random.Random, answers: Counter[str]) -> None:
    left = ROUND

    async def one_client() -> None:
        nonlocal left
        while left > 0:
            left -= 1
            command, arguments = random_command(rng)
            # Some clients disconnect before the reply.
            with trio.move_on_after(rng.choice([0.01, 0.2, 60, 60, 60])):
                try:
                    await client.call(command, **arguments)
                except ClusterError as error:
                    if error.code not in EXPECTED_ERRORS:
                        raise
                    answers[f"{command}: exit code {error.code}"] += 1
                else:
                    answers[f"{command}: ok"] += 1

    async with trio.open_nursery() as nursery:
        for _ in range(CLIENTS):
            nursery.start_soon(one_client)


async def heal(client: AsyncControlClient) -> dict[str, Any]:
    """Resume and restart processes until every broker is live, and return that status."""
    found: dict[str, Any] = {}
    with trio.move_on_after(60):
        while True:
            since = (await client.call("events"))["last_seq"]
            await client.call("resume", targets="all")
            found = await client.call("status")
            if dead := [broker["id"] for broker in found["brokers"] if broker["pid"] is None]:
                try:
                    await client.call("restart", targets=dead)
                except ClusterError as error:
                    if error.code not in EXPECTED_ERRORS:
                        raise
                continue
            if found["coordination"]["pid"] and all(broker["state"] == "live" for broker in found["brokers"]):
                return found
            with trio.move_on_after(1):
                async with client.request("events", follow=True, since=since) as events:
                    await anext(events)
    pytest.fail(f"the cluster does not recover: {found}")


@pytest.mark.long
async def test_the_supervisor_knows_every_process(up: Up) -> None:
    cluster: Cluster = await trio.to_thread.run_sync(lambda: up(brokers=3, session_timeout_ms=1_500, seed=SEED))
    client = AsyncControlClient(cluster.place.socket_path)
    rng, answers = random.Random(SEED), Counter[str]()
    for _ in range(0, COMMANDS, ROUND):
        await run_commands(client, rng, answers)
        found = await heal(client)
        exist = children_of(found["supervisor"]["zygote_pid"])
        exist.pop(found["supervisor"]["pid"])
        known = {broker["pid"] for broker in found["brokers"]} | {found["coordination"]["pid"]}
        assert exist.keys() == known, f"{answers}\n{found}"
        assert "T" not in exist.values()
    print(dict(answers))
    assert "Traceback" not in cluster.place.supervisor_log.read_text()
    assert sum(n for answer, n in answers.items() if answer.endswith("ok")) > 0
    since = cluster.call("events")["last_seq"]
    assert cluster.call("kill", targets=2, wait=False)["faults"][0]["target"] == 2
    cluster.call("await", event={"event": "process_exited", "broker": 2}, since=since)
    assert len(children_of(found["supervisor"]["zygote_pid"])) == 4  # supervisor, coordination server, two brokers
