"""How many replicas fit into the limit on open files. Each replica keeps the file of its active segment open."""

import resource
import sys

RESERVE_FILES = 64
"""The files that only the cluster's own topics and the controller's moves may use, so that a full cluster works on."""


def files_needed(brokers: int, replicas: int) -> int:
    """Return the limit that a broker needs for its replicas, and for connections to other brokers and some clients."""
    return 64 + 8 * brokers + RESERVE_FILES + replicas


def replicas_max(brokers: int) -> int:
    """Return how many replicas a broker with this process's limit may be given, in a cluster of this size."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return sys.maxsize if limit == resource.RLIM_INFINITY else limit - files_needed(brokers, 0)
