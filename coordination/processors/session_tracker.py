"""The table of sessions and their expiry times.

Sessions are kept in time buckets of EXPIRY_BUCKET_MS. Touching a session only records the time. The session moves to a
later bucket when its own bucket has become the earliest, or is due. Stale entries in a session's earlier buckets are
ignored.

* A session expires at the first bucket boundary after its timeout, never earlier.
* The deadline moves ahead of sessions that keep pinging, so no timer wakes the server for them.
* Session ids are never reused, even after a restart: they start from the wall clock and above every id in the log.
* A closing session is tracked until its closeSession txn is applied.
* One call of `expire` does a bounded amount of work. Any further sessions expire in the next call.
* Only the leader expires sessions. On a learner, the buckets are empty.

ZooKeeper counterparts: SessionTrackerImpl and ExpiryQueue.
"""

import heapq
from collections import deque
from collections.abc import Callable

EXPIRY_BUCKET_MS = 20
EXPIRED_MAX = 500
"""The maximum number of sessions that one call of `expire` checks.

Closing a session takes 30 us plus 15 us per ephemeral, and no client is served meanwhile.
"""
RECHECK_MS = EXPIRY_BUCKET_MS
"""The delay before an overdue session is checked again, while the leader waits for its learner's next report."""
THIS_SERVER = -1
_MASK48 = (1 << 48) - 1
_MASK64 = (1 << 64) - 1
_JAVA_MULTIPLIER = 0x5DEECE66D
# Must equal ZooKeeper's constant, or clients could not resume sessions after moving between the two servers.
_PASSWORD_SEED = 0xB3415C00


class Session:
    __slots__ = (
        "bucket_ms",
        "closing",
        "connection",
        "id",
        "is_committed",
        "learner",
        "owner",
        "timeout_ms",
        "touched_ms",
    )

    def __init__(self, id_: int, timeout_ms: int, now_ms: int) -> None:
        self.id = id_
        self.timeout_ms = timeout_ms
        self.touched_ms = now_ms
        """The time at which the client last sent a request or a ping."""
        self.bucket_ms = -1
        """The end time of the session's expiry bucket, when the tracker will next check it."""
        self.connection: object | None = None
        """The connection that currently serves this session, or None."""
        self.learner: int | None = None
        """On the leader, the learner that this session's client is connected to, or None if there is none or
        unknown.
        """
        self.owner: int | None = None
        """On the leader, the learner to which the client connected last, or `THIS_SERVER`, or None if it is unknown.

        Unlike `connection` and `learner`, it is kept after a disconnection.
        """
        self.closing = False
        self.is_committed = True
        """False until the session's createSession txn commits. A local session of read-only mode never has one."""

    def __repr__(self) -> str:
        return f"<session 0x{self.id:x} {self.timeout_ms} ms{' closing' if self.closing else ''}>"


