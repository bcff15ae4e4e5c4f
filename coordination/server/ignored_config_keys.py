"""The zoo.cfg keys and system properties that Apache ZooKeeper supports and this server ignores.

* The ignored keys are logged in a single line. Keys in EXPLAINED also get a warning, because users would expect them
  to have an effect. Keys in REFUSED stop the server, because its clients or its operator would miss their effect.
* Keys that ZooKeeper parses as a number or a boolean must have a valid value here too (`check_ignored`).

ZooKeeper counterparts: QuorumPeerConfig.parseProperties, and the settings in the administrator's guide.
"""

from collections.abc import Iterable, Iterator, Mapping
lazy import difflib

from coordination import tls
from coordination.auth import authentication
from coordination.properties import ConfigError, ConfigReader
from coordination.server.ensemble_config import QUORUM

# Settings of ensembles.
_ENSEMBLE = """
connectToLearnerMasterLimit electionAlg electionPortBindRetry fastleader.maxNotificationInterval
fastleader.minNotificationInterval follower.skipLearnerRequestToNextProcessor forceSnapshotSync
forward_learner_requests_to_commit_processor_disabled initialize initLimit leader.closeSocketAsync
leader.ackLoggingFrequency leader.maxConcurrentDiffSyncs leader.maxConcurrentSnapSyncs leader.maxTimeToWaitForEpoch
leaderConnectDelayDuringRetryMs leaderServes learner.asyncSending learner.closeSocketAsync localSessionsEnabled
localSessionsUpgradingEnabled multiAddress.enabled multiAddress.reachabilityCheckEnabled
multiAddress.reachabilityCheckTimeoutMs observer.election.DelayMs observer.reconnectDelayMs observer.syncEnabled
observerMaster.sizeLimit observerMasterPort oraclePath peerType quorum.auth.enableSasl
quorum.auth.kerberos.servicePrincipal quorum.auth.learner.saslLoginContext quorum.auth.learnerRequireSasl
quorum.auth.server.saslLoginContext quorum.auth.serverRequireSasl quorum.cnxn.threads.size quorumCnxnTimeoutMs
quorumListenOnAllIPs portUnification readonlymode.enabled skipLearnerRequestToNextProcessor snapshotSizeFactor
standaloneEnabled syncEnabled syncLimit cnxTimeout version commitLogCount maxWriteQueuePollTime
sslQuorumReloadCertFiles tcpKeepAlive follower.nodelay leader.nodelay
"""
# Settings of threads, queues, caches, logging, Kerberos and throttling in ZooKeeper's implementation.
_INTERNALS = """
admin.httpVersion admin.restore.enabled advancedFlowControlEnabled bitHashCacheSize closeSessionTxn.enabled
commitProcessor.maxCommitBatchSize commitProcessor.maxReadBatchSize commitProcessor.numWorkerThreads
commitProcessor.shutdownTimeout configuration connection_throttle_decrease_ratio connection_throttle_drop_decrease
connection_throttle_drop_increase connection_throttle_global_session_weight connection_throttle_local_session_weight
connection_throttle_renew_session_weight controllerPort enableEagerACLCheck fips-mode flushDelay
intBufferStartingSizeBytes jaasLoginRenew jmx.enable jmx.log4j.disable jmx.log4j.mbean jute.maxbuffer.extrasize
jvm.pause.info-threshold.ms jvm.pause.monitor jvm.pause.sleep.time.ms jvm.pause.warn-threshold.ms jvmPauseMonitor
kerberos.canonicalizeHostNames kerberos.removeHostFromPrincipal kerberos.removeRealmFromPrincipal kinit maxBatchSize
maxGetChildrenResponseCacheSize maxInProcessingDeadWatchers maxResponseCacheSize messageTracker.BufferSize
messageTracker.Enabled metricsProvider.exportJvmInfo metricsProvider.maxQueueSize metricsProvider.numWorkerThreads
metricsProvider.workerShutdownTimeoutMs netty.advancedFlowControl.enabled
netty.server.earlyDropSecureConnectionHandshakes nio.directBufferBytes nio.numSelectorThreads nio.numWorkerThreads
nio.shutdownTimeout pathStats.delay pathStats.enabled pathStats.initialDelay pathStats.maxDepth pathStats.sampleRate
pathStats.slotCapacity pathStats.slotDuration pathStats.topPathMax request_stale_connection_check
request_stale_latency_check request_throttle_drop_stale request_throttle_stall_time request_throttler.shutdownTimeout
requireKerberosConfig security.auth_to_local serializeLastProcessedZxid.enabled server.realm serverCnxnFactory
serverSnapshotCompression sessionTracker.expiryRounding snapshot.compression.stream.mode snapshot.trust.empty
snapsync.scheduler ssl.handshakeDetectionTimeoutMillis ssl.sslProvider test.allowDiscontinuousProposals
auditlog.threshold client.secure clientCnxnSocket sasl.client sasl.client.username sasl.clientconfig ssl.client.enable
testingonly.initialZxid watcherCleanIntervalInSeconds watcherCleanThreadsNum watcherCleanThreshold watchManagerName
"""
IGNORED = frozenset(_ENSEMBLE.split()) | frozenset(_INTERNALS.split())

