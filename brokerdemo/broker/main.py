"""The broker process: binds its listeners, joins the cluster, and serves until it is stopped.

Three lifetimes are nested:

    process            the ports, event channel, replicas and signal handlers
      session          replaced on expiry; the supervisor first gets its id and password, for the death certificate
        registration   /workers/<id> with one broker epoch: replica roles, dynamic settings, controller candidacy

* The ports are bound before the broker registers, so that no client is sent to a closed port.
* On SIGTERM, SIGINT or `stop` on the channel, the broker hands over its leaderships, closes the session and exits.
* When its session expires, the broker emits `broker_fenced` and registers again under a new broker epoch.
* A broker that its disk or its link keeps from serving gives up its session, so that others take over its roles.
* A broker whose disk fails shuts down as on a signal, so that others take over its partitions.
* No log is opened before the data directory is checked and claimed. A clean shutdown syncs all logs.

The exit code is 0 after a normal stop; 4 if the broker id, a port or the directory is in use, or the data belongs to
another cluster or broker; and 7 if the address or the disk is unusable.

Kafka counterpart: KafkaServer.
"""

import errno
import gc
import signal
import sys
import tempfile
import uuid
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

import coordination
from brokerdemo.broker import identity, znodes
from brokerdemo.broker.config.config_znodes import read_config
from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.config.settings_watch import ConfigWatch
from brokerdemo.broker.controller.controller_loop import ControllerLoop
from brokerdemo.broker.coordinator.broker_requests import BrokerRequests
from brokerdemo.broker.coordinator.group_coordinator_service import GroupCoordinatorService
from brokerdemo.broker.coordinator.transaction_coordinator_service import (
    TransactionCoordinatorService,
)
from brokerdemo.broker.coordinator.transaction_verifier import TransactionVerifier
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.membership.controlled_shutdown import hand_over
from brokerdemo.broker.membership.data_directory import LOCK_FILE, OWNER_FILE, DataDirectory, ForeignDirectoryError
from brokerdemo.broker.membership.fence import SILENCE, Fence, watch_clock
from brokerdemo.broker.membership.registration import (
    OUTCOME_UNKNOWN,
    IdTakenError,
    register,
    update_registration,
    watch_registration,
)
from brokerdemo.broker.membership.watchdog import Watchdog
from brokerdemo.broker.metadata.metadata_cache import CurrentTopics, MetadataCache
from brokerdemo.broker.migrations import migrate
from brokerdemo.broker.replication.metadata_watch import MetadataWatch
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.replication.stray_logs import delete_stray_logs
from brokerdemo.broker.sample import sample_of
from brokerdemo.broker.security.access_values import UnusableAccessError
from brokerdemo.broker.security.access_watch import AccessWatch
from brokerdemo.broker.serving import listener
from brokerdemo.broker.serving.hanging_transactions import HangingTransactions
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.broker.serving.request_log import RequestLog
from brokerdemo.broker.serving.sasl_tls_connection import Security
from brokerdemo.broker.settings.authorizer import authorizer_values
from brokerdemo.broker.settings.definitions import (
    ADVERTISED_LISTENERS,
    BROKER_RACK,
    LOG_LEVEL,
    SESSION_TIMEOUT_MS,
    SETTINGS,
    check_listeners,
    start_values,
)
from brokerdemo.broker.settings.model import BROKER, Settings
from brokerdemo.broker.settings.startup import StartSettings
from brokerdemo.broker.timers import Timers
from brokerdemo.broker.znodes import Worker
from brokerdemo.common import logs
from brokerdemo.common.errors import ClusterError, Code, errno_name
from brokerdemo.common.listeners import LOOPBACK, PLAINTEXT, is_loopback
from brokerdemo.kafka.client.connection import PLAIN_PORT
from coordination.durable_file import replace_file
from coordination.exception_groups import first_leaf
from coordination.storage.directory_lock import DirectoryLock
from coordination.storage.errors import DirectoryLockedError, StorageError
lazy from brokerdemo.broker.metrics import MetricsEndpoint
lazy from brokerdemo.common.event_types import DiskFailed

# Replies of the coordination service pass from kazoo's thread to trio's, and a busy thread holds the GIL for CPython's
# switch interval, 5 ms by default. On a busy machine with 2 cores, this shorter interval cuts the time to read the
# controller's view from 8.4 ms to 5 ms.
SWITCH_INTERVAL_S = 0.0005
# With CPython's default of 700, garbage collection took a quarter of the CPU time to open 10,000 replicas.
GC_THRESHOLD = 10_000
# The session timeouts until a session without heartbeats has expired: the last one may be slow, and servers round up.
EXPIRY_TIMEOUTS = 2

