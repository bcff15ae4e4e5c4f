"""Scenarios: async functions that inject faults into a real cluster, with thresholds on the measured metrics.

    from brokerdemo.scenario import Cluster, scenario

This package also exports the public names of the test harness. They are imported lazily, so that collecting tests does
not import trio.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from brokerdemo.common.errors import ClusterError, Code
    from brokerdemo.scenario.declare import Scenario, scenario
    from brokerdemo.testing.harness.control.cluster import Cluster
    from brokerdemo.testing.harness.control.selected_request import NotStruck, RequestFault
    from brokerdemo.testing.harness.fixtures.synchronous_cluster import Brokers
    from brokerdemo.testing.harness.observation.view import ConfigChange, Fault, Recovery, View
    from brokerdemo.testing.harness.observation.waiting import NotInTime, NotRecovered
    from brokerdemo.testing.harness.programs.service import Service
    from brokerdemo.testing.harness.zookeeper.fixture import ZooKeeper

__all__ = [
    "Brokers",
    "Cluster",
    "ClusterError",
    "Code",
    "ConfigChange",
    "Fault",
    "NotInTime",
    "NotRecovered",
    "NotStruck",
    "Recovery",
    "RequestFault",
    "Scenario",
    "Service",
    "View",
    "ZooKeeper",
    "scenario",
]

_NAMES_BY_MODULE = {
    "brokerdemo.common.errors": ("ClusterError", "Code"),
    "brokerdemo.testing.harness.control.cluster": ("Cluster",),
    "brokerdemo.testing.harness.control.selected_request": ("NotStruck", "RequestFault"),
    "brokerdemo.testing.harness.programs.service": ("Service",),
    "brokerdemo.testing.harness.fixtures.synchronous_cluster": ("Brokers",),
    "brokerdemo.testing.harness.observation.view": ("ConfigChange", "Fault", "Recovery", "View"),
    "brokerdemo.testing.harness.observation.waiting": ("NotInTime", "NotRecovered"),
    "brokerdemo.testing.harness.zookeeper.fixture": ("ZooKeeper",),
    "brokerdemo.scenario.declare": ("Scenario", "scenario"),
}


def __getattr__(name: str) -> Any:
    for module, names in _NAMES_BY_MODULE.items():
        if name in names:
            return getattr(import_module(module), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
