"""`up --metrics` with real processes: what each endpoint says, and when it is silent."""

import json
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.processes import warm_up
from brokerdemo.common.errors import ClusterError
from brokerdemo.common.series import SERIES
from tests.brokerdemo.cli.conftest import Cli, stop_all_clusters

MANAGER, TRAFFIC = "kafka_server_replicamanager_", "kafka_server_brokertopicmetrics_"
CONTROLLER = "kafka_controller_kafkacontroller_"
EXPORTER = "kafka-exporter-1"
WITHIN_S = 60


class Endpoints:
    """Finds the endpoints through prometheus.yml, as Prometheus does."""

    def __init__(self, config: str) -> None:
        (job,) = yaml.safe_load(Path(config).read_text())["scrape_configs"]
        self._targets = Path(job["file_sd_configs"][0]["files"][0])

    @property
    def addresses(self) -> dict[str, str]:
        groups = json.loads(self._targets.read_text())
        return {group["labels"]["pod"].removeprefix("default-"): group["targets"][0] for group in groups}

    def scrape(self, pod: str, timeout_s: float = WITHIN_S) -> dict[tuple[str, ...], float]:
        """Return each value by its name and its label values, which are in the order of the labels' names."""
        headers = {"X-Prometheus-Scrape-Timeout-Seconds": str(timeout_s)}
        request = urllib.request.Request(f"http://{self.addresses[pod]}/metrics", headers=headers)
        with urllib.request.urlopen(request, timeout=timeout_s) as response:
            families = text_string_to_metric_families(response.read().decode())
        return {(it.name, *it.labels.values()): it.value for family in families for it in family.samples}

    def total(self, brokers: tuple[int, ...], *key: str) -> float:
        return sum(self.scrape(f"kafka-{broker}").get(key, 0) for broker in brokers)


@pytest.fixture
def up(cli: Cli, starts_processes: None) -> Iterator[Callable[[str], Endpoints]]:
    def start(options: str) -> Endpoints:
        ran = cli(f"up -d --json --metrics --base-port auto --load 0 {options}")
        assert ran.code == 0, ran.err
        return Endpoints(json.loads(ran.lines[-1])["prometheus"])

    yield start
    stop_all_clusters()


def until(holds: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + WITHIN_S
    while not holds():
        assert time.monotonic() < deadline_s


def test_brokers_report_their_own_view_and_the_targets_follow_them(cli: Cli, up) -> None:
    endpoints = up("-n 2 --topic orders:1:2 --session-timeout 20s")
    addresses = endpoints.addresses
    assert addresses.keys() == {"kafka-1", "kafka-2", "zookeeper-1", EXPORTER}
    assert all(address.startswith("127.0.0.1:") for address in addresses.values())
    assert endpoints.scrape("zookeeper-1")["znode_count",] > 10

    assert cli("produce orders", b"a\nb\nc\n").code == 0
    assert cli("consume orders --group g --from beginning -c 1").code == 0
    size_bytes = endpoints.scrape("kafka-1")["kafka_log_log_size", "0", "orders"]
    assert endpoints.total((1, 2), f"{TRAFFIC}messagesin_total", "orders") == 3
    assert endpoints.total((1, 2), f"{TRAFFIC}bytesin_total", "orders") == size_bytes > 0
    assert endpoints.total((1, 2), f"{TRAFFIC}bytesout_total", "orders") > 0
    assert endpoints.total((1, 2), f"{TRAFFIC}replicationbytesin_total") >= size_bytes
    assert endpoints.total((1, 2), f"{CONTROLLER}activecontrollercount") == 1
    assert endpoints.scrape(EXPORTER)["kafka_consumergroup_lag", "g", "0", "orders"] == 2
    served = {name for pod in ("kafka-1", "kafka-2", EXPORTER) for name, *_ in endpoints.scrape(pod)}
    on_linux = set() if sys.platform == "linux" else {name for name in SERIES if "linux" in name}
    assert {name for name in served if not name.startswith("process_")} == SERIES.keys() - on_linux

    assert cli("kill 2").code == 0
    with pytest.raises(OSError, match="refused"):
        endpoints.scrape("kafka-2")
    until(lambda: endpoints.scrape("kafka-1")["kafka_cluster_partition_underreplicated", "0", "orders"])
    until(lambda: endpoints.scrape("kafka-1").get((f"{CONTROLLER}fencedbrokercount",)) == 1)
    assert endpoints.scrape("kafka-1")[f"{MANAGER}isrshrinks_total",] == 0  # the controller has shrunk the ISR

    assert cli("restart 2").code == 0
    until(lambda: endpoints.total((1, 2), f"{MANAGER}underreplicatedpartitions") == 0)
    until(lambda: endpoints.total((1,), f"{MANAGER}isrexpands_total") > 0)
    assert cli("add").code == 0
    assert endpoints.scrape("kafka-3")["kafka_server_kafkaserver_brokerstate",] == 3
    assert cli("remove 3").code == 0
    assert endpoints.addresses == addresses


@pytest.mark.long
def test_a_paused_broker_is_silent_and_one_without_clients_or_session_is_not(cli: Cli, up) -> None:
    endpoints = up("-n 2 --topic orders:2:1 --session-timeout 8s --like-kafka")
    exported = endpoints.scrape(EXPORTER)
    led_by = {int(exported["kafka_topic_partition_leader", number, "orders"]): number for number in "01"}

    assert cli("cut 2 clients").code == 0
    assert endpoints.scrape("kafka-2")[f"{MANAGER}leadercount",] >= 1
    exported = endpoints.scrape(EXPORTER, timeout_s=15)
    assert ("kafka_topic_partition_current_offset", led_by[1], "orders") in exported
    assert ("kafka_topic_partition_current_offset", led_by[2], "orders") not in exported
    assert cli("heal").code == 0

    assert cli("cut 2 coordination").code == 0
    until(lambda: endpoints.scrape("kafka-1").get((f"{CONTROLLER}offlinepartitionscount",)))
    zombie = endpoints.scrape("kafka-2")
    assert zombie["kafka_cluster_partition_replicascount", led_by[2], "orders"] == 1
    assert zombie[f"{CONTROLLER}activecontrollercount",] == 0

    assert cli("pause 2 --no-wait").code == 0
    with pytest.raises(TimeoutError):
        endpoints.scrape("kafka-2", timeout_s=1)


@pytest.mark.processes
def test_a_cluster_without_metrics_imports_nothing_for_them() -> None:
    program = """
import sys
from brokerdemo.cluster.processes import zygote
zygote.warm_up.run(), zygote.supervisor.main
print(*(name for name in sys.modules if any(word in name for word in sys.argv[1:])))
"""
    words = "prometheus", "hypercorn", "broker.metrics", "core.metrics", "common.series", "lag_exporter"
    assert subprocess.check_output([sys.executable, "-c", program, *words], text=True).split() == []


def test_a_missing_library_is_named_with_its_installation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "brokerdemo.common.metrics_server", raising=False)
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    with pytest.raises(ClusterError, match="--metrics needs prometheus_client") as raised:
        warm_up.import_metrics()
    assert "pip install prometheus-client" in raised.value.do


def test_a_start_without_metrics_removes_the_targets_of_an_earlier_one(cli: Cli, up) -> None:
    place = state_dir.layout()
    place.prepare()
    for file in (place.prometheus_config, place.prometheus_targets):
        file.write_text("[]")
    assert cli("up -d -n 1 --base-port auto --load 0 --topic none").code == 0
    assert list(place.state_dir.glob("prometheus*")) == []