ELIGIBLE_LEADERS_SINCE = 4  # major version of Kafka


def run(start: StartSettings, log_level: str | None = None, *, ack_table_fd: int | None = None) -> int:
    """Run a broker in this process until it is stopped, and return the exit code. Safe to call in a forked child.

    If neither `log_level` nor `start.log_file` is given, the caller must have set up logging. `ack_table_fd` is
    the memory in which a supervisor reads what the broker has acknowledged.
    """
    if log_level is not None:
        logs.set_up(process=f"broker {start.broker_id}", level=logs.LEVELS[log_level])
    elif start.log_file is not None:
        logs.set_up(process=f"broker {start.broker_id}", file=start.log_file)
    channel = Channel(start.broker_id, start.channel_fd, ack_table_fd)
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    gc.set_threshold(GC_THRESHOLD)
    try:
        if start.data_dir is not None:
            DirectoryLock(Path(start.data_dir), LOCK_FILE)  # held until the process exits
            migrate(Path(start.data_dir))
        code = trio.run(_process, start, channel)
    except* StorageError as group:
        code = Code.CONFLICT if group.subgroup(DirectoryLockedError) else Code.ENVIRONMENT
        _give_up(channel, code, f"broker {start.broker_id} cannot start: {first_leaf(group)}")
    finally:
        channel.flush_log()
    return code


async def _process(start: StartSettings, channel: Channel) -> int:
    stop = trio.Event()
    code: int = Code.OK
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(channel.drain)
            nursery.start_soon(channel.listen, stop)

            async def on_signal() -> None:
                async for _ in signals:
                    stop.set()

            nursery.start_soon(on_signal)
            code = await Broker(start, channel).run(stop)
            nursery.cancel_scope.cancel()
    return code


def owner_of(start: StartSettings) -> str:
    """Return the id of this broker's data directory, generating and storing it at the first start.

    Raise OSError if it cannot be stored.
    """
    if start.owner is not None:
        return start.owner
    if start.data_dir is None:
        return str(uuid.uuid4())
    path = Path(start.data_dir) / OWNER_FILE
    try:
        kept = path.read_text(errors="replace").strip()  # a power cut may have left garbage, which serves as well
    except FileNotFoundError:
        kept = ""
    if kept:
        return kept
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    made = str(uuid.uuid4())
    replace_file(path, made + "\n", sync=False)
    return made


def _give_up(channel: Channel, code: int, message: str) -> int:
    channel.log("error", "broker_gives_up", reason=message, exit_code=int(code))
    print(f"error: {message}", file=sys.stderr)
    return code


