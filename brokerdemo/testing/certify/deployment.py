"""The user's program on a cluster, with its feed, its topics and its requests."""

import re
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import cache, partial
from pathlib import Path

import trio

from brokerdemo.cluster.external.requirements import REQUEST_LOGS
from brokerdemo.common.durations import NS_PER_S, format_ms
from brokerdemo.common.plurals import listed
from brokerdemo.kafka.client import real_time as time
from brokerdemo.kafka.client.admin import AdminClient, connected
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.testing.certify.faults import WITHIN
from brokerdemo.testing.certify.feeder import Feeder
from brokerdemo.testing.certify.logins import Logins
from brokerdemo.testing.certify.options import CertifyOptions
from brokerdemo.testing.certify.outcome import Outcome
from brokerdemo.testing.certify.progress import Progress
from brokerdemo.testing.certify.traffic import Traffic
from brokerdemo.testing.harness.clients import request_log_reader
from brokerdemo.testing.harness.control.cluster import Cluster
from brokerdemo.testing.harness.programs.feed import FIRST_NUMBER
from brokerdemo.testing.harness.programs.program import STOP_WITHIN_S, STOPPED, Program, client_access
from brokerdemo.testing.harness.programs.rejections import RejectionWatch
from brokerdemo.testing.harness.programs.run_variables import RunVariables
from brokerdemo.testing.harness.programs.service_runner import ServiceRunner, Workspace
from brokerdemo.testing.harness.programs.service_spec import DELIVERED
from brokerdemo.testing.judge.custody import relay_topics
from brokerdemo.testing.judge.matching import TopicRecord

WITHIN_S = 60.0
LATE_OUTPUT_S = 15.0
"""How long to wait for a missing record if others are missing already."""
QUIET_S = 2.0
"""A service that has made no progress for this long has nothing in hand that it could finish by itself."""
SETTLE_S_MAX = 600.0
"""Ends the wait for a service that never commits and never falls quiet, as one that writes heartbeats."""
COUNTING_POLL_S = 0.2


