"""The metrics reported by `mntr` and /metrics, under ZooKeeper's names.

Each metric has the same meaning as in ZooKeeper. Metrics that do not apply to this server, such as the sizes of
ZooKeeper's internal queues, are omitted.

ZooKeeper counterparts: ServerMetrics, MonitorCommand and DefaultMetricsProvider.
"""

import os
import resource
from collections.abc import Iterator
from typing import Final, NamedTuple

from coordination.errors import MarshallingError
from coordination.processors.stats import Histogram
from coordination.server.server_stats import VERSION_LINE, ServerStats
from coordination.tree import quotas
from coordination.wire.jute import LENGTH_BYTES
from coordination.zab.quorum_peer import QuorumPeer

GAUGE: Final = "gauge"
COUNTER: Final = "counter"
BASIC: Final = "summary"
ADVANCED: Final = "summary with percentiles"
GAUGE_SET: Final = "gauges by namespace"
COUNTER_SET: Final = "counters by namespace"
PERCENTILES = (("p50", 0.5), ("p95", 0.95), ("p99", 0.99), ("p999", 0.999))
type Number = int | float
LOOPBACK_V6 = "0:0:0:0:0:0:0:1"
CONNECT_RESPONSE_BYTES = 41  # including the length prefix


class Metric(NamedTuple):
    name: str
    kind: str
    value: Number | Histogram | dict[str, int]
    """A number, a histogram, or a dict with one number per namespace."""


def collect(stats: ServerStats) -> Iterator[Metric]:
    """Yield all metrics with their current values."""
    for name, value in _gauges(stats):
        yield Metric(name, GAUGE, value)
    for name, value in _counters(stats):
        yield Metric(name, COUNTER, value)
    for name, values in _quotas(stats):
        yield Metric(name, GAUGE_SET, values)
    yield Metric("quota_exceeded_error_per_namespace", COUNTER_SET, stats.pipeline.counters.quota_exceeded)
    for name, kind, histogram in _histograms(stats):
        yield Metric(name, kind, histogram)


def monitor(stats: ServerStats) -> Iterator[tuple[str, Number | str]]:
    """Yield the (key, value) pairs that `mntr` prints, without the `zk_` prefix."""
    yield "version", VERSION_LINE
    yield "server_state", stats.mode
    if stats.peer is not None:
        yield "peer_state", f"{stats.peer.state.name.lower()} - broadcast"
    for name, kind, value in collect(stats):
        if isinstance(value, Histogram):
            yield f"avg_{name}", value.average
            yield f"min_{name}", value.min
            yield f"max_{name}", value.max
            yield f"cnt_{name}", value.count
            yield f"sum_{name}", value.total
            if kind == ADVANCED:
                for label, share in PERCENTILES:
                    yield f"{label}_{name}", value.percentile(share)
        elif isinstance(value, dict):
            for namespace, number in value.items():
                yield f"{namespace}_{name}", number
        else:
            yield name, value


def _gauges(stats: ServerStats) -> Iterator[tuple[str, Number]]:
    pipeline = stats.pipeline
    tree, counters = pipeline.tree, pipeline.counters
    yield from _ensemble_gauges(stats.peer)
    yield "ephemerals_count", sum(map(len, tree.ephemerals.values()))
    yield "num_alive_connections", stats.port.connection_count
    yield "avg_latency", stats.latency_average_ms
    yield "min_latency", stats.latency_min_ms
    yield "max_latency", stats.latency_max_ms
    yield "outstanding_requests", pipeline.outstanding
    yield "znode_count", stats.node_count
    yield "global_sessions", len(pipeline.sessions)
    yield "local_sessions", 0
    yield "watch_count", len(pipeline.watches)
    yield "approximate_data_size", tree.data_bytes
    yield "packets_sent", stats.packets_sent
    yield "packets_received", counters.received
    yield "auth_failed_count", counters.auth_failed
    yield "uptime", stats.uptime_ms
    yield "open_file_descriptor_count", _open_files()
    yield "max_file_descriptor_count", resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    local, remote = _tls_connections(stats)
    yield "non_mtls_local_conn_count", local
    yield "non_mtls_remote_conn_count", remote
    yield "connection_drop_probability", 0.0  # this server never drops connections at random
    yield "outstanding_tls_handshake", stats.port.handshake_count


def _ensemble_gauges(peer: QuorumPeer | None) -> Iterator[tuple[str, int]]:
    """Yield the gauges that only an ensemble member has."""
    if peer is None:
        return
    yield "quorum_size", len(peer.configuration.voters)
    if peer.observes and peer.learner is not None:
        yield "observer_master_id", peer.learner.leader
    if peer.learner is not None:  # these counters restart with each new leader
        yield "learner_proposal_received_count", peer.learner.proposals_received
        yield "learner_commit_received_count", peer.learner.commits_received
    leader = peer.leader
    if leader is None or not peer.serves:
        return
    voters, followers = peer.configuration.voters, leader.followers
    yield "learners", len(leader.learners)
    yield "synced_followers", sum(1 for id_ in followers if id_ in voters)
    yield "synced_non_voting_followers", sum(1 for id_ in followers if id_ not in voters)
    yield "synced_observers", len(leader.observers)
    yield "pending_syncs", leader.pending_syncs
    yield "leader_uptime", leader.uptime_ms(peer.now_ms)
    for name, size in zip(("last", "min", "max"), leader.proposal_sizes, strict=True):
        yield f"{name}_proposal_size", size


