"""A certification whose verdict comes from counting: it owns the input, lets the service drain, and reads the outputs.

Nothing here depends on requests, so it also works on an external cluster. On ours, the requests explain the result.
"""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import pairwise
from pathlib import Path

import trio

from brokerdemo.certify.faults import KILL_PROGRAM, Used
from brokerdemo.certify.ledger import Ledger, name_records
from brokerdemo.certify.options import CertifyOptions
from brokerdemo.certify.outcome import Outcome
from brokerdemo.certify.run import WITHIN_S, Run
from brokerdemo.client import real_time as time
from brokerdemo.client.consumer import Begin, Consumer, Place
from brokerdemo.client.event_loops import fetch_all
from brokerdemo.durations import NS_PER_S
from brokerdemo.errors import ClusterError, Code
from brokerdemo.harness.control.cluster import Cluster
from brokerdemo.harness.observation.topic_reader import connected, partition_count
from brokerdemo.harness.programs.run_variables import RunVariables
from brokerdemo.judge.advice import Advice
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.kafka.api.group_membership import GROUP
from brokerdemo.kafka.errors import KafkaError
from brokerdemo.kafka.record_batch import Record
from brokerdemo.plurals import plural

POLL_S = 0.2
FLOWING_INPUTS = 3
"""How many new inputs must have their outputs to show that a service is at work."""
STARTING_PER_S = 2
"""The default rate until the service is at work. A backlog from its start could overflow its buffers."""
SAMPLE_INPUTS = 20
"""The number of inputs that must all get their outputs before the first fault."""
LAGGING_S = 3.0
"""A service that needs longer than this to finish the sample is fed more slowly."""
SLOWEST_PER_S = 0.5
FIRST_COMMIT_S = 6.0
"""How long to wait for a group's first commit. It exceeds the usual interval of auto-commits."""
COMMIT_S = 0.3
"""The time that a service is given to commit an input whose output it has written."""
QUIET_S = 2.0
"""If a drain makes no progress for this long, the feed continues: some services write only when more input comes."""
DRAIN_ROUNDS = 3
"""How often that input is drained in turn. A service that writes only full batches always holds some back."""


