"""`Cluster`: the API with which a scenario injects faults into a running cluster and waits for their effects.

The pytest fixture offers the same methods, blocking as `brokers` and async as `brokers.aio`. Each new public method
needs a blocking wrapper in `synchronous_cluster.py`. Context managers must be classes, not generators, because the
fixture enters and exits them in separate calls of `trio.run`.

`"random"` targets are chosen by the run's random generator, so a seed reproduces them. Restarts and settings changes
are recorded as built-in metrics immediately. Recovery metrics are read after the run, because clients may still be
waiting when the new leaders are already serving.
"""

import math
import os
import random
import uuid
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any, Unpack, cast

import trio

from brokerdemo.broker.settings.assignments import as_changes, select
from brokerdemo.broker.settings.definitions import WITHOUT_EFFECT
from brokerdemo.broker.settings.model import CLUSTER
from brokerdemo.broker.settings.unsupported import classify
from brokerdemo.cluster import targets
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.cluster.external.requirements import FILES, GROUP_METRICS
from brokerdemo.cluster.replies import FaultsReply, HealReply
from brokerdemo.cluster.up_options import parse_load
from brokerdemo.common import event_types
from brokerdemo.common.durations import parse_ms
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import RecordsChecked
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.faults.base import CredentialFault
from brokerdemo.faults.kinds import (
    CertificateExpiry,
    Corruption,
    Cut,
    EndpointOutage,
    Revocation,
    Rotation,
    damage_of,
    kind_of,
)
from brokerdemo.kafka.access import Access, Acl
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.kafka.client.undo import Journal, Report, Settings
from brokerdemo.kafka.record_batch import CorruptBatchError
from brokerdemo.kafka.request_faults import Rule
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.metrics import MOMENTS, of_moments
from brokerdemo.testing.harness.alerts.rules import SCRAPE_INTERVAL, AlertOptions, Rules
from brokerdemo.testing.harness.clients import filler
from brokerdemo.testing.harness.clients.watch import Watch
from brokerdemo.testing.harness.control.readers import CaughtUp, Readers, caught_up
from brokerdemo.testing.harness.control.selected_request import RequestFault, SelectedRequest
from brokerdemo.testing.harness.observation.checker import problems_of, shown
from brokerdemo.testing.harness.observation.observer import LONGER, LONGEST, WITHIN, ClusterObserver
from brokerdemo.testing.harness.observation.view import (
    HEAL_WITHIN_MS,
    Affected,
    Checked,
    ConfigChange,
    Fault,
    FaultBlock,
    Recovery,
    Restarted,
    View,
)
from brokerdemo.testing.harness.observation.waiting import Event, NotInTime, NotRecovered
from brokerdemo.testing.harness.programs.service_options import WatchedOptions, refuse_unknown
from brokerdemo.testing.judge.verdict import how_to_accept
lazy from brokerdemo.broker.security.access_values import decode_access
lazy from brokerdemo.cluster import access_file
lazy from brokerdemo.cluster.external.supervisor import until_aborted
lazy from brokerdemo.testing.harness.alerts.history import Alert, Period
lazy from brokerdemo.testing.harness.alerts.monitor import Alerts, Monitor

Record = Callable[[str, float, str], None]
KAFKA_START = "10s"
# Timeout for each restart attempt of `heal`. It retries, because a restarted broker may depend on another broker
# that was still exiting.
HEAL_STEP_MS = 3_000
SIZE_OF_OFFSETS_TOPIC = "offsets.topic.num.partitions", "offsets.topic.replication.factor", "default.replication.factor"


