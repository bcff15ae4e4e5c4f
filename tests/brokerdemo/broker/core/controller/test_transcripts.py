"""Failovers and reassignments as transcripts: what the controller reports and writes after each change to a cluster.

In `transcripts/`, a line that begins with `>` holds commands, and the lines after it are the complete output. After
changing the controller, regenerate them by running this file with `TRANSCRIPTS=write`, and review the diff.
"""

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from brokerdemo.broker.core.controller.model import Check, Delete, Fact, Operation, Plan
from brokerdemo.broker.znodes import ReplicaAssignment, Topic

from .model_tree import ModelTree, run_until_idle

FILES = sorted((Path(__file__).parent / "transcripts").glob("*.txt"))


class Cluster:
    def __init__(self) -> None:
        self.tree = ModelTree()
        self.now_ms = 0
        self.controller, self.version = self.tree.elect(1)

    def answer(self, line: str) -> Iterator[str]:
        for command in line.split(", "):
            self._change(command)
        for plan in run_until_idle(self.tree, self.controller, self.version, self.now_ms):
            yield from told(plan)

    def _change(self, command: str) -> None:
        match command.split():
            case ["start", *brokers]:
                for broker in brokers:
                    self.tree.start(int(broker))
            case ["stop", broker]:
                self.tree.stop(int(broker))
            case ["topic", name, *partitions]:
                replicas = [ReplicaAssignment(tuple(map(int, each.split(",")))) for each in partitions]
                self.tree.create_topic(name, Topic("id", dict(enumerate(replicas))))
            case ["wait", seconds, "s"]:
                self.now_ms += int(seconds) * 1000
            case ["elect", broker]:
                self.controller, self.version = self.tree.elect(int(broker))
            case [broker, "lags"]:
                self.tree.lagging.add(int(broker))
            case [broker, "catches", "up"]:
                self.tree.lagging.remove(int(broker))
            case _:
                raise ValueError(f"unknown command: {command}")


def told(plan: Plan) -> Iterator[str]:
    for fact in plan.facts:
        yield f"    {event(fact)}"
    for multi in plan.multis:
        yield "    multi"
        yield from (f"      {operation(each)}" for each in multi.operations)
        yield from (f"    {event(fact)}" for fact in multi.facts)


def event(fact: Fact) -> str:
    fields = dict(fact)
    return f"event {fields.pop('event')} {json.dumps(fields)}"


def operation(what: Operation) -> str:
    verb = type(what).__name__.lower()
    if isinstance(what, Check | Delete):
        return f"{verb} {what.path} version {what.version}"
    return f"{verb} {what.path} {what.value.decode()}".rstrip()


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
def test_transcript(file: Path) -> None:
    cluster, lines = Cluster(), []
    for line in file.read_text().splitlines():
        if line.startswith(("#", ">")) or not line:
            lines.append(line)
        if line.startswith(">"):
            lines += cluster.answer(line[1:])
    text = "\n".join(lines) + "\n"
    if os.environ.get("TRANSCRIPTS") == "write":
        file.write_text(text)
    assert text == file.read_text()
