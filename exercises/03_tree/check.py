"""A shell types the student's commands and is killed. The tree before and after tells what they were."""

import re
import subprocess
import sys
from collections.abc import Collection
from functools import partial
from typing import Any

import trio

import coordination
from brokerdemo.exercise.judge import Trial
from brokerdemo.exercise.texts import Failed
from coordination.testing.server import serve

LAST = "/the-commands-are-done"
WITHIN_S = 10
STAYS = {"lion": True, "visitor": False, "ticket-": True, "place-": False}


async def check(trial: Trial) -> dict[str, Any]:
    typed = "".join(f"{line}\n" for line in trial.file.read_text().splitlines() if not line.startswith("#"))
    with serve() as server, trial.output.open("wb") as output:
        shell = [sys.executable, "-P", "-m", "coordination", "cli", "-c", server.connect, "--session-timeout", "1s"]
        run = partial(trio.run_process, shell, stdin=subprocess.PIPE, stdout=output, stderr=output, check=False)
        async with trio.open_nursery() as nursery, coordination.connect(server.connect) as zk:
            process = await nursery.start(run)
            await process.stdin.send_all(f"{typed}\ncreate -e {LAST}\n".encode())
            with trio.move_on_after(WITHIN_S):
                while not await zk.exists(LAST):
                    if process.poll() is not None:
                        raise Failed("left")
                    await trio.sleep(0.05)
            before = await below(zk, "/")
            process.kill()
            await zk.wait_until_deleted(LAST)
            after = await below(zk, "/")
    for name, stays in STAYS.items():
        judge(name, stays, before, after)
    return {"before": ", ".join(before), "after": ", ".join(after)}


def judge(name: str, stays: bool, before: Collection[str], after: Collection[str]) -> None:
    znode = f"/zoo/{name}"
    found = [path for path in before if path.startswith(znode)]
    if not found:
        raise Failed("missing", znode=znode, before=", ".join(before) or "nothing")
    if name.endswith("-") and not re.fullmatch(r"\d{10}", found[0].removeprefix(znode)):
        raise Failed("no_number", znode=found[0])
    if stays != (found[0] in after):
        raise Failed("went" if stays else "stayed", znode=found[0])


async def below(zk: coordination.Client, path: str) -> list[str]:
    """The paths of all znodes below this one but the service's own."""
    found = []
    for name in sorted(await zk.children(path)):
        child = f"{path.rstrip('/')}/{name}"
        if child not in ("/zookeeper", "/exactly_once", LAST):
            found += [child, *await below(zk, child)]
    return found