class Cluster(ClusterObserver):
    """A running cluster: inject faults, wait for their effects, and inspect the state.

    Each scenario receives a `Cluster`. In pytest it is available as `brokers.aio`.

    A `target` is a broker id, or a string such as `"controller"`, `"leader:orders/0"`, `"follower:orders/0"`,
    `"coordinator:GROUP"`, `"rack:NAME"`, `"random"` or `"coordination"`. A duration is a string such as `"500ms"`.

    Methods raise `ClusterError` if the cluster rejects the request, for example because the target does not exist.
    They raise `NotInTime` if the timeout `within` expires, or `NotRecovered` if they wait for a fault's recovery. With
    Kafka's timing, the default of `within` is at least 63 s. However long `within` is, a wait ends once the cluster has
    needed a repair, such as the restart of a broker, for 10 s (63 s with Kafka's timing). The error names the repair.
    """

    def __init__(
        self,
        client: AsyncControlClient,
        *,
        rng: random.Random | None = None,
        record: Record = lambda metric, value, fault: None,  # the pytest fixture collects no metrics
        patience_ms: float = 0,
        client_settings: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(client, patience_ms=patience_ms, client_settings=client_settings)
        self._record = record
        self._is_cleaning_up = False
        """If True, `heal` starts a killed broker at once. With `like_kafka`, it otherwise waits for the old session."""
        self.awaited: dict[str, None] = {}
        """The ids of the faults that were passed to `recovered`, in order. Used as an ordered set."""
        self.watches: list[Watch] = []
        """The watches that `watch` has created. The report of a failed test shows their verdicts."""
        self.unique_topics: list[str] = []
        """The unique topic names that `topic` has generated."""
        self.random = rng or random.Random()
        """The seeded random generator that chooses `"random"` targets. Use it to make your own choices reproducible."""
        self.config = Config(self)
        """Reads and changes dynamic settings."""
        self.readers = Readers(self)
        """The consumer group that reads the load, in a scenario that has `readers`."""
        self._journal: Journal | None = None
        """If set, notes the topics that this object creates and the settings that it changes."""
        self._on_offsets_topic_sized: Callable[[], Awaitable[None]] | None = None
        """If set, awaited when this object has configured the size of the offsets topic, or is about to create it."""
        self._accepted = frozenset[str]()
        """The findings that the test or the scenario accepts."""
        self._absent_clients: dict[str, tuple[FaultReport, str]] = {}
        """Each fault that names a client which no broker has seen yet, with a sentence that says so."""
        self._configured_groups: set[str] = set()
        self._monitor: Monitor | None = None
        self._stops: list[str] = []
        """The id of the report of each `restart` that has stopped a broker."""
        self._on_refresh: Callable[[], Awaitable[None]] | None = None
        """If set, awaited at each `refresh` of a test, and so during most waits, which it may end with an error."""

    async def refresh(self) -> View:
        """Fetch the current state of the cluster, and return it as a `View`."""
        if self._on_refresh and not self._is_cleaning_up:
            await self._on_refresh()
        return await super().refresh()

    # --- faults

    async def kill(
        self, target: int | str, *, signal: str = "KILL", lose_disk: bool = False, power_cut: bool = False
    ) -> Fault:
        """Send a signal to one process. Returns immediately; use `recovered` to wait for the failover.

        Args:
            target: The broker or coordination server to signal.
            signal: `"KILL"`, `"TERM"`, `"INT"` or `"STOP"`.
            lose_disk: Also delete the data of the broker, or of the member of an ensemble. Requires `"KILL"`.
            power_cut: Also discard the records that the broker has not synced to disk. Requires `"KILL"`.

        Returns:
            The injected fault.

        Raises:
            ClusterError: If `target` does not exist, or can match several processes.
        """
        _check_names_one("kill", target)
        (fault,) = await self.kill_together(target, signal=signal, lose_disk=lose_disk, power_cut=power_cut)
        return fault

    async def kill_together(
        self, *targets: int | str, signal: str = "KILL", lose_disk: bool = False, power_cut: bool = False
    ) -> tuple[Fault, ...]:
        """Send a signal to several processes at once. The keyword arguments are the same as for `kill`.

        Returns:
            One fault for each process.
        """
        damage = damage_of(lose_disk=lose_disk, power_cut=power_cut)
        chosen = [await self._choose(target) for target in targets]
        return await self._inject(verbs.kill(targets=chosen, signal=signal, wait=False, damage=damage))

    async def terminate(self, target: int | str) -> Fault:
        """Stop a broker gracefully with SIGTERM: it hands over its leaderships, closes its session and exits.

        Returns:
            The injected fault. The method does not wait for the broker to exit.
        """
        return await self.kill(target, signal="TERM")

    async def pause(self, target: int | str, *, for_: str | None = None) -> Fault:
        """Pause a process with SIGSTOP. Its connections stay open, but it stops responding.

        Args:
            target: The broker or coordination server to pause.
            for_: Resume the process after this duration. By default it stays paused until `resume` or `heal`.

        Returns:
            The injected fault. The method does not wait for a failover.
        """
        _check_names_one("pause", target)
        (fault,) = await self._inject(
            verbs.pause(targets=[await self._choose(target)], for_ms=parse_ms(for_) if for_ else None, wait=False)
        )
        return fault

    async def resume(self, target: int | str) -> None:
        """Resume a paused process with SIGCONT. If a broker's session has expired, wait until it registers again."""
        _check_is_no_fault(target)
        await self._do(verbs.resume(targets=[target], within_ms=self._timeout_ms(WITHIN)))

    def paused(self, target: int | str) -> FaultBlock:
        """Return a context manager that pauses a process on entry, yields the `Fault`, and resumes it on exit."""

        async def begin() -> tuple[Fault, ...]:
            return (await self.pause(target),)

        async def end(faults: tuple[Fault, ...]) -> None:
            await self.resume(faults[0].target)

        return FaultBlock(begin, end, "paused")

    def cut(self, target: int | str, peer: int | str | None = None, *, one_way: bool = False) -> FaultBlock:
        """Return a context manager that cuts network links on entry, yields the `Fault`, and heals them on exit.

        Args:
            target: One end of the link: a target, `"clients"` for all Kafka clients, or `"client:ID"` for one.
            peer: The other end. By default, all links of `target` are cut.
            one_way: Block only the traffic that `target` sends.
        """
        return self._lasting("cut", target, peers=peer, one_way=one_way)

    def slow(
        self, target: int | str, peer: int | str | None, delay: str, *, jitter: str = "0ms", one_way: bool = False
    ) -> FaultBlock:
        """Return a context manager that adds latency to network links, yields the `Fault`, and heals them on exit.

        Args:
            target: One end of the link: a target, `"clients"` for all Kafka clients, or `"client:ID"` for one.
            peer: The other end, or None for all links of `target`.
            delay: The added latency in each direction, such as `"50ms"`.
            jitter: The maximum random variation of the latency. Must not exceed `delay`.
            one_way: Delay only the traffic that `target` sends.
        """
        delays = {"delay_ms": parse_ms(delay), "jitter_ms": parse_ms(jitter)}
        return self._lasting("slow", target, peers=peer, one_way=one_way, **delays)

    def disk(
        self,
        target: int | str,
        kind: str,
        delay: str | None = None,
        *,
        what: str | None = None,
        lose_data: bool = False,
    ) -> FaultBlock:
        """Return a context manager that injects a disk fault on entry, yields the `Fault`, and heals it on exit.

        A process with a full or failing disk exits at its next write. Start it again with `restart` or `heal`.
        `"corrupt"` damages one log of a broker on entry, and leaves nothing to heal. `recovered` waits for the repair.

        Args:
            target: The broker or coordination server whose disk is affected.
            kind: `"slow"`, `"full"`, `"failing"` or `"corrupt"`.
            delay: The added latency of each write, such as `"200ms"`. Required for `"slow"`, and invalid otherwise.
            what: For `"corrupt"`: `"record"`, `"index"` or `"segment"`. By default, `random` chooses.
            lose_data: For `"corrupt"`: damage even the last whole copy of a partition.
        """
        delay_ms = parse_ms(delay) if delay else None
        return self._lasting("disk", target, kind=kind, delay_ms=delay_ms, what=what, lose_data=lose_data or None)

    def rotate_password(self, user: str, password: str | None = None) -> FaultBlock:
        """Return a context manager in which a user has another password. It yields the `Fault`.

        Open connections keep working. If the generated client files and `secure_settings` have this user, they get the
        new password. On exit, the old password works again, and the new one does not. A `set_user` in the block wins.

        Args:
            user: The name of a user, without `User:`.
            password: The new password. By default, it is random.
        """
        return self._of_credentials(Rotation, f"User:{user}", password=password)

    def revoke(self, /, principal: str, *operations: str, **resource: str | bool) -> FaultBlock:
        """Return a context manager in which a principal lacks a right, also on open connections. It yields the `Fault`.

        The arguments are those of `deny`, without `host`. The stored ACLs do not change.
        """
        return self._of_credentials(Revocation, principal, acl={"operations": list(operations), **resource})

    def stop_token_endpoint(self) -> FaultBlock:
        """Return a context manager in which the OAuth token endpoint refuses connections. It yields the `Fault`."""
        return self._of_credentials(EndpointOutage, "clients")

    def expire_certificate(self) -> FaultBlock:
        """Return a context manager in which all client certificates so far are expired. It yields the `Fault`.

        Open connections keep working, and a new TLS handshake fails. A certificate that `renew_certificate` writes in
        the block is valid. On exit, the old ones are valid again too.
        """
        return self._of_credentials(CertificateExpiry, "clients")

    def _of_credentials(self, kind: type[CredentialFault], target: str, **args: Any) -> FaultBlock:
        return FaultBlock(partial(self.begin, kind.key, target, **args), self.end, kind.method)

    async def affected(self, fault: Fault) -> Affected:
        """Return the clients that a fault of credentials has refused, and the connections that depend on an old one.

        Raises:
            ClusterError: If it is another kind of fault.
        """
        if "credentials" not in fault.raw:
            raise ClusterError(Code.USAGE, f"{fault.id} is no fault of credentials", "", "use recovered(fault)")
        return Affected(**(await self.timeline(fault.id))["credentials"])

    def on(
        self, request: str, *, topic: str = "", group: str = "", client: str = "", nth: int = 1, times: int = 1
    ) -> SelectedRequest:
        """Select a Kafka request for a fault. Call a method of the result to choose the fault.

        For example: `with brokers.on("Produce", topic="orders", nth=3).drop_reply(): ...`. Matching requests are
        counted across all brokers from the start of the block. The block raises `NotStruck` if the fault was never
        triggered.

        Args:
            request: The name of the Kafka request, such as `"Produce"` or `"OffsetCommit"`.
            topic: Match only requests for this topic.
            group: Match only requests for this consumer group.
            client: Match only requests with this client id.
            nth: The first matching request that triggers the fault, counting from 1.
            times: The number of consecutive matching requests that trigger it.
        """
        return SelectedRequest(request, topic, group, client, nth, times, self)

    async def struck(self, fault: RequestFault, *, within: str = WITHIN) -> Fault:
        """Wait until a request fault has been triggered.

        Returns:
            The `Fault` for the first affected request, which can be passed to `recovered`.

        Raises:
            NotInTime: If the fault is not triggered before `within` expires.
        """
        reply = await self._ask(verbs.strikes(rule=fault.id, at_least=1, within_ms=self._timeout_ms(within)))
        if not reply["faults"]:
            raise NotInTime(f"the fault {fault.rule} to strike", self._timeout_ms(within), await self.events())
        return Fault.of(reply["faults"][0], reply["faults"][0]["seq"])

    async def _arm(self, rule: Rule, pid: int | None) -> dict[str, Any]:
        self._since = await self.now()
        call = verbs.on(at=str(rule.point), pid=pid, group=rule.group, client=rule.client, times=rule.times)
        armed = await self._ask(call)
        return dict(armed)

    async def _disarm(self, fault: RequestFault) -> None:
        within_ms = HEAL_WITHIN_MS + fault.rule.point.ms
        with trio.CancelScope(shield=True, deadline=trio.current_time() + within_ms / 1000):
            await self._ask(verbs.heal(faults=[fault.id]))
            reply = await self._ask(verbs.strikes(rule=fault.id, at_least=fault.struck, within_ms=within_ms))
            fault.faults = tuple(Fault.of(raw, raw["seq"]) for raw in reply["faults"])

    def _lasting(self, verb: str, target: int | str, **args: Any) -> FaultBlock:
        return FaultBlock(partial(self.begin, verb, target, **args), self.end, verb)

    async def begin(self, /, verb: str, target: int | str, **args: Any) -> tuple[Fault, ...]:
        """Inject a network or disk fault that lasts until `end` is called. Prefer `cut`, `slow` and `disk`.

        Args:
            verb: `"cut"`, `"slow"` or `"disk"`. To choose a fault by name, it may also be one that `soak` has, such
                as `"power-cut"`. `resume` ends a pause, and `restart` a kill.
            target: The affected process.
            **args: The fault's arguments: `peers`, `one_way`, `delay_ms`, `jitter_ms`, `kind`,
                or `for_ms`, after which the fault ends by itself.

        Returns:
            One fault for each affected process. The faults are already in effect.
        """
        if Corruption.key in (verb, f"{verb} {args.get('kind')}"):
            args.setdefault("seed", self.random.randrange(1 << 31))
        return await self._inject(verbs.fault(verb, targets=await self._choose(target), **args))

    async def end(self, faults: tuple[Fault, ...], *, broker: int | None = None) -> None:
        """Heal the faults that `begin` returned.

        With `broker`, heal only that broker's part, such as one link of `cut("client:shop")`.
        """
        self._note_clients(await self._do(verbs.heal(faults=[fault.id for fault in faults], broker=broker)))

    def _note_clients(self, reply: HealReply) -> None:
        """Forget the absence of the clients that were connected when their faults were healed."""
        if "warning" not in reply and self._absent_clients:
            for fault in reply["healed"]:
                self._absent_clients.pop(fault, None)

    async def restart(
        self,
        target: int | str,
        *,
        rolling: bool = False,
        clean: bool = False,
        within: str = LONGER,
        down_for: str | None = None,
        new_port: bool = False,
    ) -> tuple[Restarted, ...]:
        """Restart running brokers or start dead ones, and wait until they are registered and in sync.

        Args:
            target: The brokers or coordination servers to restart, such as `2`, `"1-3"` or `"all"`.
            rolling: Restart one broker at a time, and wait until it is in sync before restarting the next.
            clean: Delete each broker's data before starting it.
            within: The timeout for each broker, from its start.
            down_for: Leave each broker down for this long, such as `"5s"`. While alert rules are evaluated with
                Kafka's timing, a rolling restart defaults to the 10 s that Kafka needs to start.
            new_port: Start each broker on another port, with the same id and data. `bootstrap` then has that port.

        Returns:
            One result for each restarted process.
        """
        is_monitored = self._monitor is not None and self._monitor.history.began_ns
        if rolling and is_monitored and self.like_kafka and not self.external:
            down_for = down_for or KAFKA_START  # no scrape would notice a broker that is back at once
        reply = await self._do(
            verbs.restart(
                targets=[await self._choose(target)],
                rolling=rolling,
                clean=clean,
                within_ms=self._timeout_ms(within),
                down_for_ms=None if down_for is None else parse_ms(down_for),
                new_port=new_port,
            )
        )
        self._stops += [reply["report"]["stop"]] if "report" in reply else []
        done = tuple(Restarted.of(raw, reply) for raw in reply.get("restarted", ()))
        for restart in done:
            for metric, ms in (("rejoin_ms", restart.registered_ms), ("in_sync_ms", restart.in_sync_ms)):
                if ms is not None:
                    self._record(metric, ms, "")
        return done

    async def add_broker(self, *, rack: str | None = None, within: str = LONGER) -> int:
        """Start a broker with a new id and a new port, and wait until it is registered.

        About a second later, it starts to get its share of the replicas. `steady` waits for that.

        Args:
            rack: Its rack, if the cluster has `racks`. By default, the one with the fewest brokers that are not dead.
            within: The timeout.

        Returns:
            The id of the new broker.
        """
        await self.refresh()
        self._require("resize", "a broker that can be added")
        (added,) = (await self._do(verbs.add(rack=rack, within_ms=self._timeout_ms(within))))["added"]
        return added["broker"]

    async def remove_broker(self, target: int | str, *, drain: bool = True, within: str = LONGEST) -> None:
        """Stop a broker permanently, and delete its data. To replace it at a new address, call `add_broker` first.

        Args:
            target: The broker, which may be dead.
            drain: First move its replicas to other brokers. If False, move only those of which it has the last
                in-sync copy. To lose them instead, first `kill` the broker with `lose_disk=True`.
            within: The timeout.
        """
        await self.refresh()
        self._require("resize", "a broker that can be removed")
        await self._do(
            verbs.remove(targets=[await self._choose(target)], drain=drain, within_ms=self._timeout_ms(within))
        )

    async def renew_certificate(self, name: str = "client", *, expires_in: str | None = None) -> str:
        """Write a new client certificate over the previous one, atomically. The cluster needs `tls=True`.

        Args:
            name: The client, whose principal is `User:CN=NAME`. `secure_settings` has the certificate of `client`.
            expires_in: Let the certificate expire after this time, at most an hour. By default, it is renewed again
                within each `ssl.client.certificate.lifetime.ms`, as it is after `heal`.

        Returns:
            The path of a PEM file with the private key and the certificate.
        """
        await self.refresh()
        self._require(FILES, "a certificate authority")
        lifetime_ms = None if expires_in is None else parse_ms(expires_in)
        return (await self._do(verbs.certificate(name=name, lifetime_ms=lifetime_ms)))["file"]

    async def logins(self) -> list[dict[str, Any]]:
        """Return a dictionary for each credential with which an open connection has logged in.

        Each has the fields of the event `logged_in` other than `is_renewal`, the client's `address`, the Unix time
        `session_ends_s` or None, and the number of the connection's `renewals`.

        Raises:
            ClusterError: If a broker does not answer, for example because it is paused.
        """
        await self.refresh()
        self._require(FILES, "brokers that report their logins")
        reply = await self._client.call(verbs.logins())
        if silent := reply["silent"]:
            raise ClusterError(Code.UNHEALTHY, f"broker {silent[0]} does not report its logins", "", "resume it first")
        return [dict(login) for login in reply["logins"]]

    async def heal(self, *, within: str = LONGER) -> None:
        """Undo all faults, resume paused processes, restart dead brokers, and wait as `steady(leaders=False)` does.

        Args:
            within: The timeout.

        Raises:
            NotInTime: If the cluster does not reach the steady state in time.
        """
        within_ms = self._timeout_ms(within)
        await self._resume_everything(within_ms=within_ms)

        async def look() -> list[str]:
            rows = (await self.refresh()).status.get("brokers", ())
            if paused := [b["id"] for b in rows if b["state"] == "paused"]:
                await self._ask(verbs.resume(targets=paused, within_ms=within_ms))
            # Go by the process table: the coordination service may take a session timeout to notice a dead broker.
            if gone := [b["id"] for b in rows if b.get("pid") is None and b.get("local", True)]:
                step_ms = min(within_ms / 2, HEAL_STEP_MS)
                with suppress(NotInTime):
                    await self._ask(verbs.restart(targets=gone, is_cleanup=self._is_cleaning_up, within_ms=step_ms))
            return await self._not_settled(await self.refresh())

        if self.external:  # its supervisor limits this wait, and may repeat a start after our timeout would have ended
            await look()
        # Repeat after every event, because the last signal may not have taken effect yet.
        await self._wait(look, within, "replicas")

    @contextmanager
    def _cleaning_up(self) -> Iterator[None]:
        """Mark the calls of `heal` in a block as the harness's own cleanup, which the user has not asked for."""
        before, self._is_cleaning_up = self._is_cleaning_up, True
        try:
            yield
        finally:
            self._is_cleaning_up = before

    def _until_aborted(self) -> AbstractAsyncContextManager[None]:
        """Cancel a block and raise ClusterError if the supervisor of an external cluster ends the drill early."""
        if not self.external:
            return nullcontext()
        return until_aborted(self._client)

    async def _resume_everything(self, *, wait: bool = True, within_ms: float | None = None) -> None:
        """End all lasting faults and request faults, and resume the paused processes. Dead brokers stay dead."""
        self._note_clients(await self._ask(verbs.heal()))
        await self.refresh()
        if not self._lacks("coordination"):
            # This includes the coordination servers, which brokers need in order to register again.
            await self._ask(verbs.resume(targets=["all"], wait=wait, within_ms=within_ms))

    async def recovered(self, fault: Fault, *, within: str = WITHIN) -> Recovery:
        """Wait until new leaders serve every partition that a fault affected.

        If a load is running, also wait until the acknowledged records have been read back. The new leaders may still
        reject writes, because too few replicas are in sync. `writable` waits for that, too.

        Args:
            fault: The result of `kill`, `pause` or another method that injects a fault.
            within: The timeout.

        Returns:
            The timings of the recovery.

        Raises:
            NotRecovered: If the timeout expires. The message shows the stages that were completed.
        """
        within_ms = self._timeout_ms(within)
        await self._expect_recovery(fault)
        try:
            over = await self._waiter.event(
                lambda event: event.get("fault") == fault.id,
                names=["fault_recovered"],
                since=fault.seq,
                within_ms=within_ms,
                waited_for=f"{fault.kind} of {fault.target} to be over",
                obstacles=self._obstacles("leaders"),
            )
            if over.get("checking"):
                await self._waiter.event(
                    lambda event: (
                        (event.get("event") == "records_checked" and event.get("fault") == fault.id)
                        or (event.get("event") == "process_exited" and event.get("process") == "prober")
                    ),
                    names=["records_checked", "process_exited"],
                    since=over["seq"],
                    within_ms=max(within_ms, self._timeout_ms(WITHIN)),  # a short `within` is meant for the recovery
                    waited_for="the records to be read back",
                )
        except NotInTime as late:
            raise NotRecovered(str(late), await self.timeline(fault.id)) from None
        recovery = Recovery.of(await self.timeline(fault.id))
        await self.refresh()
        return recovery

    async def writable(self, fault: Fault, *, within: str = LONGER) -> Recovery:
        """Wait until clients can write to every partition again with `acks=all`.

        On an external cluster, only the topics of the test or scenario count.

        Args:
            fault: The result of `kill`, `pause` or another method that injects a fault.
            within: The timeout. The default is longer than `reassign.delay.ms`, after which replicas move.

        Returns:
            The timings of the recovery, including `writable_ms`.

        Raises:
            NotRecovered: If the timeout expires. The message says which partitions take no writes, and why.
        """
        return await self._reach(fault, "writable_ms", View.not_writable, within)

    async def replicated(self, fault: Fault, *, within: str = LONGER) -> Recovery:
        """Wait until all replicas are in sync again, because the broker has returned or its replicas have moved.

        Args:
            fault: The result of `kill`, `pause` or another method that injects a fault.
            within: The timeout. The default is longer than `reassign.delay.ms`, after which replicas move.

        Returns:
            The timings of the recovery, including `writable_ms` and `replicated_ms`.

        Raises:
            NotRecovered: If the timeout expires.
        """
        return await self._reach(fault, "replicated_ms", View.not_in_sync, within)

    async def caught_up(self, fault: Fault | None = None, *, group: str, within: str = LONGEST) -> CaughtUp:
        """Wait until clients can write again, and the lag of one of your consumer groups is back to normal.

        Args:
            fault: The result of `kill`, `pause` or another such method. By default, the latest `restart`.
            group: The id of a group that was reading before the fault.
            within: The timeout for each of the two.

        Raises:
            NotInTime: If the group is still behind. `NotRecovered` is raised as for `writable`.
            ClusterError: If the brokers have not measured the group, or the cluster is external.
        """
        self._require(GROUP_METRICS)
        if fault is not None:
            await self.writable(fault, within=within)
        elif not self._stops:
            raise ClusterError(Code.USAGE, "no running broker was restarted", "", "caught_up(fault, group=...)")
        return await caught_up(self, fault.id if fault else self._stops[-1], group, within)

    async def _reach(self, fault: Fault, metric: str, unmet: Callable[[View], list[str]], within: str) -> Recovery:
        """Wait until the fault's report has a value for `metric`, which is `writable_ms` or `replicated_ms`.

        These metrics are not measured for a request fault. In that case, wait until `unmet` returns an empty list for
        the current view of the cluster.
        """
        await self._expect_recovery(fault)
        kind = kind_of(fault.raw)
        if kind.ends_process or not kind.affects_link_or_disk or await self._isolates_broker(fault):
            await self.recovered(fault, within=within)

        async def look() -> list[str]:
            report = await self.timeline(fault.id)
            if "moments" not in report:
                return unmet(await self.refresh())
            if metric == "writable_ms" and "not_measured" in report["moments"]:
                return []
            return [f"the moment when {MOMENTS[metric]}"] if isinstance(of_moments(report)[metric], str) else []

        try:
            await self._wait(look, within, "writes" if metric == "writable_ms" else "replicas", since=fault.seq)
        except NotInTime as late:
            raise NotRecovered(str(late), await self.timeline(fault.id)) from None
        await self.refresh()
        return Recovery.of(await self.timeline(fault.id))

    async def _expect_recovery(self, fault: Fault) -> None:
        """Have the fault measured. Raise ClusterError if no recovery follows it, as for damage that nobody finds."""
        if "credentials" in fault.raw:
            raise ClusterError(Code.USAGE, f"{fault.id} causes no failover to wait for", "", "use affected(fault)")
        if (
            self.like_kafka
            and "log" in fault.raw
            and (await self.timeline(fault.id))["log_repair"]["detected_ms"] is None
        ):
            why = "like Kafka's, the brokers do not look for damage"
            raise ClusterError(Code.USAGE, f"{fault.id} has no repair to wait for", why, "--no-like-kafka")
        self.awaited[fault.id] = None

    async def _isolates_broker(self, fault: Fault) -> bool:
        """Return True for a cut from all coordination servers. Its outage has yet to begin: writes work at first."""
        if fault.kind != Cut.kind:
            return False
        servers = (await self.refresh()).status.get("coordination", {}).get("members") or [targets.COORDINATION]
        return set(servers) <= set(fault.raw.get("peers", ()))

    # --- topics and settings

    async def create_topic(
        self,
        name: str,
        *,
        partitions: int = 6,
        rf: int | None = None,
        config: Mapping[str, str] | None = None,
        within: str = WITHIN,
    ) -> None:
        """Create a topic, and wait until every partition has a leader.

        Args:
            name: The topic name.
            partitions: The number of partitions.
            rf: The replication factor. The default is 3, or the number of brokers if there are fewer.
            config: Topic settings, such as `{"cleanup.policy": "compact"}`.
            within: The timeout.

        Raises:
            ClusterError: If the topic already exists, or an argument is invalid.
        """
        if name == OFFSETS_TOPIC:
            await self._offsets_topic_sized()
        if rf is None:
            rf = min(3, len((await self.refresh()).brokers))
        await self._do(
            verbs.topics_create(
                name=name, partitions=partitions, rf=rf, configs=dict(config or {}), within_ms=self._timeout_ms(within)
            ),
        )
        if self._journal is not None:
            self._journal.topics[name] = None

    async def topic(
        self,
        name: str,
        *,
        partitions: int = 3,
        rf: int | None = None,
        config: Mapping[str, str] | None = None,
        exact: bool = False,
    ) -> str:
        """Create a topic with a unique name, and wait until every partition has a leader.

        Args:
            name: The prefix of the topic name. A random suffix is appended.
            partitions: The number of partitions.
            rf: The replication factor. The default is 3, or the number of brokers if there are fewer.
            config: Topic settings, such as `{"cleanup.policy": "compact"}`.
            exact: Use `name` without a suffix.

        Returns:
            The name of the new topic.
        """
        if not exact:
            name = f"{name}-{uuid.uuid4().hex[:8]}"
            self.unique_topics.append(name)
        await self.create_topic(name, partitions=partitions, rf=rf, config=config)
        return name

    async def delete_topic(self, name: str, *, within: str = WITHIN) -> None:
        """Delete a topic, and wait until the deletion is complete."""
        await self._do(verbs.topics_delete(name=name, within_ms=self._timeout_ms(within)))
        if self._journal is not None:
            self._journal.note_deletion(name)

    async def configure(self, scope: str, settings: Mapping[str, str]) -> ConfigChange:
        """Change settings, and wait until every live broker has applied them.

        Args:
            scope: `"cluster"`, `"broker:ID"`, `"topic:NAME"` or `"group:ID"`.
            settings: The new values, by setting name.

        Returns:
            How long each broker took to apply the change.

        Raises:
            ClusterError: If a setting is invalid, unless the test accepts `"rejected"`. If the cluster ignores one
                whose effect a client could notice, unless the test accepts `"no-effect"`.
        """
        return await self.config.set(scope, settings)

    # --- users and ACLs. Each change returns once no broker serves without it.

    async def set_user(self, name: str, password: str) -> None:
        """Create a user, or change the password. The cluster needs `sasl` or `access`."""
        if not (name and password):
            raise ValueError("a user needs a name and a password")
        await self._change_access("add", access_file.salted({name: password}))

    async def delete_user(self, name: str) -> None:
        """Delete a user. As in Kafka, the user's ACLs and open connections remain."""
        await self._change_access("remove", access_file.salted({name: ""}))

    async def allow(self, /, principal: str, *operations: str, **resource: str | bool) -> list[Acl]:
        """Add ACLs that allow some operations, and return them. The cluster needs `authorizer.class.name`.

        Args:
            principal: Such as `"User:shop"`, or `"User:*"` for everyone.
            *operations: Kafka's names, such as `"Read"`, `"Describe"` or `"All"`.
            **resource: One of `topic`, `group`, `transactional_id` and `cluster=True`. Optionally `prefixed=True`,
                and the client's IP address as `host`.
        """
        return await self._add_acls({"allow": principal, "operations": list(operations), **resource})

    async def deny(self, /, principal: str, *operations: str, **resource: str | bool) -> list[Acl]:
        """Add ACLs that deny some operations, and return them. The arguments are those of `allow`."""
        return await self._add_acls({"deny": principal, "operations": list(operations), **resource})

    async def remove_acls(self, acls: Iterable[Acl]) -> None:
        """Remove ACLs that `allow`, `deny` or `acls` has returned."""
        await self._change_access("remove", Access(acls=frozenset(acls)))

    async def users(self) -> set[str]:
        """Return the names of the users."""
        return set(decode_access((await self._ask(verbs.access_get()))["access"].encode()).users)

    async def acls(self) -> set[Acl]:
        """Return all ACLs, each with one `principal`, `operation`, `resource_type` and `name`."""
        return set(decode_access((await self._ask(verbs.access_get()))["access"].encode()).acls)

    async def _add_acls(self, entry: dict[str, Any]) -> list[Acl]:
        acls = access_file.acls_of(entry)
        await self._change_access("add", Access(acls=frozenset(acls)))
        return acls

    async def _change_access(self, action: str, access: Access) -> None:
        await self._do(verbs.access_change(action=action, access=access_file.as_argument(access)))

    # --- clients and measurements

    def watch(
        self, expect: Mapping[str, str] | None = None, *, drain: str | None = None, **service: Unpack[WatchedOptions]
    ) -> Watch:
        """Return a context manager that checks the clients inside the block for lost and duplicated records.

        It yields a `Seen` object, whose results are available after the block.

        Args:
            expect: Another way to give `reads` and `writes`, such as `{"invoices": "orders"}`.
            drain: A timeout, such as `"60s"`. The end of the block waits that long for the output of every input,
                and fails without it. By default it waits 15 s, and an input without an output leaves it not judged.

        Raises:
            AssertionError: At the end of the block, unless the verdict is "passed", or the block names no topic and
                no client has written or read a record.
            ClusterError: If the cluster is external, or the arguments contradict each other. At the end of the block,
                if an expected topic does not exist, nobody read the input, or the two topics are swapped.
        """
        refuse_unknown(service, WatchedOptions, "watch")
        created = Watch(self, expect, drain=drain, **service)
        self.watches.append(created)
        return created

    async def load(self, rate: str = "200/s", *, topic: str | None = None) -> None:
        """Start, change or stop the write load of the prober, the built-in client that measures outages.

        Unless the load is stopped, wait for the first acknowledgement.

        Args:
            rate: Writes per second, such as `"200/s"`. `"0"` stops the load.
            topic: An existing topic to write to. By default the prober uses its own topic.
        """
        await self._do(verbs.load(rate_per_s=parse_load(rate), topic=topic))

    async def fill(self, topic: str, *, megabytes: float, within: str = LONGEST) -> None:
        """Write random records of 10 kB to all partitions of a topic, so that its replicas take time to move.

        Args:
            topic: An existing topic.
            megabytes: The size of all records together. Each replica stores its partition's share.
            within: The timeout.
        """
        self._require(FILES, "`fill`")
        if not 0 <= megabytes < math.inf:
            raise ClusterError(Code.USAGE, f"megabytes={megabytes} is not a size", "", "fill(topic, megabytes=10)")
        await self._ask(verbs.topics_describe(name=topic))
        with trio.move_on_after(self._timeout_ms(within) / 1000):
            return await filler.fill(parse_bootstrap(self.bootstrap), topic, megabytes * 1e6)
        raise NotInTime(f"{megabytes:g} MB to be written to {topic}", self._timeout_ms(within), await self.events())

    async def check(self) -> Checked:
        """Read back the prober's records, and verify the brokers' logs and leader epochs.

        Requires a running `load`. Call `steady` first, so that every acknowledged record is readable.

        Returns:
            The numbers of acknowledged, lost and duplicated records.

        Raises:
            AssertionError: If records are lost, duplicated, reordered or unreadable, if in-sync replicas differ, or if
                two brokers led a partition in the same epoch.
            ClusterError: If no load is running.
        """
        checked = await self._ask(verbs.check())
        view = await self.refresh()
        events = cast("list[event_types.Event]", await self.events(since=0))
        try:
            problems = await trio.to_thread.run_sync(problems_of, checked, view.status, events)
        except CorruptBatchError as error:
            problems = [f"the log of an in-sync replica of {checked['topic']} is damaged: {error}"]
        assert not problems, shown(problems)
        return Checked(checked["acked"], checked["lost"], checked["duplicates"], checked["unavailable_ms"], checked)

    async def last_check(self, since_ns: int, *, within_ms: float) -> RecordsChecked:
        """Wait until the prober has no pending writes and has read back its records. Unlike `check`, assert nothing.

        Args:
            since_ns: The start of the period to report on, as a value of `time.monotonic_ns()`.
            within_ms: After this many milliseconds, return the results so far.

        Returns:
            The prober's `records_checked` event.

        Raises:
            ClusterError: If no load is running.
        """
        return await self._ask(verbs.check(since_ns=since_ns, within_ms=within_ms))

    async def mark(self, label: str) -> None:
        """Add a `mark` event with this label to the event log. By default, later waits ignore earlier events."""
        self._since = await self.now()
        await self.emit({"event": "mark", "label": label})

    async def emit(self, event: Event) -> None:
        """Add a custom event to the event log. Its `"event"` key holds the name of the event."""
        await self._ask(verbs.emit(event=dict(event)))

    def metric(self, name: str, value: float) -> None:
        """Record a sample of a custom metric, declared with `@scenario(metrics=...)`."""
        self._record(name, value, "")

    # --- alerts

    def prometheus(
        self, *files: str | os.PathLike[str], labels: Mapping[str, str] = {}, scrape_interval: str = SCRAPE_INTERVAL
    ) -> AbstractAsyncContextManager[None]:
        """Return a context manager in which Prometheus evaluates rule files. In a scenario, declare `alerts` instead.

        The cluster needs the option `metrics`. The `labels` are added to all its series.
        """
        if self._monitor and self._monitor.history.began_ns:
            raise ClusterError(Code.CONFLICT, "Prometheus is running already", "", "give it all rule files at once")
        self._monitor = Monitor(self, Rules(AlertOptions(tuple(map(Path, files)), parse_ms(scrape_interval), labels)))
        return self._monitor

    async def alerted(self, name: str, fault: Fault | None = None, *, within: str = LONGEST) -> Alert:
        """Wait until an alert fires that was not active before `fault`, or else before Prometheus was ready.

        Raises:
            NotInTime: If it has not fired when `within` expires.
            ClusterError: If no rule has this name, or the rule is not judged, as when it is still pending.
        """
        monitor, period = self._watching(fault)
        monitor.rules.check_name(name)
        await monitor.until(lambda: monitor.history.fired(period, name), monitor.deadline_ns(within))
        if fired := monitor.fired(period, name):
            return fired[0]
        raise NotInTime(f"the alert {name} to fire", self._timeout_ms(within), await self.events())

    async def alerts(self, fault: Fault | None = None, *, cleared: bool = False) -> Alerts:
        """Wait until each pending alert has had its chance, and return those that `alerted` would find.

        With `cleared`, first give them some time to clear.

        Raises:
            ClusterError: If none has fired, but that proves nothing, as when Prometheus was not scraping.
        """
        monitor, period = self._watching(fault)
        await monitor.settle(cleared=cleared)
        return Alerts(monitor.fired(period), monitor.history.not_judged)

    def _watching(self, fault: Fault | None) -> tuple[Monitor, Period]:
        if not (self._monitor and self._monitor.history.began_ns):
            raise ClusterError(Code.USAGE, "no alert rules are evaluated", "", "--alerts FILE, or `prometheus(FILE)`")
        return self._monitor, Period(fault.raw["t_ns"] if fault else self._monitor.history.began_ns, over_ns=0)

    # --- requests to the supervisor

    async def _do[Reply](self, call: verbs.Call[Reply]) -> Reply:
        """Send a request that changes the cluster, then refresh the view. Later waits ignore earlier events."""
        self._since = await self.now()
        reply = await self._ask(call)
        await self.refresh()
        return reply

    async def _do_together(self, calls: Iterable[verbs.Call[Any]]) -> None:
        """Send several requests at once as `_do` does, and refresh the view once."""
        self._since = await self.now()
        async with trio.open_nursery() as nursery:
            for call in calls:
                nursery.start_soon(self._ask, call)
        await self.refresh()

    async def _offsets_topic_sized(self) -> None:
        if self._on_offsets_topic_sized is not None:
            await self._on_offsets_topic_sized()

    async def _undo(self, journal: Journal, report: Report = lambda step: None) -> None:
        await journal.undo(_SupervisedResources(self), report)

    async def _inject(self, call: verbs.Call[FaultsReply]) -> tuple[Fault, ...]:
        self._since = await self.now()
        reply = await self._ask(call)
        if "warning" in reply:
            self._absent_clients |= {raw["fault"]: (raw, reply["warning"]) for raw in reply["faults"]}
        return tuple(Fault.of(raw, self._since) for raw in reply["faults"])

    async def _choose(self, target: int | str) -> int | str:
        _check_is_no_fault(target)
        if target != "random":
            return target
        await self.refresh()
        assert self.live, "no live broker to choose from: await cluster.steady() first"
        return self.random.choice(sorted(self.live))


def _check_is_no_fault(target: object) -> None:
    """Raise ClusterError for `restart(fault)`, which is easily written after `writable(fault)`."""
    if isinstance(target, Fault):
        raise ClusterError(Code.NOT_FOUND, f"the fault {target.id} is not a target", "", "pass fault.target")


def _check_names_one(verb: str, target: int | str) -> None:
    """Raise ClusterError if `target` can match several processes, for methods that return a single `Fault`."""
    _check_is_no_fault(target)
    parts = [part for part in targets.parse(target) if not part.excluded]
    if len(parts) > 1 or parts[0].kind in ("all", "rack") or len(parts[0].ids) > 1:
        why = "a rack can have several brokers" if parts[0].kind == "rack" else ""
        do = f'kill_together("{target}")' if verb == "kill" else f"{verb} them one by one"
        raise ClusterError(Code.USAGE, f"{verb}({target!r}): the target must be a single process", why, do)


class Config:
    """Reads and changes the dynamic settings of a cluster. Available as `cluster.config`.

    A scope is `"cluster"`, `"broker:ID"`, `"topic:NAME"` or `"group:ID"`.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def get(self, scope: str = "cluster") -> dict[str, str]:
        """Return the settings that are explicitly set in `scope`, without defaults and inherited values."""
        reply = await self._cluster._ask(verbs.config_get(scope=scope))
        return dict(reply.get("config") or {})

    async def in_force(self, scope: str, name: str) -> str:
        """Return the effective value of a setting in `scope`, which may be inherited or the default."""
        (setting,) = (await self._cluster._ask(verbs.config_get(scope=scope, key=name)))["settings"]
        return str(setting["value"])

    async def set(self, scope: str, settings: Mapping[str, str], *, within: str = WITHIN) -> ConfigChange:
        """Change settings as `Cluster.configure` does, with a timeout of your choice."""
        cluster, stored = self._cluster, as_changes(settings)
        is_strict = "rejected" not in cluster._accepted
        if cluster._journal is not None:
            cluster._journal.note_settings(scope, stored, await self.get(scope))
        reply = await cluster._do(
            verbs.config_set(scope=scope, settings=stored, check=is_strict, within_ms=cluster._timeout_ms(within))
        )
        if scope == "cluster" and stored.keys() & SIZE_OF_OFFSETS_TOPIC:
            await cluster._offsets_topic_sized()
        if scope.startswith("group:"):
            cluster._configured_groups.add(scope.removeprefix("group:"))
        # The znode may also hold an invalid setting that somebody else has written.
        if is_strict and (own := [entry for entry in reply.get("rejected", ()) if entry["key"] in stored]):
            what = f"the brokers reject {own[0]['key']}={own[0]['value']}"
            raise ClusterError(Code.USAGE, what, own[0]["reason"], how_to_accept("rejected"))
        harmless = _note_on_tuning(stored)
        if reply.get("warning", "") not in ("", harmless) and "no-effect" not in cluster._accepted:
            code = Code.SCENARIO_BROKEN if cluster.external else Code.USAGE  # the plugin skips a test for the first
            raise ClusterError(code, reply["warning"], "", how_to_accept("no-effect"))
        applied = {int(applied["broker"]): float(applied["delay_ms"]) for applied in reply.get("applied", ())}
        for delay_ms in applied.values():
            cluster._record("config_delay_ms", delay_ms, "")
        return ConfigChange(scope, applied, tuple(reply.get("rejected", ())), reply.get("warning", ""))


def _note_on_tuning(settings: Mapping[str, str | None]) -> str:
    """Return the note on those ignored settings that a test cannot depend on, such as the number of threads."""

    def is_tuning(name: str, text: str) -> bool:
        rule = classify(name, text)
        return not (rule.instead or rule.differs) if rule else name in WITHOUT_EFFECT

    tuning = {name: text for name, text in settings.items() if text is not None and is_tuning(name, text)}
    return select(CLUSTER, tuning).note


class _SupervisedResources:
    """Undoes a journal through the supervisor, so that its guards apply. See `undo.Resources`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def topic_ids(self) -> dict[str, None]:
        return dict.fromkeys(topic["name"] for topic in (await self._cluster.refresh()).status["topics"])

    async def delete_topic(self, name: str) -> None:
        await self._cluster.delete_topic(name)

    async def own_settings(self, scope: str) -> Settings:
        return await self._cluster.config.get(scope)

    async def change_settings(self, scope: str, settings: Settings) -> None:
        await self._cluster._ask(verbs.config_set(scope=scope, settings=dict(settings), check=False))
