"""Service discovery that is compatible with Curator's x-discovery, with DNS and HTTP front ends.

instance      `ServiceInstance` and its JSON encoding
discovery     registering instances, looking them up and choosing one
dns_server    lookups over DNS (needs the `discovery` extra)
http_server   Curator's REST API (needs the `discovery` extra)
"""

from coordination.discovery.discovery import (
    DownInstancePolicy,
    InstanceChange,
    RandomStrategy,
    RoundRobinStrategy,
    ServiceCache,
    ServiceDiscovery,
    ServiceProvider,
    StickyStrategy,
)
from coordination.discovery.instance import ServiceInstance, ServiceType

__all__ = [
    "DownInstancePolicy",
    "InstanceChange",
    "RandomStrategy",
    "RoundRobinStrategy",
    "ServiceCache",
    "ServiceDiscovery",
    "ServiceInstance",
    "ServiceProvider",
    "ServiceType",
    "StickyStrategy",
]