class Deployment:
    """A program that can be started on a cluster, and the means to feed and to observe it."""

    def __init__(
        self,
        cluster: Cluster,
        options: CertifyOptions,
        directory: Path,
        variables: RunVariables,
        admin: AdminClient,
        progress: Progress,
        workspace: Workspace | None,
        logins: Logins,
    ) -> None:
        self.cluster = cluster
        self.options = options
        self.directory = directory
        self.variables = variables
        self.admin = admin
        self.progress = progress
        self.logins = logins
        self.has_request_logs = not options.cluster.lacks(REQUEST_LOGS)
        self.within_s = WITHIN_S if options.within_ms is None else options.within_ms / 1000
        self.late_output_s = LATE_OUTPUT_S if options.within_ms is None else self.within_s
        self.stop_within_s = options.stop_within_ms / 1000
        self.bootstrap = parse_bootstrap(cluster.bootstrap)
        self.feeder = feeder = Feeder(options, self.within_s)
        self.traffic = Traffic(options, self.bootstrap, options.cluster.login, admin)
        self.identifiers = options.service.identifiers(lambda: feeder.numbers)
        self.index_of = cache(self._index_of)
        """Returns the index of an input in the feed, or None if that is unknown."""
        by_requests = options.service.for_judge(() if options.is_counted else options.expect)
        self.logs = request_log_reader.RequestLogs(
            cluster, by_requests, start_ns=time.monotonic_ns(), copy=directory / "requests.ndjson"
        )
        self.history = self.logs.history
        self.runner = ServiceRunner(
            options.command, directory, self._access, service=options.service, variables=variables, workspace=workspace
        )
        self.program = self.runner.instance()
        self._rejections = RejectionWatch(cluster, must_write=bool(options.service.writes))
        self.started_ns = 0
        """When the program was last started."""
        self.exited_ns: int | None = None
        """When the program exited during the current fault of a broker, if it has."""
        self.reported_bytes = 0
        """How much the program had printed at the end of the previous fault."""
        self.is_in_last_fault = False
        self.is_short = False
        """True if the program exited during the warm-up. Faults are then injected as soon as it starts to work."""

    # --- processes

    def _access(self, *, is_under_test: bool = False) -> tuple[str, dict[str, str]]:
        return client_access(self.cluster, is_under_test=is_under_test)

    async def start(self) -> None:
        self.started_ns = time.monotonic_ns()
        self.history.started(self.started_ns)
        self.logins.note_start()
        await self.program.start()

    async def stop_cleanly(self, program: Program, outcome: Outcome, who: str) -> None:
        """Send SIGTERM to a program, and record a failure if it does not exit cleanly in time."""
        if not await program.stop(self.stop_within_s):
            within = format_ms(self.options.stop_within_ms)
            outcome.conduct.ended = f"{who} had not ended {within} after SIGTERM, so certify killed it (--stop-within)"
        elif program.exit_code not in STOPPED:
            outcome.conduct.ended = f"{who} ended with exit code {program.exit_code} after SIGTERM"
        else:
            return
        outcome.conduct.last_output = program.excerpt()

    async def stop_for_restart(self) -> None:
        """Stop the program without a verdict."""
        await self.program.stop(self.stop_within_s)
        self.logs.read()
        self.history.killed(time.monotonic_ns())

    async def empty_groups(self) -> None:
        """Remove the members that the program has left in its groups, to save the wait for their session timeouts."""
        await self.runner.evict(self.admin, self.history)  # none on an external cluster, whose groups are not ours

    def note_exit(self, outcome: Outcome, when: str = "") -> None:
        """Store the program's exit code and output in `outcome`, and record an unexpected exit as a failure."""
        code = outcome.conduct.exit_code = self.program.exit_code
        if code:
            outcome.conduct.ended = f"it crashed{when}: it ended with exit code {code}"
        elif code == 0 and not self.may_end:
            outcome.conduct.ended = (
                f"it ended with exit code 0{when}, but a service must keep running (for a script: --script)"
            )
        if outcome.conduct.ended:
            outcome.conduct.last_output = self.program.excerpt()

    def note_last_output(self, outcome: Outcome) -> None:
        """Store what the program has printed during the current fault, unless its exit has explained more."""
        outcome.conduct.last_output = outcome.conduct.last_output or self.program.excerpt(since=self.reported_bytes)

    @property
    def may_end(self) -> bool:
        """True if exit code 0 means that the program has done its work: it has neither a group nor unread input."""
        if self.options.is_counted:
            return False
        if self.is_short or self.options.is_script:
            return True
        reads = self.history.reads
        is_group_member = any(group.members for group in reads.groups.values())
        reads_endless_feed = self.options.feed_per_s > 0 and bool(reads.topics)
        return not is_group_member and not reads_endless_feed

    @property
    def relay_topics(self) -> set[str]:
        """The topics from which the service can finish an input after a crash, although it has committed that input."""
        service = self.options.service
        return relay_topics(self.history) - {*service.output_topics, *(service.reads if service.deliver else ())}

    @property
    def may_write_after_commit(self) -> bool:
        """True if an output that follows the commit of its input would not fail the service, and is worth the wait."""
        is_accepted = "at-risk" in self.options.service.accepted
        return is_accepted or not self.has_request_logs or bool(self.relay_topics)

    # --- the input

    async def feed(self) -> None:
        """Deliver the input until cancelled."""
        if self.options.service.deliver:
            await self.feeder.offer_each(self.runner.feed(), self._note_accepted)
        else:
            await self.feeder.write_to(self.bootstrap, self.options.cluster.login)

    def _index_of(self, record: TopicRecord) -> int | None:
        if (index := self.feeder.index_of(record)) is not None:
            return index
        readable = self.identifiers.readable(record)
        # The user's feed has written this record, so look for its `{n}`, which has six digits.
        numbers = map(int, re.findall(rb"\d{6}", b"%b %b" % (readable.key or b"", readable.value or b"")))
        return next((number - FIRST_NUMBER for number in numbers if number in self.feeder.numbers), None)

    def read_requests(self) -> None:
        """Bring the history up to date. A record that the service has put back into its input topic is no input."""
        self.logs.read()
        topic = self.options.counted_topic
        if not self.options.service.deliver and topic in relay_topics(self.history):
            self.traffic.forget(batch for batch in self.history.writes.batches if batch.partition.topic == topic)

    def _note_accepted(self, index: int, began_ns: int) -> None:
        if not self.options.counted_topic:  # a topic's records count when they can be read
            record = TopicRecord(DELIVERED, -1, index, *self.options.service.feed.record(index))
            self.traffic.inputs_ns[record], self.traffic.accepted_ns[record] = began_ns, time.monotonic_ns()

    # --- waiting

    @property
    def takeover_s(self) -> float:
        """How long the brokers may make a new instance wait for the session of the previous one."""
        return self.history.takeover_ns / NS_PER_S if self.has_request_logs else WITHIN_S

    @property
    def start_within_s(self) -> float:
        """How long the program may take to get to work. A short `--within` does not limit that."""
        may_take_over = self.has_request_logs or self.traffic.outputs_ns  # without logs, only outputs show an instance
        return max(self.within_s, WITHIN_S) + (self.takeover_s if may_take_over else 0)

    async def until(self, holds: Callable[[], object], within_s: float) -> bool:
        """Read the request logs until a condition holds. Return False on a timeout or if the program exits first.

        Raises ClusterError if the brokers have rejected the program.
        """
        with trio.move_on_after(within_s):
            while self.program.runs():
                await trio.sleep(COUNTING_POLL_S if self.options.is_counted else request_log_reader.POLL_S)
                self.read_requests()
                # The user's functions may be slow, and must not hold up the feed.
                if self.options.service.decode or self.options.service.id_of:
                    records = [*self.traffic.inputs_ns, *self.traffic.outputs_ns]
                    await trio.to_thread.run_sync(self.identifiers.prepare, records)
                if holds():
                    return True
                await self._raise_if_rejected()
        self.logs.read()
        await self._raise_if_rejected()
        return False

    async def _raise_if_rejected(self) -> None:
        if self.has_request_logs:
            await self._rejections.check(self.history.requests, self.program.excerpt, has_ended=not self.program.runs())

    async def drain_relays(self, is_complete: Callable[[], bool] = lambda: False) -> None:
        """Wait until the service has committed what it has put into its own topics, or has stopped making progress."""
        reads = self.history.reads

        def is_drained() -> bool:
            return not self.history.uncommitted_in(self.relay_topics) or is_complete()

        def has_advanced(since_ns: int) -> bool:
            return is_drained() or reads.committed_ns > since_ns

        with trio.move_on_after(SETTLE_S_MAX):
            while not is_drained():
                self.progress.activity = f"waiting for the service to finish {listed(sorted(self.relay_topics))}"
                if not await self.until(partial(has_advanced, reads.committed_ns), self.within_s):
                    return

    async def settle(self, quiet_s: float = QUIET_S, is_complete: Callable[[], bool] = lambda: False) -> None:
        """Wait until the service has committed all input and then written nothing for `quiet_s`, or `is_complete`.

        A service that leaves some input uncommitted is done when it has stopped making progress.
        """
        traffic = self.traffic
        self.progress.activity = "waiting for the service to commit its input"

        async def advances(within_s: float) -> bool:
            before = len(traffic.outputs_ns), traffic.committed
            has_advanced = await self.until(lambda: (len(traffic.outputs_ns), traffic.committed) != before, within_s)
            return has_advanced and not is_complete()

        with trio.move_on_after(SETTLE_S_MAX):
            while not traffic.has_committed_all and not is_complete():
                if not await advances(self.within_s if traffic.group else self.late_output_s):
                    return
        self.progress.activity = "waiting for late outputs"
        with trio.move_on_after(quiet_s + LATE_OUTPUT_S):
            while not is_complete():
                if not await advances(quiet_s):
                    return