class SessionTracker:
    def __init__(self, first_id: int) -> None:
        self.by_id: dict[int, Session] = {}
        self._next_id = first_id
        self._buckets: dict[int, deque[Session]] = {}
        self._bucket_ends: list[int] = []  # the keys of _buckets, as a heap
        self._expires = True

    def __len__(self) -> int:
        return len(self.by_id)

    def get(self, id_: int) -> Session | None:
        return self.by_id.get(id_)

    def committed_timeouts(self) -> dict[int, int]:
        """Return the timeout in ms of each session that belongs in a snapshot, by id."""
        return {session.id: session.timeout_ms for session in self.by_id.values() if session.is_committed}

    def new_id(self) -> int:
        id_ = self._next_id
        self._next_id += 1
        return id_

    def track(self, id_: int, timeout_ms: int, now_ms: int) -> Session:
        """Add a session, or restart an existing one with a new timeout. Return the session."""
        # ids with another top byte belong to other members
        if id_ >= self._next_id and id_ >> 56 == self._next_id >> 56:
            self._next_id = id_ + 1
        session = self.by_id.get(id_)
        if session is None:
            session = self.by_id[id_] = Session(id_, timeout_ms, now_ms)
        session.timeout_ms = timeout_ms
        session.touched_ms = now_ms
        self._move_to_bucket(session)  # a shorter timeout may end before the current bucket
        return session

    def clear(self) -> None:
        """Remove all sessions."""
        self.by_id.clear()

    def forget(self, id_: int) -> Session | None:
        """Remove and return a session, or return None if it is unknown."""
        return self.by_id.pop(id_, None)

    def next_deadline(self) -> int | None:
        """Return the time at which `expire` must next be called, or None if no session can expire.

        Sessions that were touched or closed leave the earliest bucket first. At most EXPIRED_MAX do so in one call,
        so the result may be too early, but never too late.
        """
        for _ in range(EXPIRED_MAX):
            if not self._bucket_ends:
                return None
            bucket_ms = self._bucket_ends[0]
            session = self._buckets[bucket_ms][0]
            if self._is_in_bucket(session, bucket_ms) and expiry_ms(session) <= bucket_ms:
                return bucket_ms
            if self._pop_earliest() is not None:
                self._move_to_bucket(session)
        return self._bucket_ends[0] if self._bucket_ends else None

    def expire(
        self,
        now_ms: int,
        extra_cost: Callable[[Session], int] = lambda session: 0,
        known_until_ms: Callable[[Session], int] | None = None,
    ) -> list[Session]:
        """Mark the expired sessions as closing, and return them in deadline order.

        `known_until_ms` returns the time up to which a session's activity is known; the default is `now_ms`.

        At most EXPIRED_MAX sessions are checked, and each expired session counts `extra_cost(session)` more towards
        that limit. If more sessions are due, `next_deadline` stays in the past.
        """
        expired: list[Session] = []
        budget = EXPIRED_MAX
        while self._bucket_ends and self._bucket_ends[0] <= now_ms and budget > 0:
            budget -= 1
            session = self._pop_earliest()
            if session is None:
                continue
            known_ms = now_ms if known_until_ms is None else known_until_ms(session)
            if session.touched_ms + session.timeout_ms > known_ms:
                self._move_to_bucket(session, now_ms)
            else:
                session.closing = True
                expired.append(session)
                budget -= extra_cost(session)
        return expired

    def _pop_earliest(self) -> Session | None:
        """Remove the first entry of the earliest bucket. Return its session, or None if the entry is stale."""
        bucket_ms = self._bucket_ends[0]
        bucket = self._buckets[bucket_ms]
        session = bucket.popleft()
        if not bucket:
            del self._buckets[heapq.heappop(self._bucket_ends)]
        return session if self._is_in_bucket(session, bucket_ms) else None

    def _is_in_bucket(self, session: Session, bucket_ms: int) -> bool:
        return session.bucket_ms == bucket_ms and not session.closing and self.by_id.get(session.id) is session

    def stop_expiring(self) -> None:
        """Stop expiring sessions until `touch_all` is called, because another member is the leader."""
        self._expires = False
        self._buckets.clear()
        self._bucket_ends.clear()
        for session in self.by_id.values():
            session.bucket_ms = -1

    def touch_all(self, now_ms: int) -> None:
        """Restart the timeout of every session and resume expiry, after recovery or on becoming the leader."""
        self._expires = True
        for session in self.by_id.values():
            session.touched_ms = now_ms
            self._move_to_bucket(session)

    def _move_to_bucket(self, session: Session, looked_at_ms: int = -RECHECK_MS) -> None:
        """Move the session to the bucket of its expiry time, but at least RECHECK_MS after `looked_at_ms`."""
        key = max(expiry_ms(session), _bucket_end(looked_at_ms + RECHECK_MS))
        if session.bucket_ms == key or not self._expires:
            return
        session.bucket_ms = key
        bucket = self._buckets.get(key)
        if bucket is None:
            self._buckets[key] = deque([session])
            heapq.heappush(self._bucket_ends, key)
        else:
            bucket.append(session)


def expiry_ms(session: Session) -> int:
    """Return the time at which an idle session expires: its timeout, rounded up to a bucket boundary."""
    return _bucket_end(session.touched_ms + session.timeout_ms)


def _bucket_end(time_ms: int) -> int:
    return -(-time_ms // EXPIRY_BUCKET_MS) * EXPIRY_BUCKET_MS


def first_session_id(wall_ms: int, server_id: int = 0) -> int:
    """Return the first session id after startup: the server id in the top byte, then the time (SessionTrackerImpl)."""
    id_ = ((wall_ms << 24) & _MASK64) >> 8 | ((server_id & 0xFF) << 56)
    return id_ - (1 << 64) if id_ >> 63 else id_  # a Java long is signed


def password_of(session_id: int) -> bytes:
    """Return a session's password as ZooKeeperServer derives it: 16 bytes of java.util.Random, seeded with the id."""
    state = ((session_id ^ _PASSWORD_SEED) ^ _JAVA_MULTIPLIER) & _MASK48
    out = bytearray()
    for _ in range(4):
        state = (state * _JAVA_MULTIPLIER + 0xB) & _MASK48
        out += (state >> 16).to_bytes(4, "little")
    return bytes(out)