class Broker:
    """One broker process. `channel` carries its events to the supervisor."""

    def __init__(self, start: StartSettings, channel: Channel) -> None:
        self._start = start
        self._id = start.broker_id
        self._channel = channel
        self._incarnation = str(uuid.uuid4())
        self._fence = Fence(self._report_fenced, is_off=not start.fences)
        channel.before_emit = self._fence.check
        self._controller_loop: ControllerLoop | None = None
        self._watchdog: Watchdog | None = None
        self._disk_failure = ""
        self._serves_while_fenced = start.like_kafka
        self.metadata = MetadataCache(
            takes_shortcuts=not start.like_kafka,
            has_eligible_leaders=start.like_kafka and start.kafka_version >= ELIGIBLE_LEADERS_SINCE,
        )
        self._topics = CurrentTopics(self.metadata)
        self._timers = Timers()

    def _report_fenced(self, reason: str) -> None:
        self._channel.emit(
            {
                "event": "broker_fenced",
                "broker": self._id,
                "reason": reason,
                "deleted_znode": self._fence.deleted_znode,
                "has_session": self._fence.has_session,
                "keeps_serving": self._serves_while_fenced,
            }
        )

    def may_serve(self) -> bool:
        """Return False while the broker is fenced. Handlers check this before acknowledging or serving records.

        With `--like-kafka`, a fenced broker keeps serving until it learns of its successors, or closes its logs.
        """
        self._fence.check()
        return self._serves_while_fenced or not self._fence.fenced

    async def run(self, stop: trio.Event) -> int:
        """Serve until `stop` is set or a fatal error occurs, and return the exit code."""
        self._stop = stop
        if self._start.data_dir is not None:
            return await self._run(self._start.data_dir)
        with tempfile.TemporaryDirectory(prefix=f"broker-{self._id}-", ignore_cleanup_errors=True) as data_dir:
            return await self._run(data_dir)

    async def _run(self, data_dir: str) -> int:
        start = self._start
        try:
            self.metadata.key = identity.Key(start.key_file) if start.key_file else None
            self._owner = owner_of(start)
            request_log = RequestLog(start.request_log, self._id, self.metadata) if start.request_log else None
            sockets = {name: await listener.bind(start.host_of(name), port) for name, port in start.ports.items()}
            metrics_sockets = [] if start.metrics_port is None else await listener.bind(LOOPBACK, start.metrics_port)
        except ClusterError as error:
            return _give_up(self._channel, error.code, f"broker {self._id} cannot start: {error}")
        except OSError as error:
            return _give_up(
                self._channel,
                Code.CONFLICT if error.errno == errno.EADDRINUSE else Code.ENVIRONMENT,
                f"broker {self._id} cannot start: {error.filename or data_dir}: {error.strerror}",
            )
        ports = {name: listener.port_of(bound) for name, bound in sockets.items()}  # port 0 lets the system choose
        port = ports.pop(PLAINTEXT)
        secure_port = ports.pop(start.secure_listener, 0)
        start = self._start = replace(start, port=port, secure_port=secure_port, listener_ports=ports)
        self._live = LiveSettings(start_values(start), self._id)
        self._worker = Worker(*start.advertised()[PLAINTEXT], start.rack, self._owner, self._incarnation, secure_port)
        self._worker = replace(self._worker, is_bound_to_loopback=is_loopback(start.host))
        self._directory = DataDirectory(Path(data_dir), self._id, self._incarnation)
        code: int = Code.OK
        async with trio.open_nursery() as nursery:
            self._wire(data_dir, request_log, nursery)
            for metrics_socket in metrics_sockets:
                metrics = MetricsEndpoint(self._apis, self._is_controller, self._stop.is_set)
                nursery.start_soon(metrics.serve, metrics_socket)
            nursery.start_soon(self._timers.run)
            nursery.start_soon(self.replicas.run)
            for name, bound in sockets.items():
                security = Security(self._apis, str(start.security_dir)) if name == start.secure_listener else None
                nursery.start_soon(listener.serve, name, bound, self._apis, security)
            nursery.start_soon(watch_clock, self._fence)
            nursery.start_soon(self._end_on_stop, nursery.cancel_scope)
            code = await self._sessions()
            self._serves_while_fenced = False
            nursery.cancel_scope.cancel()
        if self._disk_failure:
            return _give_up(
                self._channel,
                Code.ENVIRONMENT,
                f"broker {self._id} stops: {self._disk_failure}. Free space or replace the disk, then start it again",
            )
        if code == Code.OK and start.data_dir is not None:
            try:
                await trio.to_thread.run_sync(self._directory.close)
            except OSError as error:
                self._channel.log("warning", "logs_not_synced", reason=str(error))
        return code

    def _wire(self, data_dir: str, request_log: RequestLog | None, nursery: trio.Nursery) -> None:
        """Create the components that serve clients and live as long as the process."""
        self.replicas = ReplicaManager(
            self._id, data_dir, self._channel, self.metadata, self._live, nursery, may_serve=self.may_serve
        )
        self.replicas.disk_failed = self._on_disk_failure
        self.replicas.is_fenced = lambda: self._fence.fenced
        shared = self.replicas, self._timers, nursery
        brokers = BrokerRequests(self._id, self.metadata, nursery)
        transactions = TransactionCoordinatorService(*shared, brokers, self._topics, self._live)
        has_key = self.metadata.key is not None
        self._apis = KafkaApis(
            channel=self._channel,
            live=self._live,
            access=AccessWatch(self._channel, self._owner, has_key=has_key, like_kafka=self._start.like_kafka),
            metadata=self.metadata,
            replica_manager=self.replicas,
            groups=GroupCoordinatorService(*shared, self._live, self._topics),
            transactions=transactions,
            verifier=TransactionVerifier(self.replicas, transactions, brokers),
            broker_requests=brokers,
            timers=self._timers,
            request_log=request_log,
        )
        self._apis.access.listeners.append(lambda access: self._live.add_start_values(authorizer_values(access)))
        self._channel.take_sample = partial(sample_of, self._apis)
        nursery.start_soon(HangingTransactions(self._apis).run)
        nursery.start_soon(self.replicas.checker.run, brokers.ask_replica)

    async def _end_on_stop(self, everything: trio.CancelScope) -> None:
        await self._stop.wait()
        self._channel.emit({"event": "broker_stopping", "broker": self._channel.broker_id})
        await hand_over(self._apis.session, self.replicas)
        self._channel.last_writes(self._apis.producer_activity.collect(), self._apis.consumer_activity.collect())
        if self._controller_loop is not None:
            self._controller_loop.reason_to_end = "stopping"
        self._fence.detach()
        self._serves_while_fenced = False
        everything.cancel()

    def _on_disk_failure(self, reason: str) -> None:
        """Report a failed read or write, and stop. Call this while handling the error."""
        if not self._stop.is_set():
            failed: DiskFailed = {"event": "disk_failed", "broker": self._channel.broker_id, "reason": reason}
            if (name := errno_name(sys.exception())) is not None:
                failed["errno"] = name
            self._channel.emit(failed)
            self._disk_failure = reason
            self._stop.set()

    # --- sessions

    async def _sessions(self) -> int:
        """Open a new session whenever the current one ends. Return an exit code after a fatal error."""
        code: int | None = None
        while code is None:
            try:
                timeout_ms = self._live.present.get(SESSION_TIMEOUT_MS)
                async with (
                    identity.connect(self._start.connect, self.metadata.key, session_timeout_ms=timeout_ms) as zk,
                    trio.open_nursery() as nursery,
                ):
                    if self._apis.access.is_needed:
                        nursery.start_soon(self._apis.access.run, zk)
                    await self._session(zk)
            except* coordination.NotConnectedError as group:
                self._channel.log("warning", "coordination_unreachable", reason=str(first_leaf(group)))
            except* coordination.SessionExpiredError:
                await self._on_session_lost()
            except* (IdTakenError, ForeignDirectoryError) as group:
                code = _give_up(self._channel, Code.CONFLICT, str(first_leaf(group)))
            except* UnusableAccessError as group:
                code = _give_up(self._channel, Code.ENVIRONMENT, f"broker {self._id} stops: {first_leaf(group)}")
            except* coordination.NoAuthError as group:
                why = f"{first_leaf(group)}. If the cluster has users or an authorizer, give its key with --key FILE"
                code = _give_up(self._channel, Code.ENVIRONMENT, f"broker {self._id} cannot use the znodes: {why}")
            except* (coordination.AuthFailedError, coordination.RemoteProtocolError) as group:
                code = _give_up(
                    self._channel,
                    Code.ENVIRONMENT,
                    f"broker {self._id} cannot use the coordination service at {self._start.connect}: "
                    f"{first_leaf(group)}. Check the address and what runs there",
                )
            finally:
                self._fence.detach()
                self._watchdog = None
        return code

    async def _on_session_lost(self) -> None:
        """Fence the broker and report the loss. If the watchdog has given the session up, wait for it to expire."""
        self._fence.fence("the session expired")
        given_up = self._watchdog.given_up if self._watchdog else None
        if given_up is None:
            self._channel.emit({"event": "session_expired", "broker": self._id})
            return
        reason = f"waited {given_up['blocked_ms']} ms for {given_up['waiting_for']}"
        self._channel.log("warning", "session_given_up", reason=reason)
        # A new session would replace the znodes of the old one, including /master, before another broker could.
        await trio.sleep(EXPIRY_TIMEOUTS * self._fence.limit_s / SILENCE)

    async def _session(self, zk: coordination.Client) -> None:
        self._channel.certificate(zk.session_id, zk.session_password.reveal())
        key = self.metadata.key
        self.metadata.login = key.login if key and zk.default_acl else PLAIN_PORT
        if self._start.like_kafka:
            zk.ping_often()  # otherwise a failover could take only 6 s, which is less than any of Kafka's
        self._watchdog = Watchdog(self._fence, zk, self._channel, self._has_successor)
        try:
            self.metadata.cluster_id = await self._directory.join(zk)
        except OSError as error:
            raise StorageError(f"cannot use {self.replicas.data_dir}: {error}") from error
        await self._read_advertised_listeners(zk)
        while True:
            intact_since, clean_since = await self._directory.continuity(zk)
            self._worker = replace(
                self._registration(self._live.present),
                intact_since=intact_since,
                clean_since=clean_since if self.metadata.has_eligible_leaders else 0,
            )
            registration = await register(
                zk, self._id, self._worker, patience_s=self._live.present.get(SESSION_TIMEOUT_MS) / 1000
            )
            await self._directory.claim(zk, self._worker, registration.epoch)
            if possible_loss := self._directory.possible_loss:
                self._channel.log("warning", "records_may_be_lost", reason=possible_loss)
            self.replicas.registered(registration.epoch)
            self._fence.attach(zk)
            zk.abandon_session_if(self._watchdog.gives_up)
            self._channel.emit(
                {
                    "event": "broker_registered",
                    "broker": self._channel.broker_id,
                    "zxid": registration.epoch,
                    "incarnation": self._incarnation,
                    "host": self._worker.host,
                    "port": self._start.port,
                    "secure_port": self._start.secure_port,
                    "listener_ports": dict(self._start.listener_ports),
                    "replaced": registration.replaced,
                    "session_timeout_ms": zk.session_timeout_ms,
                }
            )
            await self._registered(zk, registration.epoch)

    async def _read_advertised_listeners(self, zk: coordination.Client) -> None:
        """Apply a stored `advertised.listeners` before the broker registers, so that no client gets an old address."""
        path = znodes.broker_config_path(self._id)
        if path in self._live.znodes:
            return  # an earlier session of this process has read it
        stored = (await read_config(zk, path))[0].config
        values, _ = SETTINGS.check(BROKER, {key: stored[key] for key in stored.keys() & {ADVERTISED_LISTENERS.name}})
        if values and not check_listeners(values, self._live.start):
            self._live.put(path, values)

    async def _registered(self, zk: coordination.Client, epoch: int) -> None:
        """Run everything that depends on one registration. Returns when the broker has to register again."""
        self._controller_loop = controller_loop = ControllerLoop(
            zk,
            broker_id=self._id,
            worker=self._worker,
            channel=self._channel,
            fence=self._fence,
            live=self._live,
            metadata=self.metadata,
            cached_view=lambda: metadata.controller_view(),
            counters=self._apis.counters,
        )
        config = ConfigWatch(zk, self._live, self._channel, partial(self._apply_settings, zk))
        metadata = MetadataWatch(
            zk, self.metadata, self.replicas, self._channel, controller_loop.state_read, config.wait_for_topic
        )
        path = znodes.worker_path(self._id)

        def unfenced() -> None:
            self._channel.emit({"event": "broker_unfenced", "broker": self._channel.broker_id, "zxid": epoch})
            self.metadata.notify()  # wake the requests that were held while the broker was fenced

        self._apis.session = self._topics.session = self.replicas.cleaner.session = zk
        self.metadata.complete = False
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(config.run_when_complete, controller_loop.run)
                nursery.start_soon(config.run_when_complete, metadata.run)
                nursery.start_soon(self.metadata.watch_draining, zk)
                nursery.start_soon(self.replicas.isr_writer.run, zk)
                nursery.start_soon(delete_stray_logs, zk, self.replicas)
                nursery.start_soon(config.run)
                await watch_registration(zk, self._fence, path, epoch, self._owner, unfenced)
                self._controller_loop.reason_to_end = "its registration is gone"
                nursery.cancel_scope.cancel()
        finally:
            self._controller_loop = None
            self._apis.session = self._topics.session = self.replicas.cleaner.session = None

    def _is_controller(self) -> bool:
        self._fence.check()  # a scrape may be the first thing that runs after a pause
        return self._controller_loop is not None and self._controller_loop.is_active

    def _has_successor(self) -> bool:
        """Return True if another broker could take over. The watchdog calls this from the connection thread."""
        return not self.metadata.brokers.keys() <= {self._id}

    async def _apply_settings(self, zk: coordination.Client, old: Settings, new: Settings) -> None:
        if new.get(LOG_LEVEL) != old.get(LOG_LEVEL):
            logs.set_level(new.get(LOG_LEVEL))
        if new.get(SESSION_TIMEOUT_MS) != old.get(SESSION_TIMEOUT_MS):
            self._fence.expect_session_timeout(new.get(SESSION_TIMEOUT_MS))
            await self._apis.access.expect_session_timeout(new.get(SESSION_TIMEOUT_MS))
            try:
                await zk.set_session_timeout(new.get(SESSION_TIMEOUT_MS))
                # The server may grant a different timeout than the one requested.
                self._channel.emit(
                    {
                        "event": "session_timeout_changed",
                        "broker": self._channel.broker_id,
                        "session_timeout_ms": zk.session_timeout_ms,
                    }
                )
            except OUTCOME_UNKNOWN as error:
                # The client requests the new timeout again when it reconnects.
                self._channel.log("warning", "setting_applied_late", reason=str(error))
        if any(new.get(setting) != old.get(setting) for setting in (BROKER_RACK, ADVERTISED_LISTENERS)):
            self._worker = self._registration(new)
            await update_registration(zk, self._id, self._worker)

    def _registration(self, settings: Settings) -> Worker:
        """Return the value of /workers/<id> with the rack and the advertised addresses of these settings."""
        advertised = self._start.advertised(settings.get(ADVERTISED_LISTENERS))
        return replace(self._worker, rack=settings.get(BROKER_RACK)).advertising(advertised)