def _counters(stats: ServerStats) -> Iterator[tuple[str, int]]:
    counters, traffic = stats.pipeline.counters, stats.port.traffic
    requests = counters.reads + counters.update_latency_ms.count + stats.pipeline.outstanding
    txns = stats.writer.batch_sizes.total
    yield "bytes_received_count", traffic.bytes_received
    yield "response_bytes", _response_bytes(stats)
    yield "watch_bytes", counters.watch_bytes
    yield "connection_request_count", counters.connect_requests
    yield "connection_revalidate_count", counters.revalidations
    yield "connection_rejected", traffic.rejected + counters.connections_throttled
    yield "connection_drop_count", traffic.dropped
    yield "sessionless_connections_expired", traffic.sessionless_expired
    yield "stale_sessions_expired", counters.sessions_expired
    yield "unsuccessful_handshake", traffic.handshakes_failed
    yield "tls_handshake_exceeded", traffic.handshakes_exceeded
    # In ZooKeeper these two count reads, too.
    yield "prep_processor_request_queued", requests
    yield "sync_processor_request_queued", requests
    yield "request_throttle_wait_count", traffic.pauses
    yield "outstanding_changes_queued", txns
    yield "outstanding_changes_removed", txns - stats.pipeline.outstanding if txns else 0
    yield "snapshot_error_count", stats.storage.snapshot_errors
    yield "digest_mismatches_count", 0 if stats.pipeline.digest is None else stats.pipeline.digest.mismatches
    if stats.peer is not None:
        yield "looking_count", stats.peer.looking_count
    # An unrecoverable error stops this server, so the count is always 0.
    yield "unrecoverable_error_count", 0


def _response_bytes(stats: ServerStats) -> int:
    """Return the bytes sent in replies, excluding framing, ConnectResponses, watch events and four letter words."""
    counters, traffic = stats.pipeline.counters, stats.port.traffic
    replies = max(0, stats.packets_sent - counters.events_sent - counters.connect_requests)
    others = counters.watch_bytes + traffic.word_bytes + counters.connect_requests * CONNECT_RESPONSE_BYTES
    return max(0, traffic.bytes_sent - others - replies * LENGTH_BYTES)


def _quotas(stats: ServerStats) -> Iterator[tuple[str, dict[str, int]]]:
    """Yield the quota limits and usage, summed by top-level znode as in ZooKeeper's QuotaMetricsUtils.

    A hard limit takes precedence over a soft limit. -1 means unlimited.
    """
    nodes = stats.pipeline.tree.nodes
    metrics: dict[str, dict[str, int]] = {}
    for path in sorted(stats.pipeline.tree.limited):
        namespace = path.split("/")[1]
        for znode, measure in ((quotas.limits_path(path), "limit"), (quotas.usage_path(path), "usage")):
            node = nodes.get(znode)
            try:
                numbers = quotas.parse(node.data) if node is not None else {}
            except MarshallingError:
                continue
            for kind, hard in ((quotas.COUNT, quotas.COUNT_HARD), (quotas.BYTES, quotas.BYTES_HARD)):
                number = numbers.get(hard, -1)
                values = metrics.setdefault(f"quota_{kind}_{measure}_per_namespace", {})
                values[namespace] = values.get(namespace, 0) + (number if number > -1 else numbers.get(kind, -1))
    yield from metrics.items()


def _histograms(stats: ServerStats) -> Iterator[tuple[str, str, Histogram]]:
    counters, writer, storage = stats.pipeline.counters, stats.writer, stats.storage
    yield "connection_token_deficit", BASIC, counters.token_deficit
    yield "fsynctime", BASIC, writer.sync_ms
    yield "sync_processor_batch_size", BASIC, writer.batch_sizes
    yield "snapshottime", BASIC, storage.snapshot_ms
    yield "dbinittime", BASIC, storage.init_ms
    yield "startup_snap_load_time", BASIC, storage.snapshot_load_ms
    yield "startup_txns_loaded", BASIC, storage.txns_loaded
    yield "startup_txns_load_time", BASIC, storage.txns_load_ms
    yield "node_created_watch_count", BASIC, counters.created_watchers
    yield "node_deleted_watch_count", BASIC, counters.deleted_watchers
    yield "node_changed_watch_count", BASIC, counters.changed_watchers
    yield "node_children_watch_count", BASIC, counters.children_watchers
    if stats.peer is not None:
        yield "election_time", BASIC, stats.elections.election_ms
        yield "unavailable_time", BASIC, stats.elections.unavailable_ms
        yield "leader_unavailable_time", BASIC, stats.elections.leader_unavailable_ms
    yield "readlatency", ADVANCED, counters.read_latency_ms()
    yield "updatelatency", ADVANCED, counters.update_latency_ms
    # On a standalone server, only the log write separates a proposal from its commit.
    yield "propagation_latency", ADVANCED, counters.update_latency_ms
    yield "sync_processor_queue_and_flush_time_ms", ADVANCED, counters.update_latency_ms


def _open_files() -> int:
    try:
        return len(os.listdir("/dev/fd")) - 1  # exclude the descriptor that listdir itself opens
    except OSError:
        return -1


def _tls_connections(stats: ServerStats) -> tuple[int, int]:
    """Return the numbers of local and of remote TLS clients that presented no certificate."""
    local = remote = 0
    for client in stats.port.clients:
        if client.tls is not None and client.tls.established and client.tls.certificate is None:
            if client.host.startswith("127.") or client.host == LOOPBACK_V6:
                local += 1
            else:
                remote += 1
    return local, remote
