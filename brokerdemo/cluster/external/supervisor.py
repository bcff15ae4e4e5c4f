"""Starts the supervisor of an external Kafka cluster, and has it restore the cluster when the run ends.

If the supervisor is killed, or nobody waits for it any longer, its journal says what is left.
"""

import os
import random
import secrets
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, cast

import trio

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket import client, verbs
from brokerdemo.cluster.control_socket.client import AsyncControlClient, ControlClient
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.external import journal, machine_lock, notices
from brokerdemo.cluster.external.commands import ExternalOptions
from brokerdemo.cluster.external.drill_report import DrillReport
from brokerdemo.cluster.external.external_cluster import ExternalCluster
from brokerdemo.cluster.external.journal import Evidence, JournalFile, NotRestored, Record
from brokerdemo.cluster.state_dir import StateDir
from brokerdemo.common.errors import ClusterError, is_interruption
from brokerdemo.kafka.errors import KafkaError

ASK_IF_ABORTED_S = 0.25
READ_WITHIN_S = 20.0
READ_IN_A_HURRY_S = 1.5
"""How long the cluster is read after a second interruption. GitHub Actions sends SIGKILL 2.5 s after that one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Needs:
    """The requirements that a scenario or a test suite places on an external cluster."""

    brokers: int = 1
    away: int = 1
    """The number of brokers that are killed or paused at the same time."""
    controller: bool = False
    """Whether the controller is the target of a fault, so that it must be one of the brokers."""
    owns_new_topics: bool = False
    """Whether every topic that appears during the run belongs to it, as on a dedicated cluster."""
    locks_per_test: bool = False
    """Whether the owner takes the lock for each test, so that other runs may use the cluster in between."""


class DrillInterrupted(KeyboardInterrupt):
    """A run on an external cluster was interrupted. The message says in which state it has left the cluster."""


class InterruptedUnrestored(DrillInterrupted):
    """A run was interrupted, and its external cluster is not restored. The message says what remains."""


def new_journal(name: str, result: Path | None = None) -> JournalFile:
    """Return the place for the journal of the supervisor `name`."""
    path = journal.directory() / f"{name}-{secrets.token_hex(4)}.json"
    return JournalFile(path=path, supervisor_lock=state_dir.layout(name).lock, result=result)


@contextmanager
def supervised(
    options: ExternalOptions,
    needs: Needs,
    name: str,
    seed: int | None,
    on_report: Callable[[DrillReport], object] = lambda report: None,
    journal_file: JournalFile | None = None,
) -> Iterator[StateDir]:
    """Run a supervisor for an external cluster during a `with` block. Call `on_report` however the block ends.

    Entry waits for any other drill on the cluster, and raises ClusterError if the cluster is unfit for faults. Exit
    raises `NotRestored` if the cleanup fails. That error replaces any exception of the block. Ctrl-C is raised as
    `DrillInterrupted`.
    """
    place, file = state_dir.layout(name), journal_file or new_journal(name)
    request = {"options": asdict(options), "needs": asdict(needs), "seed": seed, "journal": asdict(file)}
    with state_dir.own(place), machine_lock.as_owner():
        process = _start(place, request)
        error: BaseException | None = None
        try:
            yield place
        except BaseException as raised:
            error = raised
        _finish(options, place, process, file, on_report, is_interrupted=is_interruption(error))
        if error is not None:
            raise error


async def why_aborted(control: AsyncControlClient) -> ClusterError | None:
    """Return why the supervisor has brought its brokers back early, if it has. Raise ClusterError if it has ended."""
    aborted = (await control.call(verbs.ping()))["aborted"]
    return None if aborted is None else ClusterError.from_json(aborted)


@asynccontextmanager
async def until_aborted(control: AsyncControlClient) -> AsyncIterator[None]:
    """Cancel a block and raise ClusterError if the supervisor aborts the run. The block's result then means nothing."""

    async def watch(block: trio.CancelScope) -> None:
        with suppress(ClusterError):
            while await why_aborted(control) is None:  # noqa: ASYNC110 - the supervisor is another process
                await trio.sleep(ASK_IF_ABORTED_S)
        block.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch, nursery.cancel_scope)
        yield
        nursery.cancel_scope.cancel()
    if error := await why_aborted(control):
        raise error


