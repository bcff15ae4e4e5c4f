"""`ClusterSpec` describes a new, a running or an external cluster, and `open_cluster` opens any of them.

Callers ask the spec what the cluster lacks and how long its failovers take, instead of testing its options.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from typing import Any, Self

from brokerdemo.broker.settings.like_kafka import patience_ms
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import AsyncControlClient, ControlClient
from brokerdemo.cluster.external.commands import PATIENCE_MS, ExternalOptions
from brokerdemo.cluster.external.requirements import ONLY_HERE
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.durations import format_ms
from brokerdemo.kafka.client.connection import PLAIN_PORT
from brokerdemo.kafka.client.security_settings import Login
lazy from brokerdemo.cluster.external import supervisor
lazy from brokerdemo.cluster.external.drill_report import DrillReport
lazy from brokerdemo.cluster.external.journal import JournalFile
lazy from brokerdemo.cluster.external.supervisor import Needs
lazy from brokerdemo.testing.harness.control import fresh_cluster
lazy from brokerdemo.testing.harness.control.cluster import Cluster

_TIMING = ("like_kafka", "session_timeout_ms", "certificates")


@dataclass(frozen=True, slots=True)
class ClusterSpec:
    """The description of a cluster. By default it is a new one, which is removed after its use."""

    options: UpOptions = field(default_factory=UpOptions)
    external: ExternalOptions | None = None
    """An external cluster to use instead, and to restore afterwards. Only the name and the seed of `options` apply."""
    is_running: bool = False
    """True if a cluster with these `options` has been started already, and is to keep running."""

    @classmethod
    def of_running(cls, name: str) -> Self:
        """Describe the timing of a running cluster. Raise ClusterError if it does not respond."""
        status = ControlClient(state_dir.select(name).socket_path).call(verbs.status())
        timing = {key: value for key, value in status.items() if key in _TIMING}
        return cls(is_running=True).changed(name=name, **timing)

    def changed(self, **options: Any) -> Self:
        """Return this spec with other values for some fields of its `options`."""
        return replace(self, options=replace(self.options, **options))

    def lacks(self, need: str) -> bool:
        """Return True if the cluster cannot meet a need, such as `"network"`. See `external/requirements.py`."""
        return self.external is not None and need in ONLY_HERE

    @property
    def login(self) -> Login:
        """How our own clients log in. Our brokers always have a listener that needs no login."""
        return self.external.login if self.external else PLAIN_PORT

    @property
    def has_quotas(self) -> bool:
        """True if the brokers may throttle a client without a fault."""
        return self.external is not None

    @property
    def has_kafka_timing(self) -> bool:
        """True if the cluster is Apache Kafka or the like, or has Kafka's defaults."""
        return self.external is not None or self.options.like_kafka

    @property
    def fails_over_slowly(self) -> bool:
        """True if even a crash is noticed only when the broker's session expires, for lack of a death certificate."""
        return self.lacks("coordination") or not self.options.certificates

    @property
    def timing(self) -> str:
        """The timing of failovers in words, for the first line of a run."""
        if self.external:
            return "that of the external cluster"
        if not self.fails_over_slowly:
            return "quick failovers"
        failovers = f"failovers after {format_ms(self.options.session_timeout_ms)}"
        return f"Apache Kafka's, with {failovers}" if self.options.like_kafka else failovers

    @property
    def failover_within_ms(self) -> int:
        """How long clients may need to follow a failover that waits for a session to expire."""
        return PATIENCE_MS if self.external else patience_ms(self.options.session_timeout_ms)

    @property
    def min_timeout_ms(self) -> int:
        """The lower bound for the timeouts that a test or a scenario has left at their defaults."""
        return self.failover_within_ms if self.has_kafka_timing else 0


@contextmanager
def open_cluster[Handle: Cluster](
    spec: ClusterSpec,
    handle: type[Handle],
    needs: Needs | None = None,
    on_report: Callable[[DrillReport], object] = lambda report: None,
    journal_file: JournalFile | None = None,
    **arguments: Any,
) -> Iterator[Handle]:
    """Start, find or supervise a cluster for the time of a block, and yield `handle(client, **arguments)` for it.

    The argument `patience_ms` is the spec's `min_timeout_ms` by default. `needs`, `on_report` and `journal_file` apply
    to an external cluster; see `supervised`. Raises ClusterError.
    """
    name, arguments = spec.options.name, {"patience_ms": spec.min_timeout_ms, **arguments}
    with ExitStack() as stack:
        if spec.external:
            needs = needs or supervisor.Needs()
            supervised = supervisor.supervised(spec.external, needs, name, spec.options.seed, on_report, journal_file)
            place, arguments["client_settings"] = stack.enter_context(supervised), spec.external.client_settings
        elif spec.is_running:
            place = state_dir.select(name)
        else:
            place = state_dir.layout(stack.enter_context(fresh_cluster.fresh_cluster(spec.options)))
        yield handle(AsyncControlClient(place.socket_path), **arguments)
