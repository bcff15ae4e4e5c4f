"""Static checks of docker-compose.yml and the Dockerfile: their structure, and the options that they pass."""

import functools
import json
import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import typer
import yaml

from brokerdemo.cli import app as cli
from brokerdemo.common.listeners import parse_endpoints
from coordination.properties import parse_properties
from coordination.server.server_config import build

ROOT = Path(__file__).resolve().parents[2]
TEXT = (ROOT / "docker-compose.yml").read_text()
COMPOSE: dict[str, Any] = yaml.safe_load(TEXT)
SERVICES: dict[str, dict[str, Any]] = COMPOSE["services"]
PUBLISHED: dict[str, Any] = yaml.safe_load((ROOT / "docker-compose.host.yml").read_text())["services"]
ZOOS = [name for name in SERVICES if name.startswith("zoo")]
BROKERS = [name for name in SERVICES if name.startswith("broker-")]
# The Dockerfile's instructions, split into words, with continuation lines joined.
DOCKERFILE = [
    line.split(maxsplit=1)
    for line in re.sub(r"\\\n", " ", (ROOT / "Dockerfile").read_text()).splitlines()
    if line and not line.startswith("#")
]


def parses(line: list[str]) -> typer.Context:
    """Parse a command line without running it. Raise SystemExit or UsageError if it is invalid."""
    arguments = cli.globals_first(line)
    command = typer.main.get_command(cli.build(arguments[0]))
    sub = getattr(command, "commands", {}).get(arguments[0], command)
    context: typer.Context = sub.make_context(arguments[0], arguments[1:])
    return context


@functools.cache
def settings_of(service: str) -> dict[str, str]:
    """Return the settings that `brokerdemo up` derives from the command of a Compose service."""
    words = [*shlex.split(SERVICES[service]["command"]), "--print-config", "--json"]
    ran = subprocess.run(
        [sys.executable, "-m", "brokerdemo", *words], capture_output=True, text=True, timeout=30, check=True
    )
    return {name: found["value"] for name, found in json.loads(ran.stdout)["settings"].items()}


def test_three_servers_and_five_brokers() -> None:
    assert ZOOS == ["zoo1", "zoo2", "zoo3"]
    assert [f"broker-{i}" for i in range(1, 6)] == BROKERS
    assert set(SERVICES) == {*ZOOS, *BROKERS}


@pytest.mark.parametrize("name", ZOOS)
def test_a_server_of_the_ensemble(name: str) -> None:
    service = SERVICES[name]
    environment = service["environment"]
    assert service["image"] == "zookeeper:3.9"
    assert environment["ZOO_MY_ID"] == name.removeprefix("zoo")
    assert service["hostname"] == name
    servers = dict(entry.split("=", 1) for entry in environment["ZOO_SERVERS"].split())
    assert servers == {f"server.{i}": f"zoo{i}:2888:3888;2181" for i in (1, 2, 3)}
    assert {volume.split(":")[1] for volume in service["volumes"]} == {"/data", "/datalog"}
    # The health check sends `srvr`, so the whitelist must allow it.
    assert "srvr" in service["healthcheck"]["test"][1]
    assert "srvr" in environment["ZOO_4LW_COMMANDS_WHITELIST"].split(",")


@pytest.mark.processes
def test_our_servers_take_the_place_of_apaches(tmp_path: Path) -> None:
    """Run the service's script up to the start of the server, and parse the configuration that it has written."""
    ours = yaml.safe_load((ROOT / "docker-compose.coordination.yml").read_text())["services"]
    assert list(ours) == ZOOS
    (script,) = ours["zoo2"]["command"]
    script = script.replace("$$", "$").replace("/data", str(tmp_path)).replace("exec coordination serve", "true")
    subprocess.run([*ours["zoo2"]["entrypoint"], script], env=SERVICES["zoo2"]["environment"], check=True)
    config = build(
        parse_properties((tmp_path / "zoo.cfg").read_text()), {}, {}, my_id=(tmp_path / "myid").read_text().strip()
    )
    assert config.ensemble is not None
    assert (config.ensemble.my_id, len(config.ensemble.configuration.voters)) == (2, 3)
    assert (*config.hosts, config.port) == ("0.0.0.0", 2181)