OF_MEMBERS = frozenset(
    (
        "cnxTimeout",
        "commitLogCount",
        "db.autocreate",
        "electionAlg",
        "initLimit",
        "jute.maxbuffer.extrasize",
        "leaderServes",
        "peerType",
        "portUnification",
        "quorumListenOnAllIPs",
        "readonlymode.enabled",
        "sslQuorum",
        "sslQuorumReloadCertFiles",
        "standaloneEnabled",
        "syncLimit",
        "tcpKeepAlive",
    )
)
"""Keys that an ensemble member uses but a standalone server ignores."""

REFUSED = {
    "connection_throttle_freeze_time": "clients are rejected only when connection_throttle_tokens run out",
    "connection_throttle_weight_enabled": "every client that connects takes one token",
    "fips-mode": "TLS uses the system's OpenSSL, and SASL still offers DIGEST-MD5",
    "largeRequestThreshold": "requests are limited by jute.maxbuffer only",
    "oraclePath": "a quorum is always a majority, so an ensemble of two stops when one member fails",
    "throttled_op_wait_time": "no request is rejected with -127; under load, requests wait in their sockets",
}
"""Keys that are rejected if they are enabled, each with a description of what this server does instead."""

EXPLAINED = {
    "sslQuorum": "there is no quorum to encrypt",
    "requireClientAuthScheme": "Apache ZooKeeper does not read it, either. sessionRequireClientSASLAuth=true rejects "
    "clients that have not authenticated with SASL",
    "largeRequestMaxBytes": "requests are limited by jute.maxbuffer only",
    "ssl.allowReverseDnsLookup": "a certificate must contain the client's address; DNS is not used",
    "IPAuthenticationProvider.usexforwardedfor": "the client's address is taken from its connection",
    "admin.restore.enabled": "the restore command is not supported; stop the server and replace its files",
    "connectToLearnerMasterLimit": "a member tries to reach its leader eight times, and then votes again",
    "electionPortBindRetry": "the server exits with code 6 if it cannot listen on its election port",
    "forceSnapshotSync": "a member gets a snapshot only if it is too far behind; see commitLogCount",
    "leader.maxConcurrentDiffSyncs": "any number of learners may synchronise concurrently",
    "leader.maxConcurrentSnapSyncs": "any number of learners may synchronise concurrently",
    "localSessionsEnabled": "every session is global, and may create ephemeral znodes",
    "multiAddress.enabled": "only the first address of a member is used",
    "observerMasterPort": "observers connect to the leader, and this port is not opened",
    "quorumCnxnTimeoutMs": "cnxTimeout and syncLimit limit the wait for another member",
}
"""Ignored keys that cause a warning if they are enabled, each with a description of what this server does instead."""

EXPLAINED_IF_OFF = {
    "closeSessionTxn.enabled": "the txn that closes a session lists its ephemeral znodes, as from ZooKeeper 3.6 on",
    "db.autocreate": "for a standalone server an empty data directory is a new database; see datadir.autocreate",
    "snapshot.trust.empty": "a log that begins with the first txn is replayed even if there is no snapshot",
    "syncEnabled": "an observer writes its txn log like every member",
}
"""Ignored keys that cause a warning if they are disabled, each with a description of what this server does instead."""

_INTEGERS = """
initLimit syncLimit connectToLearnerMasterLimit electionAlg observerMasterPort quorum.cnxn.threads.size
multiAddress.reachabilityCheckTimeoutMs
"""
_FLAGS = """
localSessionsEnabled localSessionsUpgradingEnabled quorumListenOnAllIPs syncEnabled standaloneEnabled sslQuorum
portUnification sslQuorumReloadCertFiles quorum.auth.enableSasl quorum.auth.serverRequireSasl
quorum.auth.learnerRequireSasl multiAddress.enabled multiAddress.reachabilityCheckEnabled readonlymode.enabled
"""

_OFF = ("false", "no", "0", "-1", "")

