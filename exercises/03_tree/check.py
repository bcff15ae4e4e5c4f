"""Runs the student's commands in a ZooKeeper shell, kills the shell, and compares the znodes before and after."""

import re
import subprocess
import sys
from collections.abc import Collection
from functools import partial
from typing import Any

import trio

import coordination
from brokerdemo.exercise.judge import Trial
from brokerdemo.exercise.referee import running
from brokerdemo.exercise.texts import Failed, read

SHELL = "shell"
LAST = "/the-commands-are-done"
WITHIN_S = 30
STAYS = {"/zoo/lion": True, "/zoo/visitor": False, "/zoo/ticket-": True, "/zoo/place-": False}


async def check(trial: Trial) -> dict[str, Any]:
    typed = "".join(f"{line}\n" for line in read(trial.file).split("\n") if not line.lstrip().startswith("#"))
    async with running(trial, (), None) as programs, coordination.connect(programs.hosts) as zk:
        shell = [sys.executable, "-P", "-m", "coordination", "cli", "-c", programs.proxy.address_for(SHELL)]
        with trial.output.open("wb") as output:
            run = partial(trio.run_process, shell, stdin=subprocess.PIPE, stdout=output, stderr=output, check=False)
            async with trio.open_nursery() as nursery:
                process = await nursery.start(run)
                await process.stdin.send_all(f"{typed}\ncreate {LAST}\n".encode())
                with trio.move_on_after(WITHIN_S):
                    while not await zk.exists(LAST):
                        if process.poll() is not None:
                            raise Failed("left")
                        await trio.sleep(0.05)
                before = await below(zk, "/")
                process.kill()
        trial.history.steps[:] = [step for step in trial.history.steps if LAST not in step.text]
        trial.history.note(SHELL, "is killed")
        await programs.expire(SHELL, timeout_max_ms=60_000)
        after = await below(zk, "/")
    numbered = [each.path for call in trial.history.calls[SHELL] for each in call.operations if each.sequence]
    for znode, stays in STAYS.items():
        judge(znode, stays, before, after, numbered)
    return {"before": ", ".join(before), "after": ", ".join(after)}


def judge(znode: str, stays: bool, before: Collection[str], after: Collection[str], numbered: Collection[str]) -> None:
    is_sequential = znode.endswith("-")
    pattern = f"{znode}[^/]*" if is_sequential else znode
    paths = [path for path in before if re.fullmatch(pattern, path)]
    if not paths:
        raise Failed("missing", znode=znode, before=", ".join(before) or "nothing")
    for path in paths:
        if is_sequential and not (path in numbered and re.fullmatch(znode + r"\d{10}", path)):
            raise Failed("no_number", znode=path)
        if stays != (path in after):
            raise Failed("went" if stays else "stayed", znode=path)


async def below(zk: coordination.Client, path: str) -> list[str]:
    """Return the paths of all znodes below `path`, except the internal ones of the service and the check."""
    found = []
    for name in sorted(await zk.children(path)):
        child = f"{path.rstrip('/')}/{name}"
        if child not in ("/zookeeper", "/exactly_once", LAST):
            found += [child, *await below(zk, child)]
    return found
