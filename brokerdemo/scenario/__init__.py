"""Scenarios: async functions that inject faults into a real cluster, with thresholds on the measured metrics.

    from brokerdemo.scenario import Cluster, scenario

This package also exports the public names of the test harness. They are imported lazily, so that collecting tests does
not import trio.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from brokerdemo.errors import ClusterError, Code
    from brokerdemo.harness.control.cluster import Cluster
    from brokerdemo.harness.control.selected_request import NotStruck, RequestFault
    from brokerdemo.harness.fixtures.synchronous_cluster import Brokers
    from brokerdemo.harness.observation.view import ConfigChange, Fault, Recovery, View
    from brokerdemo.harness.observation.waiting import NotInTime, NotRecovered
    from brokerdemo.harness.programs.service import Service
    from brokerdemo.harness.zookeeper.fixture import ZooKeeper
    from brokerdemo.scenario.declare import Scenario, scenario

__all__ = [
    "Brokers", "Cluster", "ClusterError", "Code", "ConfigChange", "Fault", "NotInTime", "NotRecovered", "NotStruck",
    "Recovery", "RequestFault", "Scenario", "Service", "View", "ZooKeeper", "scenario",
]  # fmt: skip

_NAMES_BY_MODULE = {
    "brokerdemo.errors": ("ClusterError", "Code"),
    "brokerdemo.harness.control.cluster": ("Cluster",),
    "brokerdemo.harness.control.selected_request": ("NotStruck", "RequestFault"),
    "brokerdemo.harness.programs.service": ("Service",),
    "brokerdemo.harness.fixtures.synchronous_cluster": ("Brokers",),
    "brokerdemo.harness.observation.view": ("ConfigChange", "Fault", "Recovery", "View"),
    "brokerdemo.harness.observation.waiting": ("NotInTime", "NotRecovered"),
    "brokerdemo.harness.zookeeper.fixture": ("ZooKeeper",),
    "brokerdemo.scenario.declare": ("Scenario", "scenario"),
}


def __getattr__(name: str) -> Any:
    for module, names in _NAMES_BY_MODULE.items():
        if name in names:
            return getattr(import_module(module), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
