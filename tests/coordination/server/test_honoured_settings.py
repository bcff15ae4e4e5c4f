"""Every ZooKeeper setting either takes effect or is refused, whatever the encoding of its file."""

from pathlib import Path
from typing import Any

import pytest

from coordination.cli import build_parser, main
from coordination.properties import ConfigError
from coordination.server.ensemble_config import write_dynamic_configuration
from coordination.zab.membership import parse_configuration
from tests.coordination.server.configurations import REMOTE, configure


@pytest.mark.parametrize(
    ("zoo_cfg", "reason"),
    [
        ({**REMOTE, "oraclePath": "/oracle"}, "a quorum is always a majority"),
        ({**REMOTE, "peerType": "observer"}, "server.1 says participant"),
        ({**REMOTE, "db.autocreate": "flase"}, "neither yes nor no"),
        ({**REMOTE, "ssl.quorum.keyStore.location": "/members.pem"}, "without TLS"),
        ({**REMOTE, "ssl.quorum.clientauth": "none", "sslQuorum": "false"}, "ssl.quorum.clientauth is unknown"),
        ({**REMOTE, "quorum.auth.enableSASL": "true"}, "Did you mean quorum.auth.enableSasl"),
        ({"enforce.auth.enable": "true"}, "Did you mean enforce.auth.enabled"),
        ({"skipACL": "true"}, "only skipACL=yes"),
        ({"secureClientPortAddress": "127.0.0.1"}, "without secureClientPort"),
        ({"throttled_op_wait_time": "100"}, "no request is rejected"),
        ({"localSessionsEnabled": "true"}, "every session is global"),
        ({"dataDir": "~/zookeeper"}, "taken literally"),
        ({"dataDir": "/x # data"}, "A comment needs a line of its own"),
        ({"4lw.commands.whitelist": "ruok # for the probe"}, "A comment needs a line of its own"),
    ],
)
def test_a_setting_whose_effect_would_be_missed_is_refused(zoo_cfg: dict[str, str], reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        configure({"dataDir": "/data", **zoo_cfg})


def test_an_option_replaces_its_key_wherever_that_has_an_effect() -> None:
    zoo_cfg = {"dataDir": "/d", "dataLogDir": "/l", "clientPortAddress": "0.0.0.0", "secureClientPort": "2281"}
    config = configure(zoo_cfg, host="127.0.0.1", data=Path("/d"), log_file=Path("/f"), log_level="debug")
    assert (config.secure_hosts, config.data_log_dir, config.log.level) == (("127.0.0.1",), Path("/l"), "debug")
    assert config.diagnostics.effective["clientPortAddress"] == "127.0.0.1"
    assert configure(zoo_cfg, data=Path("/other")).data_log_dir is None


@pytest.mark.parametrize("line", ["--in-memory --data d", "--check zoo.cfg --config other.cfg", "--4lw ruok,mnrt"])
def test_an_option_that_would_be_dropped_is_a_usage_error(line: str) -> None:
    with pytest.raises(SystemExit, match="2"):
        build_parser().parse_args(["serve", *line.split()])


def test_a_mistyped_data_directory_is_named() -> None:
    with pytest.raises(ConfigError, match=r"DataDir is unknown.*dataDir\?"):
        configure({"DataDir": "/data"})


def test_an_ipv6_ensemble_serves_ipv6_clients() -> None:
    zoo_cfg = REMOTE | {"server.3": "[2001:db8::3]:2888:3888"}
    assert configure(zoo_cfg | {"server.1": "zk1:2888:3888;0.0.0.0:2181"}).hosts == ("::",)
    assert configure(zoo_cfg | {"clientPortAddress": "[::1]"}).hosts == ("::1",)


def test_the_client_address_of_the_own_line_leaves_the_secure_port_open() -> None:
    config = configure(REMOTE | {"server.1": "zk1:2888:3888;127.0.0.1:2181", "secureClientPort": "2281"})
    assert (config.hosts, config.secure_hosts) == (("127.0.0.1",), ("zk1", "127.0.0.1"))


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "latin-1"])
def test_every_file_of_a_server_may_come_from_windows(tmp_path: Path, capsys: Any, encoding: str) -> None:
    files = {
        "zoo.cfg": f"maxCnxns=7\n# \xe4\ndataDir={tmp_path}\ndynamicConfigFile={tmp_path}/members\ninitLimit=1",
        "members": "server.2=127.0.0.1:12882:13882;127.0.0.1:12182\nserver.1=127.0.0.1:5:6",
        "myid": "2 \n",
        "props": f"-Dzookeeper.syncLimit=9\njava.security.auth.login.config={tmp_path}/jaas",
        "jaas": '// \xe4\nServer { org.apache.zookeeper.server.auth.DigestLoginModule required user_a="a"; };',
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text, encoding, newline="\r\n")
    assert main(["serve", "--check", str(tmp_path / "zoo.cfg"), "--props", str(tmp_path / "props")]) == 0
    assert {"maxCnxns=7", "syncLimit=9", "127.0.0.1:12182"} <= set(capsys.readouterr().out.split())


def test_a_reconfig_changes_only_the_members_in_zoo_cfg(tmp_path: Path) -> None:
    file, kept = tmp_path / "zoo.cfg", "# server.1 is in Z\xfcrich\r\nssl.keyStore.password=secret\r\n"
    original = f"clientPort : 2181\r\n{kept}\tserver.1 = a:1:\\\r\n  2".encode("latin-1")
    file.write_bytes(original)
    file.chmod(0o600)
    dynamic_file = write_dynamic_configuration(file, 1, parse_configuration("server.1=a:1:2;2181\nversion=a"))
    assert file.read_bytes() == f"{kept}dynamicConfigFile={dynamic_file}\r\n".encode("latin-1")
    assert (tmp_path / "zoo.cfg.bak").read_bytes() == original
    assert [(tmp_path / name).stat().st_mode & 0o777 for name in ("zoo.cfg", "zoo.cfg.bak")] == [0o600, 0o600]
