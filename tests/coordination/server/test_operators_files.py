"""An existing Apache ZooKeeper zoo.cfg behaves as its operator expects, or causes a clear warning."""

import socket
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from coordination.cli import main
from coordination.properties import ConfigError, parse_properties
from coordination.server.client_listeners import open_listeners
from coordination.server.ensemble_config import write_dynamic_configuration
from coordination.server.main import open_admin_ports
from coordination.server.server_config import build
from coordination.server.server_log import ServerLog
from coordination.testing.raw_client import RawClient
from coordination.testing.server import serve
from coordination.zab.membership import parse_configuration
from tests.coordination.server.configurations import ENSEMBLE, REMOTE, configure

LOCAL = ENSEMBLE | {f"server.{n}": f"127.0.0.1:288{n}:388{n}" for n in (1, 2, 3)}
PROMETHEUS = {"metricsProvider.className": "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider"}
OWN_AND_LOOPBACK = ("zk1.example.org", "127.0.0.1")


@pytest.mark.parametrize(
    ("zoo_cfg", "options", "hosts"),
    [
        ({"dataDir": "/x"}, {}, ("127.0.0.1",)),
        (LOCAL, {}, ("127.0.0.1",)),
        (REMOTE, {}, OWN_AND_LOOPBACK),
        (REMOTE | {"server.1": "zk1.example.org:2888:3888;2181"}, {}, OWN_AND_LOOPBACK),
        (REMOTE | {"quorumListenOnAllIPs": "true"}, {}, OWN_AND_LOOPBACK),
        (REMOTE | {"server.1": "0.0.0.0:2888:3888"}, {}, ("127.0.0.1",)),
        (REMOTE | {"server.1": "zk1.example.org:2888:3888;0.0.0.0:2181"}, {}, ("0.0.0.0",)),
        (REMOTE | {"clientPortAddress": "10.0.0.1"}, {}, ("10.0.0.1",)),
        (REMOTE, {"host": "127.0.0.1"}, ("127.0.0.1",)),
    ],
)
def test_a_member_listens_on_its_own_address_and_on_loopback_by_default(zoo_cfg, options, hosts) -> None:
    assert configure(zoo_cfg, **options).hosts == hosts


def test_metrics_check_the_host_header_only_on_loopback() -> None:
    metrics = configure(REMOTE | PROMETHEUS).metrics
    assert metrics is not None
    assert metrics.hosts == OWN_AND_LOOPBACK
    assert (metrics.allowed_hosts_on("192.0.2.1"), metrics.allowed_hosts_on("127.0.0.1")) == (None, ())


@pytest.mark.skipif(sys.platform == "darwin", reason="macOS has only one loopback address")
def test_the_ports_of_a_member_are_bound_to_both_of_its_addresses() -> None:
    free_ports = {"clientPort": "0", "metricsProvider.httpPort": "0"}
    config = configure(REMOTE | PROMETHEUS | free_ports | {"server.1": "127.0.0.2:2888:3888"})
    with ExitStack() as ports:
        clients = [listener.sock.getsockname() for listener in open_listeners(config, ServerLog("off"), ports)]
        metrics = [sock.getsockname() for _, sock in open_admin_ports(config, ports)]
    for own, loopback in (clients, metrics):
        assert (own[0], loopback) == ("127.0.0.2", ("127.0.0.1", own[1]))


@pytest.mark.parametrize(
    ("client_host", "hosts"), [("", OWN_AND_LOOPBACK), ("0.0.0.0", ("0.0.0.0",)), ("127.0.0.1", ("127.0.0.1",))]
)
def test_a_reconfig_does_not_change_where_a_member_listens(tmp_path: Path, client_host: str, hosts) -> None:
    (file := tmp_path / "zoo.cfg").write_text("dataDir=/x\nclientPort=2181\ninitLimit=10\nsyncLimit=5\n")
    members = parse_configuration("\n".join(f"server.{n}=zk{n}.example.org:2888:3888;2181" for n in (1, 2, 3)))
    dynamic = parse_properties(write_dynamic_configuration(file, 1, members, client_host).read_text())
    assert build(parse_properties(file.read_text()), {}, {}, dynamic=dynamic, my_id="1").hosts == hosts


@pytest.mark.parametrize("key", ["enableSasl", "serverRequireSasl", "learnerRequireSasl"])
def test_sasl_between_members_is_rejected(key: str) -> None:
    with pytest.raises(ConfigError, match=f"quorum.auth.{key}=true.*sslQuorum=true"):
        configure(REMOTE | {f"quorum.auth.{key}": "true"})


def test_an_obsolete_election_algorithm_is_rejected() -> None:
    with pytest.raises(ConfigError, match="electionAlg=0 is below 3"):
        configure(REMOTE | {"electionAlg": "0"})


