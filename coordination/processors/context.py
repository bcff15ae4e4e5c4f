"""The context that all request processors share: settings, the server's role, the clock, the tree and the sessions."""

from dataclasses import dataclass, field

from coordination.auth.authentication import AuthSettings
from coordination.processors.connection import Connection, Responses
from coordination.processors.session_tracker import SessionTracker, first_session_id
from coordination.processors.stats import Counters
from coordination.processors.watch_manager import WatchManager
from coordination.tree.data_tree import DataTree
from coordination.tree.tree_digest import TreeDigest
from coordination.wire.jute import FRAME_BYTES_MAX


@dataclass(frozen=True, slots=True)
class Settings:
    """The settings from zoo.cfg and the system properties that the pipeline uses."""

    server_id: int = 0
    """This server's `myid` in an ensemble. It is also the top byte of the session ids that this server creates."""
    leader_serves: bool = True
    """Whether the leader accepts client connections (leaderServes)."""
    tick_time_ms: int = 2000
    min_session_timeout_ms: int = 4000
    max_session_timeout_ms: int = 40_000
    frame_bytes_max: int = FRAME_BYTES_MAX
    """The maximum size of a request (jute.maxbuffer)."""
    connect_tokens: int = 0
    """The size of the connection throttle's token bucket (connection_throttle_tokens); 0 disables throttling."""
    connect_fill_ms: int = 1
    connect_fill_count: int = 1
    extended_types: bool = False
    """Whether clients may create TTL znodes (extendedTypesEnabled)."""
    enforce_quota: bool = False
    auth: AuthSettings = field(default_factory=AuthSettings)
    reconfig_enabled: bool = False
    awaits_trace_mask: bool = True
    """Whether the four letter word `stmk` waits for its argument. False if `stmk` is not in the whitelist."""
    digest_enabled: bool = False
    """Whether txns and snapshots carry a digest of the tree, which is verified during recovery (digest.enabled)."""
    container_check_ms: int = 60_000
    """The interval between scans for empty containers and expired TTL znodes."""
    container_never_used_ms: int = 0
    """A container that has never had a child is deleted after this time; 0 means never."""
    containers_per_minute: int = 10_000
    """At most this many containers and TTL znodes are deleted per minute."""
    audit_user: str | None = None
    """The user that audit entries name for the server's own changes, or None if the audit log is disabled."""


LEADER, LEARNER, READ_ONLY, LOOKING = "leader", "learner", "read-only", "looking"
"""The roles of a server.

LEADER: turns writes into txns. A standalone server always has this role.
LEARNER: a follower or an observer, which forwards writes to the leader.
READ_ONLY: has no leader, and serves reads in local sessions to clients that allow read-only mode.
LOOKING: has no leader, and serves no clients.
"""


class Context:
    def __init__(self, settings: Settings, wall_ms: int) -> None:
        self.settings = settings
        self.role = LEADER
        self.has_quorum = False
        """True while this server leads or follows in an ensemble."""
        self.now_ms = 0
        """The current monotonic time in ms, for deadlines.

        The server loop sets this and `wall_ms` before each event. No other clock is read, so tests control the time.
        """
        self.wall_ms = wall_ms
        """The current Unix time in ms, for txn headers and Stats."""
        self.counters = Counters()
        self.tree = DataTree()
        self.digest = TreeDigest(self.tree) if settings.digest_enabled else None
        self.access = settings.auth.access_control()
        self.sessions = SessionTracker(first_session_id(wall_ms, settings.server_id))
        self.watches: WatchManager[Connection] = WatchManager(self.access, self.counters)
        self.responses = Responses(self.watches)