# Headings in the administrator's guide that differ from the real property names.
_GUIDE_NAMES = {
    "connectionMaxTokens": "connection_throttle_tokens",
    "connectionTokenFillTime": "connection_throttle_fill_time",
    "connectionTokenFillCount": "connection_throttle_fill_count",
    "connectionFreezeTime": "connection_throttle_freeze_time",
    "connectionDropIncrease": "connection_throttle_drop_increase",
    "connectionDropDecrease": "connection_throttle_drop_decrease",
    "connectionDecreaseRatio": "connection_throttle_decrease_ratio",
    "requestThrottleLimit": "request_throttle_max_requests",
    "requestThrottleStallTime": "request_throttle_stall_time",
    "requestThrottleDropStale": "request_throttle_drop_stale",
    "requestStaleLatencyCheck": "request_stale_latency_check",
    "requestStaleConnectionCheck": "request_stale_connection_check",
    "throttledOpWaitTime": "throttled_op_wait_time",
    "outstandingHandshake.limit": "netty.server.outstandingHandshake.limit",
    "maxConcurrentSnapSyncs": "leader.maxConcurrentSnapSyncs",
    "maxConcurrentDiffSyncs": "leader.maxConcurrentDiffSyncs",
    "maxTimeToWaitForEpoch": "leader.maxTimeToWaitForEpoch",
}

_PREFIXES = ("group.", "weight.", "jvm.", "metricsProvider.ssl.")
# Properties for the JVM and its libraries.
_JVM = ("java.", "javax.", "jdk.", "sun.", "com.sun.", "logback.", "log4j", "org.", "io.netty.", "user.", "file.")


def check_ignored(reader: ConfigReader, settings: Mapping[str, str]) -> None:
    """Raise `ConfigError` if an ignored key has a value that would prevent ZooKeeper from starting, or is missed."""
    for key in filter(settings.__contains__, _INTEGERS.split()):
        reader.integer(key, 0)
    for key in filter(settings.__contains__, _FLAGS.split()):
        reader.flag(key, False)
    for key, instead in REFUSED.items():
        if settings.get(key, "").lower() not in _OFF:
            raise ConfigError(f"{key}={settings[key]} is not supported: {instead}. Remove the line.")
    if reader.flag("localSessionsEnabled", False) and not reader.flag("localSessionsUpgradingEnabled", False):
        raise ConfigError(
            "localSessionsEnabled needs localSessionsUpgradingEnabled=true: every session is global here."
        )


def explanations(settings: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each ignored setting that the user probably expects to have an effect."""
    for key, value in settings.items():
        if instead := (EXPLAINED_IF_OFF if value.lower() in _OFF else EXPLAINED).get(key):
            yield f"{key}={value} has no effect here: {instead}"


def of_members(settings: Iterable[str]) -> frozenset[str]:
    """Return the keys that take effect only on an ensemble member, including such keys found in `settings`."""
    return OF_MEMBERS | {key for key in settings if key.startswith((QUORUM, "group.", "weight."))}


def is_known(key: str) -> bool:
    """Return True if `key` is an ignored, authentication or TLS key. Keys read by `ConfigReader` are not covered."""
    return has_no_effect(key) or authentication.knows(key) or key in tls.KEYS


def has_no_effect(key: str) -> bool:
    """Return True if ZooKeeper supports `key` (given without the "zookeeper." prefix) and this server ignores it."""
    if key.startswith(QUORUM):  # a mistyped key must be reported as unknown
        return is_known(key.replace(QUORUM, "ssl.", 1))
    return any(key in keys for keys in (IGNORED, REFUSED, EXPLAINED, EXPLAINED_IF_OFF)) or key.startswith(
        (*_PREFIXES, *_JVM)
    )


def nearest(key: str, read: Iterable[str]) -> str | None:
    """Return the known key that is most similar to `key`, or None. `read` lists the keys that this server reads."""
    if key in _GUIDE_NAMES:
        return _GUIDE_NAMES[key]
    by_lower = {each.lower(): each for each in (*read, *tls.KEYS, *authentication.KEYS, *IGNORED, *REFUSED, *EXPLAINED)}
    if (plain := key.lower().removeprefix("zookeeper.")) in by_lower:  # only a Java property has that prefix
        return by_lower[plain]
    if behind_a_prefix := [name for name in by_lower if name.endswith("." + key.lower())]:
        return by_lower[behind_a_prefix[0]]
    close = difflib.get_close_matches(key.lower(), by_lower, n=1, cutoff=0.8)
    return by_lower[close[0]] if close else None
