"""Service discovery in the model and JSON of Curator's x-discovery, and the same over DNS and HTTP.

`instance` what is registered · `discovery` registering, finding and picking · `dns_server` and `http_server` for
programs without this library (extra `discovery`).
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
from coordination.moved_modules import keep_importable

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

keep_importable(__name__, {"coordination.discovery.discovery": "provider"})