class CountedRun(Run):
    """A `Run` that takes the service's progress and its losses from a `Ledger`."""

    def __init__(self, cluster: Cluster, options: CertifyOptions, directory: Path, variables: RunVariables) -> None:
        super().__init__(cluster, options, directory, variables)
        self._ledger = Ledger(options.writes, options.id_field)
        self._topics = [*filter(None, [options.reads]), *options.output_topics]
        self._group = ""
        self._per_s: float = options.feed_per_s
        self._has_baseline = False
        self._held_until_ns = 0
        """When `_between_inputs` last let the feed continue."""
        self._feeder.on_offered = self._note_offer

    @property
    def _may_end(self) -> bool:
        return False

    @property
    def _within_takeover_s(self) -> float:
        # An external cluster does not show the service's session timeout.
        return self._within_s + WITHIN_S if self._options.external else super()._within_takeover_s

    # --- inputs and outputs

    async def _feed(self) -> None:
        """Deliver the input, and follow the input and output topics."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(super()._feed)
            for topic in self._topics:
                nursery.start_soon(partial(self._read, topic, to_end=False))

    def _note_offer(self, index: int, began_ns: int) -> None:
        if self._feeder.refusal:
            self._ledger.rejected += 1
        elif not self._options.reads:  # a topic's records count when they can be read
            self._ledger.inputs_ns[TopicRecord("input", -1, index, *self._options.feed.record(index))] = began_ns

    async def _read(self, topic: str, *, to_end: bool) -> None:
        """Enter the records of a topic in the ledger, as a `read_committed` consumer gets them."""
        times_ns = self._ledger.inputs_ns if topic == self._options.reads else self._ledger.outputs_ns

        def enter(_broker: int, records: Iterator[tuple[int, Record]]) -> None:
            for partition, record in records:
                times_ns.setdefault(TopicRecord.of(topic, partition, record), time.monotonic_ns())

        async with connected(self._addresses, self._login) as (connections, _):
            begins = dict.fromkeys(range(await partition_count(connections, topic)), Begin(Place.START))
            await fetch_all(Consumer(topic, begins, to_end=to_end), connections, enter)

    async def _cut(self) -> int:
        """Pause the feed, read all topics to their ends, and return a time after the last input."""
        await self._feeder.pause()
        for topic in self._topics:
            with trio.move_on_after(WITHIN_S) as reading:
                await self._read(topic, to_end=True)
            if reading.cancelled_caught:
                raise ClusterError(Code.SCENARIO_BROKEN, f"{topic} could not be read back in {WITHIN_S:g} s")
        return time.monotonic_ns()

    # --- waiting

    async def _look(self) -> None:
        await trio.sleep(POLL_S)
        self._logs.read()

    async def _while_advancing(self, holds: Callable[[], bool], until_ns: int, within_s: float) -> bool:
        """Wait as `_until` does. The time begins anew whenever an input from before `until_ns` gets its output."""

        def has_advanced() -> bool:
            return holds() or len(self._ledger.missing(until_ns)) < backlog

        while not holds():
            backlog = len(self._ledger.missing(until_ns))
            if not await self._until(has_advanced, within_s):
                return False
        return True

    async def _await_flow(self, within_s: float) -> bool:
        """Wait until new inputs get their outputs. Return False if the service stalls or exits."""
        self._feeder.resume()
        now_ns = time.monotonic_ns()
        return await self._while_advancing(partial(self._ledger.is_flowing, now_ns, FLOWING_INPUTS), now_ns, within_s)

    async def _await_failover_of_clients(self, within_s: float) -> None:
        await self._until(partial(self._ledger.is_flowing, time.monotonic_ns(), FLOWING_INPUTS), within_s)

    async def _await_new_leaders(self, used: Used) -> None:
        await self._await_flow(self._within_s)

    async def _await_resumption(self, within_s: float) -> list[str]:
        if await self._await_flow(within_s) or not self._program.runs():
            return []
        refusal = "; ".join(self._feeder.refusal.splitlines())
        return [f"to accept input: {refusal}" if refusal else "to write the outputs of new input"]

    async def _drain(self, within_s: float, rounds: int = DRAIN_ROUNDS) -> int:
        """Wait until all inputs so far have their outputs, or none gets one for `within_s`. Return the last `_cut`."""
        ledger, cut_ns = self._ledger, await self._cut()
        if await self._while_advancing(lambda: not ledger.missing(cut_ns), cut_ns, QUIET_S):
            return cut_ns
        if self._has_baseline:
            ledger.reconsider()
        if ledger.is_exact:
            self._feeder.resume()
        is_drained = await self._while_advancing(lambda: not ledger.missing(cut_ns), cut_ns, within_s)
        if rounds == 1 or not self._program.runs():
            return cut_ns
        # The service was still recovering, so the inputs that it has got meanwhile belong to this fault too.
        return await (self._drain(within_s, rounds - 1) if is_drained else self._drain(2 * QUIET_S, rounds=1))

    async def _drain_input(self) -> None:
        if not self._program.runs():
            await self._restart()
        cut_ns = await self._cut()
        await self._while_advancing(lambda: not self._ledger.missing(), cut_ns, self._within_s)

    # --- the start

    async def _restart(self) -> bool:
        """Start the service, and return whether it gets to work."""
        await self._empty_groups()
        await self._program.start()
        return await self._await_start()

    async def _await_start(self) -> bool:
        if self._options.adapts_rate:
            self._feeder.per_s = min(STARTING_PER_S, self._per_s)
        is_at_work = await self._await_flow(self._within_takeover_s if self._has_baseline else self._within_s)
        self._feeder.per_s = self._per_s
        return is_at_work

    async def _warm_up(self) -> None:
        """Write off the inputs from before the start, which `auto.offset.reset=latest` skips, and find the group."""
        cut_ns = await self._cut()
        await self._while_advancing(lambda: not self._ledger.missing(), cut_ns, QUIET_S)
        self._ledger.close(cut_ns)
        self._feeder.resume()
        if not self._has_baseline:
            await self._take_baseline(cut_ns)
        # Without a commit, the first rebalance would reset the offsets, which no service in production meets.
        deadline_s = trio.current_time() + FIRST_COMMIT_S
        while self._options.reads and not await self._find_group() and trio.current_time() < deadline_s:
            await self._look()

    async def _take_baseline(self, began_ns: int) -> None:
        """Measure the service without a fault. Raise ClusterError if an input gets no output even then."""
        ledger, options = self._ledger, self._options
        await self._until(lambda: len(ledger.inputs_between(began_ns)) >= SAMPLE_INPUTS, self._within_s)
        cut_ns = await self._drain(self._within_s, rounds=1)
        sample, now_ns = ledger.inputs_between(began_ns, cut_ns), time.monotonic_ns()
        if (missing := ledger.missing(cut_ns)) and self._program.runs():
            what = f"{len(missing)} of {plural(len(sample), 'input')} got no output without any fault"
            do = "feed only records that have an output, or name all topics that they go to: --writes invoices,rejected"
            raise ClusterError(Code.SCENARIO_BROKEN, f"{what}: {name_records(missing)}", self._program.excerpt(), do)
        if options.adapts_rate and now_ns - cut_ns > LAGGING_S * NS_PER_S:
            handled_per_s = len(sample) * NS_PER_S / (now_ns - began_ns)
            self._feeder.per_s = self._per_s = max(SLOWEST_PER_S, handled_per_s / 2)
        await self._await_flow(self._within_s)  # until then, the sample may lack the later of several outputs
        ledger.learn(sample, kinds=len(options.feed.templates))
        ledger.close(cut_ns)
        self._has_baseline = True

    async def _find_group(self) -> bool:
        """Look for the group that reads the input. Return True if it has committed an offset."""
        reads, named = self._options.reads, self._options.group
        for name in [named] if named else [listed.group_id for listed in await self._admin.groups()]:
            with suppress(KafkaError):  # it may have ended, or be somebody else's
                group = await self._admin.group(name)
                is_assigned = any(topic == reads for member in group.members for topic, _ in member.partitions)
                has_committed = any(topic == reads for topic, _ in group.offsets)
                if is_assigned or has_committed:
                    self._group = name
                if has_committed:
                    return True
        return False

    def _did_nothing(self) -> ClusterError:
        ledger, options, code = self._ledger, self._options, self._program.exit_code
        how = f"ran for {self._within_s:g} s" if code is None else f"ended with exit code {code}"
        why = self._program.excerpt() or "it printed nothing"
        if not ledger.inputs_ns and options.deliver:
            what = "no input was accepted"
            why = f"the feed: {self._feeder.refusal or 'it has delivered nothing'}\nthe program: {why}"
            do = "let the service listen on $BROKERDEMO_PORT; a feed command gets a record on stdin, and exits with 0"
        elif ledger.outputs_ns and code is None:
            what = f"{plural(len(ledger.missing()), 'input')} got no output: {name_records(ledger.missing())}"
            do = f"check each topic of --writes; if it reads only one partition: --reads {options.reads or 'orders'}:1"
        else:
            what = f"wrote {plural(len(ledger.outputs_ns), 'record')} to {' and '.join(options.output_topics)}"
            if others := sorted({topic for topic, _ in self._history.writes.partitions} - {*self._topics}):
                what += f", but some to {' and '.join(others)}"
            first = self._feeder.line(0).decode(errors="backslashreplace")[:60]
            do = f"check {{bootstrap}} and the topics' names; if it cannot parse the input {first!r}, use --feed-from"
        return ClusterError(Code.SCENARIO_BROKEN, f"the program {how} without any fault, and {what}", why, do)

    # --- one fault

    async def _used(self) -> Used:
        ledger, by_requests = self._ledger, None if self._options.external else await super()._used()
        written = (one for topic in self._topics for one in reversed(ledger.outputs_ns) if one.topic == topic)
        output, last_input = next(written), next(reversed(ledger.inputs_ns))
        partition = output.topic_partition
        used = by_requests or Used(partition, -1, None)
        return replace(
            used, partition=partition, is_output=True, inputs=(), between_inputs=self._between_inputs,
            coordinator=await self._admin.find_coordinator(self._group, GROUP) if self._group else used.coordinator,
            last_read=last_input.topic_partition if self._options.reads else None,
        )  # fmt: skip

    @asynccontextmanager
    async def _between_inputs(self) -> AsyncIterator[None]:
        """Hold back a topic's input while a fault begins, so that the service's next step is a write.

        The broker is also in the ISR of the offsets topic. A service that is caught in a synchronous commit would spend
        the whole outage there.
        """
        if self._options.reads:
            await self._cut()
            await self._until(lambda: not self._ledger.missing(), QUIET_S)
            await trio.sleep(COMMIT_S)
        yield
        self._held_until_ns = time.monotonic_ns()
        self._feeder.resume()

    def _lack_of_traffic(self, began_ns: int) -> str:
        if not self._options.reads or self._options.deliver:
            return ""  # a call of the user's feed may rightly wait for the outage to end
        began_ns, now_ns, ledger = max(began_ns, self._held_until_ns), time.monotonic_ns(), self._ledger
        times_ns = [began_ns, *(ledger.inputs_ns[one] for one in ledger.inputs_between(began_ns)), now_ns]
        gap_ns = max(later - earlier for earlier, later in pairwise(times_ns))
        if gap_ns > max((now_ns - began_ns) / 2, 2 * NS_PER_S / SLOWEST_PER_S):
            return f"the fault also stalled the input for {gap_ns / NS_PER_S:.1f} s; add a broker with -n"
        return ""

    async def _judge(self, outcome: Outcome, used: Used, since: int) -> None:
        cut_ns = await self._drain_after_fault(outcome)
        outcome.count = count = self._ledger.close(cut_ns)
        outcome.fed_per_s = self._per_s
        outcome.allows_early_commits = KILL_PROGRAM not in self._options.faults
        if self._program.runs():
            self._feeder.resume()
        events = await self._save_events(since)
        if not self._options.external:
            await self._add_findings(outcome, cut_ns)
            outcome.findings.limit_losses_to({*count.missing}, self._topics)
            self._explain(outcome, events)
            self._advise_on_unsent_outputs(outcome)
        if not count.inputs:
            outcome.not_judged = "it accepted no input"
        elif count.may_hide_loss:
            outcome.not_judged = "surplus outputs may hide a loss: give each input a unique {n} that its output repeats"
        elif not outcome.not_judged:
            outcome.not_judged = self._missed_weak_write(outcome.fault, used)

    async def _drain_after_fault(self, outcome: Outcome) -> int:
        """Give the service every chance to write its missing outputs, and return the time up to which inputs count.

        A service that has exited or stalled is started again, as in production, so uncommitted input is not lost.
        """
        ledger, program, cut_ns = self._ledger, self._program, None
        if program.runs() and not outcome.missing:
            cut_ns = await self._drain(self._within_drain_s)
            if not outcome.ended:
                self._note_exit(outcome)
        if cut_ns is None or not program.runs():
            outcome.backlog = ledger.missing(await self._cut())
            outcome.last_output = outcome.last_output or program.excerpt(since=self._reported_bytes)
            await program.stop(self._stop_within_s)
            if not await self._restart() and not outcome.ended:
                self._note_exit(outcome, " when it was started again")
            cut_ns = await self._drain(self._within_drain_s)
        if ledger.missing(cut_ns):
            await self._feeder.pause()
            await self._stop_to_flush(outcome)
            await self._cut()
        return cut_ns

    def _advise_on_unsent_outputs(self, outcome: Outcome) -> None:
        """Add advice for the loss of inputs that did not come from a topic, which no request shows."""
        if outcome.lost and not self._options.reads:
            why = "accept an input only when its record is acknowledged, or keep it until a retry succeeds"
            outcome.advice.append(Advice("", why))

    async def _prepare_next_fault(self, outcome: Outcome) -> None:
        self._needs_start = not self._program.runs()
        if self._needs_start:
            await self._empty_groups()
