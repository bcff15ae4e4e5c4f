"""Keeps the old names of released modules importable after their contents have moved.

Both `import` and `pkgutil` consult the finder of each entry in a package's `__path__`. So the package gets one extra
entry, which is not a real directory and whose finder knows the old names. The new module is imported only on demand.

The table is for public modules, and for the internal ones that early releases did not tell from them. An internal
module that moves today gets no entry.
"""

import sys
from collections.abc import Iterator, Mapping
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

_MOVED_MODULES: Final[Mapping[str, Mapping[str, str]]] = {
    "brokerdemo.broker": {
        "brokerdemo.broker.config.config_znodes": "config_znodes",
        "brokerdemo.broker.config.live_settings": "live_settings",
        "brokerdemo.broker.config.settings_watch": "settings_watch",
        "brokerdemo.broker.coordinators.broker_requests": "broker_requests",
        "brokerdemo.broker.coordinators.coordinator_runtime": "coordinator_runtime",
        "brokerdemo.broker.coordinators.group_coordinator_service": "group_coordinator_service",
        "brokerdemo.broker.coordinators.transaction_coordinator_service": "transaction_coordinator_service",
        "brokerdemo.broker.coordinators.transaction_verifier": "transaction_verifier",
        "brokerdemo.broker.election.controller_election": "controller_election",
        "brokerdemo.broker.election.controller_epoch": "controller_epoch",
        "brokerdemo.broker.membership.data_directory": "data_directory",
        "brokerdemo.broker.membership.fence": "fence",
        "brokerdemo.broker.metadata.controller_context": "controller_context",
        "brokerdemo.broker.metadata.metadata_cache": "metadata_cache",
        "brokerdemo.broker.controller.controller_loop": "controller_loop",
        "brokerdemo.broker.controller.lost_brokers": "lost_brokers",
        "brokerdemo.broker.replicas.isr_writer": "isr_writer",
        "brokerdemo.broker.replicas.log_cleaner": "log_cleaner",
        "brokerdemo.broker.replicas.log_flusher": "log_flusher",
        "brokerdemo.broker.replicas.metadata_watch": "metadata_watch",
        "brokerdemo.broker.replicas.replica": "replica",
        "brokerdemo.broker.replicas.replica_fetcher": "replica_fetcher",
        "brokerdemo.broker.replicas.replica_manager": "replica_manager",
        "brokerdemo.broker.replicas.stray_logs": "stray_logs",
        "brokerdemo.broker.serving.connection": "connection",
        "brokerdemo.broker.serving.fault_states": "fault_states",
        "brokerdemo.broker.serving.hanging_transactions": "hanging_transactions",
        "brokerdemo.broker.serving.kafka_apis": "kafka_apis",
        "brokerdemo.broker.serving.listener": "listener",
        "brokerdemo.broker.serving.request_interceptor": "request_interceptor request_faults",
        "brokerdemo.broker.serving.request_log": "request_log",
        "brokerdemo.broker.serving.request_tally": "request_tally",
        "brokerdemo.broker.serving.sasl_tls_connection": "secure_connection",
        "brokerdemo.settings.definitions": "settings",
        "brokerdemo.settings.model": "setting_types",
        "brokerdemo.settings.startup": "start_settings",
    },
    "brokerdemo.cluster": {
        "brokerdemo.cluster.armed_rules": "request_faults",
        "brokerdemo.errors": "errors",
    },
    "brokerdemo.cluster.operations": {"brokerdemo.cluster.operations.fault_rules": "request_faults"},
    "brokerdemo.exercise": {
        "brokerdemo.exercise.referee": "processes",
        "brokerdemo.harness.zookeeper.history": "history",
        "brokerdemo.harness.zookeeper.proxy": "proxy",
    },
    "brokerdemo.explore": {"brokerdemo.explore.execution": "runner"},
    "brokerdemo.explore.zookeeper": {"brokerdemo.explore.zookeeper.observations": "run"},
    "brokerdemo.harness": {
        "brokerdemo.harness.clients.request_log_reader": "request_log_reader",
        "brokerdemo.harness.clients.request_log_tail": "request_log_tail",
        "brokerdemo.harness.clients.watch": "watch",
        "brokerdemo.harness.control.asyncio_bridge": "asyncio_bridge",
        "brokerdemo.harness.control.cluster": "cluster",
        "brokerdemo.harness.control.fresh_cluster": "fresh_cluster",
        "brokerdemo.harness.control.isolation": "isolation",
        "brokerdemo.harness.control.selected_request": "selected_request request_faults",
        "brokerdemo.harness.fixtures.evidence_folder": "evidence_folder",
        "brokerdemo.harness.fixtures.failure_report": "failure_report",
        "brokerdemo.harness.fixtures.shell_fixture": "shell_fixture",
        "brokerdemo.harness.fixtures.synchronous_cluster": "synchronous_cluster",
        "brokerdemo.harness.observation.checker": "checker",
        "brokerdemo.harness.observation.convergence": "convergence",
        "brokerdemo.harness.observation.observer": "observer",
        "brokerdemo.harness.observation.topic_reader": "topic_reader",
        "brokerdemo.harness.observation.unentered": "unentered",
        "brokerdemo.harness.observation.view": "view",
        "brokerdemo.harness.observation.waiting": "waiting",
        "brokerdemo.harness.programs.feed": "feed",
        "brokerdemo.harness.programs.feed_files": "feed_files",
        "brokerdemo.harness.programs.program": "program",
        "brokerdemo.harness.programs.program_output": "program_output",
        "brokerdemo.harness.programs.service": "service",
        "brokerdemo.harness.zookeeper.faults": "zookeeper_faults",
        "brokerdemo.harness.zookeeper.history": "zookeeper_history",
        "brokerdemo.harness.zookeeper.points": "zookeeper_points",
        "brokerdemo.harness.zookeeper.proxy": "zookeeper_proxy",
    },
    "brokerdemo.kafka.api": {
        "brokerdemo.kafka.api": "api_versions",
        "brokerdemo.kafka.api.configs": "alter_configs config_types describe_configs incremental_alter_configs",
        "brokerdemo.kafka.api.access_control": "create_acls delete_acls describe_acls",
        "brokerdemo.kafka.api.group_membership": "consumer_group_heartbeat find_coordinator heartbeat join_group "
        "leave_group sync_group",
        "brokerdemo.kafka.api.group_offsets": "offset_commit offset_delete offset_fetch txn_offset_commit",
        "brokerdemo.kafka.api.groups": "consumer_group_describe delete_groups describe_groups list_groups",
        "brokerdemo.kafka.api.list_offsets": "offset_for_leader_epoch",
        "brokerdemo.kafka.api.metadata": "describe_cluster describe_log_dirs describe_quorum leader_hint",
        "brokerdemo.kafka.api.reassignments": "alter_partition_reassignments elect_leaders "
        "list_partition_reassignments",
        "brokerdemo.kafka.api.topics": "create_partitions create_topics delete_records delete_topics",
        "brokerdemo.kafka.api.transactions": "add_offsets_to_txn add_partitions_to_txn describe_producers "
        "describe_transactions end_txn init_producer_id list_transactions write_txn_markers",
        "brokerdemo.kafka.sasl": "sasl_authenticate sasl_handshake",
    },
    "brokerdemo.scenario": {
        "brokerdemo.harness.control.cluster": "cluster",
        "brokerdemo.harness.control.isolation": "isolation",
        "brokerdemo.harness.fixtures.failure_report": "failure_report",
        "brokerdemo.harness.fixtures.synchronous_cluster": "synchronous_cluster",
        "brokerdemo.harness.observation.checker": "checker",
        "brokerdemo.harness.observation.view": "view",
        "brokerdemo.harness.observation.waiting": "waiting",
        "brokerdemo.pytest_plugin.plugin": "pytest_plugin",
    },
    "coordination.discovery": {"coordination.discovery.discovery": "provider"},
    "coordination.recipes": {
        "coordination.client.exactly_once": "retry",
        "coordination.recipes.lock": "shared_locks",
        "coordination.recipes.party": "partitioner",
        "coordination.recipes.queue": "locking_queue",
    },
    "coordination.testing": {"coordination.testing.ephemeral_owner": "victim"},
}
"""For each package, the current modules that replace its former ones, each with the old names."""


def keep_importable(package: str) -> None:
    """Make old submodule names of `package` import the modules that replaced them."""
    search_path = sys.modules[package].__path__
    entry = f"{search_path[0]}/<moved>"
    search_path.append(entry)
    moved = _MOVED_MODULES[package]
    current_names = {f"{package}.{old}": module for module, old_names in moved.items() for old in old_names.split()}
    sys.path_importer_cache[entry] = _Importer(current_names)


class _Importer:
    """A path entry finder and loader that resolves old module names to the current modules."""

    def __init__(self, current_names: Mapping[str, str]) -> None:
        self._current_names = current_names

    def iter_modules(self, prefix: str = "") -> Iterator[tuple[str, bool]]:
        return ((prefix + name.rpartition(".")[2], False) for name in self._current_names)

    def find_spec(self, fullname: str, target: ModuleType | None = None) -> ModuleSpec | None:
        return ModuleSpec(fullname, self) if fullname in self._current_names else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create a default module, which `exec_module` then replaces."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(self._current_names[module.__name__])
