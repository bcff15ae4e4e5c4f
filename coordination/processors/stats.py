"""The pipeline's counters and histograms, for `srvr`, `mntr` and /metrics.

ZooKeeper counterparts: ServerStats and ServerMetrics.
"""

from dataclasses import dataclass, field, fields


class Histogram:
    """A compact histogram of integers, such as milliseconds or bytes, with count, sum, min, max and percentiles.

    Values below 128 are recorded exactly, and larger values are rounded down by at most 1/64. A percentile is always
    one of these rounded values.

    ZooKeeper counterparts: AvgMinMaxCounter and AvgMinMaxPercentileCounter.
    """

    __slots__ = ("_buckets", "count", "max", "min", "total")

    def __init__(self) -> None:
        self.count = 0
        self.total = 0
        self.min = 0
        self.max = 0
        self._buckets: dict[int, int] = {}

    def observe(self, value: int, times: int = 1) -> None:
        """Record `times` samples of `value`."""
        if not self.count or value < self.min:
            self.min = value
        if value > self.max:
            self.max = value
        self.count += times
        self.total += value * times
        if value >= _EXACT_BELOW:
            shift = value.bit_length() - 7
            value = value >> shift << shift
        buckets = self._buckets
        buckets[value] = buckets.get(value, 0) + times

    def copy(self) -> Histogram:
        other = Histogram()
        other.count, other.total, other.min, other.max = self.count, self.total, self.min, self.max
        other._buckets = dict(self._buckets)
        return other

    @property
    def average(self) -> float:
        """The mean, rounded to four decimal places as in ZooKeeper, or 0.0 if there are no samples."""
        return round(self.total / self.count, 4) if self.count else 0.0

    def percentile(self, share: float) -> int:
        """Return the smallest value that at least `share` (0 to 1) of the samples do not exceed, or 0 if empty."""
        remaining = share * self.count
        for value in sorted(self._buckets):
            remaining -= self._buckets[value]
            if remaining <= 0:
                return value
        return self.max


@dataclass(slots=True)
class Counters:
    received: int = 0
    """The number of requests received."""
    reads: int = 0
    """The number of reads answered."""
    slow_read_latency_ms: Histogram = field(default_factory=Histogram)
    """Latencies of the reads that took a millisecond or more. The others count as 0 ms."""
    update_latency_ms: Histogram = field(default_factory=Histogram)
    connect_requests: int = 0
    connections_throttled: int = 0
    token_deficit: Histogram = field(default_factory=Histogram)
    """The connection throttle's token deficit, sampled after each admitted client."""
    revalidations: int = 0
    """The number of ConnectRequests that resumed an existing session."""
    sessions_expired: int = 0
    auth_failed: int = 0
    quota_exceeded: dict[str, int] = field(default_factory=dict)
    """The number of writes rejected by a hard quota, by top-level znode."""
    events_sent: int = 0
    """The number of watch events sent."""
    watch_bytes: int = 0
    """The total size of the watch events sent."""
    created_watchers: Histogram = field(default_factory=Histogram)
    """The number of watchers triggered per creation of a watched znode. The next fields cover the other events."""
    deleted_watchers: Histogram = field(default_factory=Histogram)
    changed_watchers: Histogram = field(default_factory=Histogram)
    children_watchers: Histogram = field(default_factory=Histogram)

    def read_latency_ms(self) -> Histogram:
        """Return a histogram of the latencies of all reads, including those under a millisecond."""
        slow = self.slow_read_latency_ms
        latencies = slow.copy()
        if self.reads > slow.count:
            latencies.observe(0, self.reads - slow.count)
        return latencies

    def reset(self) -> None:
        """Reset all counters and histograms, for the `srst` command."""
        fresh = Counters()
        for each in fields(self):
            setattr(self, each.name, getattr(fresh, each.name))


_EXACT_BELOW = 128