def test_only_keys_without_effect_are_listed_as_such() -> None:
    groups = {"group.1": "1:2:3", "weight.1": "1", "weight.2": "1", "weight.3": "1", "leaderServes": "no"}
    config = configure(REMOTE | groups | {"java.security.auth.login.config": "/jaas", "flushDelay": "5"})
    assert config.diagnostics.keys_without_effect == ("flushDelay",)
    assert not config.pipeline.leader_serves


def test_the_value_of_an_unknown_key_is_never_shown() -> None:
    config = build({"dataDir": "/x", "hook": "swordfish # a"}, {"-Dzookeeper.repo": "swordfish"}, {})
    assert (config.diagnostics.text, config.diagnostics.properties) == (
        "dataDir=/x\nhook=***\n",
        {"zookeeper.repo": "***"},
    )
    assert "swordfish" not in str(config.diagnostics.warnings)


def test_a_trailing_comment_is_reported() -> None:
    with pytest.raises(ConfigError, match="A comment needs a line of its own"):
        configure({"dataDir": "/x", "tickTime": "2000 # ms"})


@pytest.mark.parametrize(
    ("zoo_cfg", "said"),
    [
        ({"db.autocreate": "false"}, "an empty data directory is a new database"),
        ({"requireClientAuthScheme": "sasl"}, "sessionRequireClientSASLAuth"),
        ({key: value for key, value in REMOTE.items() if key != "clientPort"}, "clientPort is not set"),
    ],
)
def test_a_misleading_line_causes_a_warning(zoo_cfg: dict[str, str], said: str) -> None:
    (warning,) = configure({"dataDir": "/data", **zoo_cfg}).diagnostics.warnings
    assert said in warning


def test_check_rejects_a_missing_data_directory_that_may_not_be_created(tmp_path, capsys):
    file = tmp_path / "zoo.cfg"
    file.write_text(f"dataDir={tmp_path}/unmounted\ndatadir.autocreate=false\n")
    assert main(["serve", "--check", str(file)]) == 2
    assert "datadir.autocreate=false and there is no" in capsys.readouterr().err


def test_check_says_what_a_server_would_do(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file, data = tmp_path / "zoo.cfg", tmp_path / "data"
    file.write_text(f"dataDir={data}\nclientPort=2181\ntickTime=2000\nflushDealy=5\nmaxBatchSize=4\n")
    assert main(["serve", "--check", str(file)]) == 0
    said = capsys.readouterr().out.splitlines()
    for line in (
        "clients: 127.0.0.1:2181 (only this machine)",
        "minSessionTimeout=4000",
        "flushDealy",
        "maxBatchSize",
    ):
        assert f"  {line}" in said
    assert not data.exists()
    file.write_text("dataDir=/x\ntickTime=never\n")
    assert main(["serve", "--check", str(file)]) == 2
    assert f"{file}:2: tickTime=never is not a whole number" in capsys.readouterr().err


def test_the_doctor_finds_the_directories_of_a_zoo_cfg(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    logs = tmp_path / "logs" / "version-2"
    logs.mkdir(parents=True)
    (tmp_path / "data").mkdir()
    (logs / "log.1").write_bytes(b"no log at all" * 10)
    file = tmp_path / "zoo.cfg"
    file.write_text(f"dataDir={tmp_path / 'data'}\ndataLogDir={tmp_path / 'logs'}\n")
    assert main(["doctor", str(file)]) == 7
    assert "[FAIL] logs" in capsys.readouterr().out


@pytest.mark.processes
def test_systemd_is_told_when_clients_are_served(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with (
        tempfile.TemporaryDirectory(dir="/tmp") as directory,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager,
    ):
        manager.bind(f"{directory}/notify")  # under /tmp, because Unix socket paths must be short
        manager.settimeout(20)
        monkeypatch.setenv("NOTIFY_SOCKET", f"{directory}/notify")
        with serve(tmp_path / "data") as server:
            assert manager.recv(100) == b"READY=1"
            RawClient(server.port).close()


@pytest.mark.parametrize(
    ("text", "limit"),
    [("#" * (1 << 20) + "\n", "1,048,576 bytes"), ("a=b\n" * 10_001, "10,000 lines")],
    ids=["bytes", "lines"],
)
def test_a_huge_file_is_refused(text: str, limit: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "zoo.cfg").write_text(text)
    assert main(["serve", "--check", str(tmp_path / "zoo.cfg")]) == 2
    assert f"the limit of {limit}" in capsys.readouterr().err


def test_only_the_first_unknown_keys_are_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "zoo.cfg").write_text(f"dataDir={tmp_path}\n" + "".join(f"colour{n}=red\n" for n in range(4000)))
    assert main(["serve", "--check", str(tmp_path / "zoo.cfg")]) == 0
    report = capsys.readouterr().out
    assert report.count("colour") == 100
    assert "and 3,900 more" in report