def _start(place: StateDir, request: dict[str, Any]) -> subprocess.Popen[bytes]:
    """Start a supervisor, and wait until it holds the lock and has found the cluster fit."""
    process = subprocess.Popen(
        [sys.executable, "-P", "-m", "brokerdemo.cluster.external.supervisor_process", place.name],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,
    )
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        with process.stdin as to, process.stdout as answers:
            to.write(client.encode({**request, "pid": os.getpid()}))
            to.close()
            answer = client.decode(answers.readline() or b'{"error": {"what": "the supervisor has died"}}')
    except KeyboardInterrupt:
        process.kill()
        _reap(place, process)
        raise DrillInterrupted("this run has not begun, and has changed nothing") from None
    if "error" in answer:
        _reap(place, process)
        raise ClusterError.from_json(answer["error"])
    return process


def _reap(place: StateDir, process: subprocess.Popen[bytes]) -> None:
    process.wait()
    shutil.rmtree(place.state_dir, ignore_errors=True)


def _finish(
    options: ExternalOptions,
    place: StateDir,
    process: subprocess.Popen[bytes],
    file: JournalFile,
    on_report: Callable[[DrillReport], object],
    *,
    is_interrupted: bool,
) -> None:
    """Have the cluster restored, report on the run, and raise as `supervised` says."""
    record: Record | None
    try:
        if is_interrupted:
            notices.say(notices.INTERRUPTED)
        try:
            record = cast("Record", ControlClient(place.socket_path).call(verbs.down())["journal"])
        except ClusterError as error:
            process.kill()
            record = _read_back(options, file, f"the supervisor has ended: {error.what}", READ_WITHIN_S)
        _reap(place, process)
    except KeyboardInterrupt:
        is_interrupted = True
        why = "that continues in the background" if process.poll() is None else "the supervisor has ended"
        record = _read_back(options, file, f"the cluster is not restored yet; {why}", READ_IN_A_HURRY_S)
    if record is None:
        unknown = NotRestored([f"its state is unknown, because the cleanup has not ended, and {file.path} is missing"])
        raise InterruptedUnrestored(str(unknown)) if is_interrupted else unknown
    on_report(record["drill"])
    if journal.is_settled(record):
        file.remove()
    if is_interrupted:
        raise (InterruptedUnrestored if record["problems"] else DrillInterrupted)(journal.conclusion(record))
    if record["problems"]:
        raise NotRestored(record["problems"])


def _read_back(options: ExternalOptions, file: JournalFile, why: str, within_s: float) -> Record | None:
    """Return a journal. If its cleanup has not ended, complete it with `why` and a fresh reading of the cluster."""
    if (record := file.read()) is None or record["problems"] is not None:
        return record
    evidence = None
    try:
        evidence = trio.run(_read_evidence, options, record, within_s)
    except* ClusterError, KafkaError, KeyboardInterrupt:
        pass  # every entry is then reported
    if evidence is not None:
        record["drill"]["after"] = journal.final_state(record, evidence.reading, [])
    doubts = [] if record["drill"]["after"] is None else record["drill"]["after"]["may_still_stop"]
    record["problems"] = [why, *doubts, *(leftover.lines() for leftover in journal.leftovers(record, evidence))]
    return record


async def _read_evidence(options: ExternalOptions, record: Record, within_s: float) -> Evidence | None:
    evidence = None
    async with trio.open_nursery() as nursery:
        nursery.cancel_scope.relative_deadline = within_s
        evidence = await ExternalCluster(options, random.Random(0), EventLog(), nursery).read_evidence(record)
        nursery.cancel_scope.cancel()
    return evidence
