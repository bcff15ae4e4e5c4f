"""Scenarios: async functions that inject faults into a real cluster, and are judged by thresholds.

    from brokerdemo.scenario import Cluster, scenario

The names are imported when they are first used, so that collecting tests does not import trio.
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from brokerdemo.scenario.brokers_fixture import ZooKeeper
    from brokerdemo.scenario.cluster import Cluster
    from brokerdemo.scenario.declare import Scenario, scenario
    from brokerdemo.scenario.request_faults import NotStruck, RequestFault
    from brokerdemo.scenario.synchronous_cluster import Brokers
    from brokerdemo.scenario.view import ConfigChange, Fault, Recovery, View
    from brokerdemo.scenario.waiting import NotInTime, NotRecovered

__all__ = [
    "Brokers", "Cluster", "ConfigChange", "Fault", "NotInTime", "NotRecovered", "NotStruck", "Recovery",
    "RequestFault", "Scenario", "View", "ZooKeeper", "scenario",
]  # fmt: skip

_HOMES = {
    "scenario": "declare", "Scenario": "declare", "Cluster": "cluster", "NotRecovered": "waiting",
    "NotInTime": "waiting", "Brokers": "synchronous_cluster", "ZooKeeper": "brokers_fixture",
    "ConfigChange": "view", "Fault": "view", "Recovery": "view", "View": "view",
    "NotStruck": "request_faults", "RequestFault": "request_faults",
}  # fmt: skip


def __getattr__(name: str) -> Any:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module

    return getattr(import_module(f"{__name__}.{_HOMES[name]}"), name)