@pytest.mark.processes
@pytest.mark.parametrize("name", BROKERS)
def test_a_broker(name: str) -> None:
    service, settings = SERVICES[name], settings_of(name)
    assert settings["broker-ids"] == name.removeprefix("broker-")
    assert settings["brokers"] == "1"
    assert settings["connect"] == ",".join(f"{zoo}:2181" for zoo in ZOOS)
    assert settings["host"] == "0.0.0.0"
    advertised = parse_endpoints(settings["advertise"])
    assert advertised["PLAINTEXT"] == (service["hostname"], 0) == (name, 0)
    # Only the override file publishes a port, and it is the one that clients on the host are told.
    host, port = advertised["HOST"]
    assert (host, service.get("ports")) == ("127.0.0.1", None)
    assert PUBLISHED[name] == {"ports": [f"{host}:{port}:{port}"]}
    # A timeout outside of 2 to 20 ticks would be changed by the server.
    tick_ms = int(SERVICES["zoo1"]["environment"]["ZOO_TICK_TIME"])
    assert settings["session-timeout"] == "3s"
    assert 2 * tick_ms <= 3000 <= 20 * tick_ms
    assert service["stop_signal"] == "SIGTERM"
    assert service["init"] is True
    ((volume, mounted),) = (entry.split(":") for entry in service["volumes"])
    assert volume == name
    assert settings["data"].startswith(mounted + "/")
    for zoo in ZOOS:
        depends = service["depends_on"] if zoo in service["depends_on"] else SERVICES["broker-1"]["depends_on"]
        assert depends[zoo] == {"condition": "service_healthy"}


def test_no_broker_waits_for_the_health_of_another() -> None:
    """A broker is healthy only while all replicas are in sync, which may need the one that waits."""
    awaited = [how for name in BROKERS for other, how in SERVICES[name]["depends_on"].items() if other in BROKERS]
    assert all(how == {"condition": "service_started"} for how in awaited)


@pytest.mark.processes
def test_the_topic_is_created_once_after_enough_brokers_have_started() -> None:
    topics = {name: settings_of(name)["topic"] for name in BROKERS}
    makers = [name for name, topic in topics.items() if topic != "none"]
    assert len(makers) == 1
    replicas = int(topics[makers[0]].split(":")[2])
    assert len([name for name in SERVICES[makers[0]]["depends_on"] if name in BROKERS]) >= replicas - 1


@pytest.mark.parametrize("name", BROKERS)
def test_the_health_check_is_a_valid_command(name: str) -> None:
    kind, program, *line = SERVICES[name]["healthcheck"]["test"]
    assert (kind, program) == ("CMD", "brokerdemo")
    assert parses(line).params["check"] is True


def test_the_commands_in_the_comments_exist() -> None:
    said = re.findall(r"^#.*?docker compose exec \S+ brokerdemo ([^#\n]+)", TEXT, re.MULTILINE)
    assert len(said) >= 2
    for line in said:
        parses(shlex.split(line))


def test_every_volume_and_network_is_declared_and_used() -> None:
    used = {entry.split(":")[0] for service in SERVICES.values() for entry in service["volumes"]}
    assert used == set(COMPOSE["volumes"])
    assert {network for service in SERVICES.values() for network in service["networks"]} == set(COMPOSE["networks"])


def test_the_dockerfile_builds_what_compose_runs() -> None:
    said = [(instruction, rest) for instruction, rest in DOCKERFILE]
    assert all(rest.startswith("python:3.") and "-slim" in rest for i, rest in said if i == "FROM")
    installs = [rest for i, rest in said if i == "RUN" and "pip install" in rest]
    assert len(installs) == 1
    assert "-c constraints.txt" in installs[0]
    user = next(rest for i, rest in said if i == "USER")
    assert user not in ("root", "0")
    assert any(i == "RUN" and f"-o {user}" in rest for i, rest in said)
    assert json.loads(next(rest for i, rest in said if i == "ENTRYPOINT")) == ["brokerdemo"]
    assert parses(json.loads(next(rest for i, rest in said if i == "CMD"))).params["brokers"] == "1"
    home = next(rest for i, rest in said if i == "VOLUME")
    assert f"BROKERDEMO_HOME={home}" in next(rest for i, rest in said if i == "ENV" and "HOME" in rest)
    assert all(entry.split(":")[1] == home for name in BROKERS for entry in SERVICES[name]["volumes"])
