"""`Lifecycle`: what the plugin does to a cluster before and after each test. Tests see only its `Brokers`."""

import gc
import os
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import trio

from brokerdemo.cluster.control_socket import verbs
from brokerdemo.common.errors import ClusterError
from brokerdemo.common.redaction import secrets_of
from brokerdemo.kafka.client.undo import Journal, Snapshot
from brokerdemo.testing.harness.clients.watch import WatchStart
from brokerdemo.testing.harness.control import isolation, unmet
from brokerdemo.testing.harness.fixtures import failure_report
from brokerdemo.testing.harness.fixtures.synchronous_cluster import Brokers
from brokerdemo.testing.harness.fixtures.synchronous_cluster import __tracebackhide__ as __tracebackhide__
from brokerdemo.testing.harness.programs.program import client_access
from coordination.exception_groups import first_leaf

SERVICE_STOPS_WITHIN = "5s"


class Lifecycle:
    """Records the state of a cluster before each test, and restores it afterwards."""

    def __init__(self, brokers: Brokers, *, isolate: bool = True, load_per_s: int = 0) -> None:
        self.brokers = brokers
        self.isolate = isolate
        """If True, all changes are undone after each test. If False, only topics with generated names are deleted."""
        self.kept = False
        """True if a session-scoped fixture uses the cluster. Existing topics then keep their records between tests."""
        self.is_in_test = False
        self.failed = False
        """True if the current test has failed."""
        self.test_start = WatchStart(0, 0, {})
        self.undone: list[str] = []
        """What the cleanups have done with a journal, such as "deleted the topic orders"."""
        self._aio = brokers.aio
        self._load_per_s = load_per_s  # the load with which each test begins
        self._first: Snapshot | None = None
        self._before: Snapshot | None = None
        self._ids_before: tuple[int, ...] = ()
        self._port_changes = Counter[int]()
        self._change_zxid = 0
        self._services_before = 0

    def _run[**P, T](self, work: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs) -> T:
        return self.brokers._run(partial(work, *args, **kwargs))

    def keep(self) -> None:
        """Mark the cluster as used by a session-scoped fixture."""
        self.kept = True

    def stop_services(self, *, keep: int = 0) -> None:
        """Stop all but the first `keep` services."""
        while len(self.brokers.services) > keep:
            self.brokers.services.pop().stop(SERVICE_STOPS_WITHIN)

    def begin_test(self) -> None:
        """Record the topics, groups and settings that `clean_up` will restore."""
        self.failed, self._services_before = False, len(self.brokers.services)
        self._aio.unique_topics.clear()  # keep the topics of session-scoped fixtures
        self._aio._absent_clients.clear()
        self._aio._configured_groups.clear()
        self.brokers.refresh()
        if self.isolate:
            now = self._run(isolation.snapshot, self._aio)
            self._first, self._ids_before = self._first or now, self._aio.brokers
            self._port_changes = isolation.port_changes(self._aio)
            self._before = now if self.kept else now.limited_to(self._first)
            if now.topics.keys() - self._before.topics.keys() or now.groups - self._before.groups:
                self._undo()  # a client that the previous test left running has created them
            if self.kept:
                self._change_zxid = self._run(isolation.last_change_zxid, self._aio)
                self._aio._on_offsets_topic_sized = partial(isolation.discard_unused_offsets_topic, self._aio)
        self.test_start = self._run(WatchStart.now, self._aio)
        self._aio.watches.clear()
        if self._load_per_s:
            self.brokers.load(f"{self._load_per_s}/s")

    @contextmanager
    def outliving_test(self) -> Iterator[None]:
        """Exempt what the block creates from the cleanup, because a session-scoped fixture starts during a test."""
        if trio.lowlevel.in_trio_run():  # no blocking method works here
            yield
            return
        services = self.brokers.services
        before = self._before and self._run(isolation.snapshot, self._aio)
        service_count, topic_count = len(services), len(self._aio.unique_topics)
        port_changes = before and isolation.port_changes(self._aio)
        was_unchanged = before and self._run(isolation.last_change_zxid, self._aio) == self._change_zxid
        yield
        self._services_before += len(services) - service_count
        services[:] = services[service_count:] + services[:service_count]
        del self._aio.unique_topics[topic_count:]
        if self._before and before:
            self._before = self._before.with_changes(before, self._run(isolation.snapshot, self._aio))
            if isolation.port_changes(self._aio) != port_changes:
                self._port_changes = isolation.port_changes(self._aio)
            if was_unchanged:
                self._change_zxid = self._run(isolation.last_change_zxid, self._aio)

    def unmet(self) -> list[tuple[str, str]]:
        """Return the name and the sentence of each finding about something that the test has asked for in vain."""
        accepted = {name for service in self.brokers.services for name in service._accepted}
        with suppress(ClusterError, OSError):  # the cleanup reports what has happened to the supervisor
            found = self._run(unmet.findings, self._aio, self.test_start.seq)
            return [(name, sentence) for name, sentence in found if name not in accepted]
        return []

    def secrets(self) -> set[str]:
        """Return the values that a report must not show: those of the environment, the login and the services."""
        of_services = (service._secrets for service in self.brokers.services)
        return secrets_of("", os.environ | client_access(self._aio)[1]).union(*of_services)

    def explain(self, test: str, reports: Path, failure: str = "") -> str:
        """Mark the test as failed, and return the `brokers` section of its report.

        The HTML report, the events and the logs are saved in a subdirectory of `reports`. `failure` is pytest's own
        description of the failure.
        """
        self.failed = True
        verdicts = [watch.seen.as_json() for watch in self._aio.watches if watch.seen.is_known]
        diagnosis = self._run(failure_report.diagnose, self._aio, self.test_start, verdicts)
        return failure_report.save(self.brokers.name, test, failure, diagnosis, reports, self.brokers.services)

    def clean_up(self) -> str:
        """Heal the cluster and undo the test's changes. Return an error message, or an empty string on success."""
        # Finalize clients that are only kept alive by a reference cycle, such as the traceback in `pytest.raises`.
        # Otherwise they would auto-create the deleted topics again during the next test.
        gc.collect()
        try:
            with self._aio._cleaning_up():
                self._clean_up()
        except Exception as error:
            return _message_of(error)
        return ""

    def needs_replacement(self) -> bool:
        """Return True if the test has removed a broker or left a log damaged, which a cleanup may not undo."""
        return bool(set(self._ids_before) - set(self._aio.brokers) or self._aio.view.status.get("damaged"))

    def _clean_up(self) -> None:
        self.stop_services(keep=self._services_before)
        self.brokers.refresh()
        if self.needs_replacement() and not self.kept:
            return  # the cluster is replaced
        if (missing := len(self._ids_before) - len(self._aio.brokers)) > 0:
            self._run(self._aio._resume_everything, wait=False)
            self._run(self._aio._do, verbs.add(brokers=missing))
        if self._before is None:
            self.brokers.heal()
        else:
            self._run(isolation.heal, self._aio, self._before)
            self._run(isolation.restore_ports, self._aio, self._port_changes)
            if self.kept and not self._before.groups:
                self._run(isolation.discard_altered_offsets_topic, self._aio, self._before, self._change_zxid)
        self.brokers.load("0")
        if self.isolate:
            self._undo()
            self._remove_added_brokers()
        else:
            self._run(self._aio._undo, self._own_changes(), self.undone.append)
        self.brokers.steady(leaders=False)

    def _own_changes(self) -> Journal:
        """Return what the cleanup undoes without isolation: the topics whose names `topic` has generated."""
        return Journal(topics=dict.fromkeys(self._aio.unique_topics))

    def _remove_added_brokers(self) -> None:
        """Remove the brokers that the test has added. Call this once its topics, which may need them, are deleted."""
        # New brokers have the highest ids. One that replaces a removed broker stays.
        if self._ids_before and (added := sorted(self.brokers.brokers)[len(self._ids_before) :]):
            self._run(self._aio._do, verbs.remove(targets=added, drain=True))
            self.brokers.steady(leaders=False)
            self._undo()  # the topics whose replicas the drain has moved

    def _undo(self) -> None:
        """Restore the topics, groups and settings that `begin_test` recorded."""
        if self._before is not None:
            self._run(isolation.restore, self._aio, self._before, keep_records=self.kept)


def _message_of(error: BaseException) -> str:
    error = first_leaf(error)
    return str(error) if isinstance(error, AssertionError | ClusterError) else f"{type(error).__name__}: {error}"
