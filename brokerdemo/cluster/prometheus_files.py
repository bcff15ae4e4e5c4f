"""Chooses the ports of `up --metrics`, and writes the files with which Prometheus scrapes them.

The targets have the labels that Strimzi's pods have in Kubernetes, because its rules and dashboards select by them.
"""

import json
from collections.abc import Container, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

lazy import yaml

from brokerdemo.cluster.state_dir import StateDir
from brokerdemo.common.listeners import LOOPBACK
from coordination.durable_file import replace_file
from coordination.ports import unused_ports

BROKERS, SERVERS, EXPORTER = "kafka", "zookeeper", "kafka-exporter"  # the values of the label `job`


def configuration(
    targets: Path, *, interval_ms: int = 5000, labels: Mapping[str, str] = frozendict(), rule_files: Sequence[Path] = ()
) -> dict[str, Any]:
    """Return the content of a prometheus.yml for the file of `targets`. `labels` override those of each target."""
    relabeling = [{"target_label": name, "replacement": value.replace("$", "$$")} for name, value in labels.items()]
    job = {"job_name": "brokerdemo", "file_sd_configs": [{"files": [str(targets)]}], "relabel_configs": relabeling}
    return {
        "global": {"scrape_interval": f"{interval_ms}ms", "evaluation_interval": f"{interval_ms}ms"},
        "rule_files": [str(path) for path in rule_files],
        "scrape_configs": [job],
    }


class ScrapeTargets:
    """The metrics ports of one cluster. Each process keeps its port for as long as the cluster runs."""

    def __init__(self, paths: StateDir) -> None:
        self._paths = paths
        self.ports: dict[tuple[str, int], int] = {}
        """The port of each process, by its job and its id."""

    def add(self, job: str, number: int, reserved: Container[int]) -> int:
        """Return a free port for a process. `reserved` are the cluster's other ports, which may not be bound now."""
        port = next(port for port in unused_ports(LOOPBACK) if port not in reserved and port not in self.ports.values())
        self.ports[job, number] = port
        return port

    def write(self, brokers: Iterable[int]) -> None:
        """Write the targets, which include only these brokers. Raise OSError if that fails."""
        present = {(BROKERS, broker) for broker in brokers}
        groups = [
            {"targets": [f"{LOOPBACK}:{port}"], "labels": self._labels(job, number)}
            for (job, number), port in self.ports.items()
            if job != BROKERS or (job, number) in present
        ]
        replace_file(self._paths.prometheus_targets, json.dumps(groups, indent=1), sync=False)

    def write_configuration(self) -> None:
        """Write prometheus.yml. Raise OSError if that fails."""
        text = yaml.safe_dump(configuration(self._paths.prometheus_targets), sort_keys=False)
        replace_file(self._paths.prometheus_config, text, sync=False)

    def _labels(self, job: str, number: int) -> dict[str, str]:
        cluster = self._paths.name
        roles = ("strimzi_io_broker_role", "strimzi_io_controller_role") if job == BROKERS else ()
        return {
            "namespace": "brokerdemo",
            "strimzi_io_cluster": cluster,
            "strimzi_io_name": f"{cluster}-{job}",
            **dict.fromkeys(("job", "container", "strimzi_io_component_type"), job),
            **dict.fromkeys(("pod", "kubernetes_pod_name"), f"{cluster}-{job}-{number}"),
            **dict.fromkeys(roles, "true"),
        }