@asynccontextmanager
async def deployed(
    cluster: Cluster,
    options: CertifyOptions,
    directory: Path,
    variables: RunVariables,
    progress: Progress,
    workspace: Workspace | None = None,
) -> AsyncIterator[tuple[Deployment, trio.Nursery]]:
    """Yield a deployment whose program has not started yet. Its program and the nursery's tasks end with the block.

    A control has a `workspace`. It is to show the right outputs, so its credentials have their usual lifetimes.
    """
    await cluster.steady(within=WITHIN, leaders=False)
    if options.imitates_kafka:
        await _replicate_new_topics(cluster)
    async with (
        connected(parse_bootstrap(cluster.bootstrap), options.cluster.login) as admin,
        trio.open_nursery() as nursery,
    ):
        logins = Logins(cluster, options)
        await logins.begin(nursery, shortens=workspace is None)
        deployment = Deployment(cluster, options, directory, variables, admin, progress, workspace, logins)
        nursery.start_soon(progress.break_silences)
        if options.is_counted:
            nursery.start_soon(deployment.traffic.follow_group)
            nursery.start_soon(deployment.traffic.follow_topics)
        try:
            yield deployment, nursery
        finally:
            # The program must not outlive a run that is cancelled, for example by Ctrl-C.
            with trio.CancelScope(shield=True):
                await deployment.program.stop(min(deployment.stop_within_s, STOP_WITHIN_S / 3))
        await logins.read()
        nursery.cancel_scope.cancel()


async def _replicate_new_topics(cluster: Cluster) -> None:
    """Give the topics that the program creates three replicas. With Kafka's default of one, none can fail over."""
    setting = "default.replication.factor"
    if setting not in await cluster.config.get("cluster"):
        await cluster.configure("cluster", {setting: str(min(3, len(cluster.brokers)))})
