"""Every broker setting in Apache Kafka's own list is applied, ignored or refused."""

import re
import subprocess
from pathlib import Path

import pytest

from bench import kafka_peer
from brokerdemo.broker.settings.assignments import select
from brokerdemo.broker.settings.definitions import SETTINGS
from brokerdemo.broker.settings.like_kafka import LIKE_KAFKA_SETTINGS
from brokerdemo.broker.settings.model import CLUSTER, TOPIC
from brokerdemo.broker.settings.names import OTHER_NAMES
from brokerdemo.broker.settings.unsupported import classify
from coordination.testing import apache

pytestmark = [pytest.mark.peers, pytest.mark.timeout(600)]
VERSIONS = sorted({kafka_peer.VERSION, kafka_peer.KRAFT_VERSION, "4.4.0"})
SECURITY = re.compile(r"sasl|ssl|auth|acl|passw|secret|token|principal|^security|policy\.class")


def listed_defaults(version: str, scope: str) -> dict[str, str]:
    """Return the default of each setting of a Kafka release, or "" if it has none."""
    if reason := apache.why_unavailable():
        pytest.skip(reason)
    program = Path(__file__).with_name("BrokerSettings.java")
    command = ["java", *kafka_peer.SMALL_JVM, "-cp", kafka_peer.class_path(version), str(program), scope]
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    assert len(lines) > (30 if scope == TOPIC else 300)
    return dict(line.partition("=")[::2] for line in lines)


@pytest.fixture(scope="module", params=VERSIONS)
def defaults(request: pytest.FixtureRequest) -> dict[str, str]:
    return listed_defaults(request.param, CLUSTER)


@pytest.mark.parametrize("version", VERSIONS)
def test_a_topic_can_be_copied_with_all_its_defaults(version: str) -> None:
    defaults = {
        name: text for name, text in listed_defaults(version, TOPIC).items() if not name.startswith("internal.")
    }
    assert SETTINGS.check(TOPIC, defaults)[1] == []


def is_refused(name: str, text: str) -> bool:
    variable = f"KAFKA_{name.upper().replace('.', '_')}"
    return bool(SETTINGS.check(CLUSTER, select(CLUSTER, {variable: text}).config)[1])


def test_every_setting_is_classified(defaults: dict[str, str]) -> None:
    applied = {setting.name for setting in SETTINGS.all() if CLUSTER in setting.scopes} | OTHER_NAMES.keys()
    assert [name for name in defaults.keys() - applied if classify(name, "1") is None] == []


def test_no_security_setting_is_ignored(defaults: dict[str, str]) -> None:
    assert [name for name in defaults if SECURITY.search(name) and not is_refused(name, "true")] == []


def test_the_other_settings_are_accepted_with_their_defaults(defaults: dict[str, str]) -> None:
    assert [
        name for name, text in defaults.items() if text and not SECURITY.search(name) and is_refused(name, text)
    ] == []


def test_like_kafka_has_the_limits_of_groups(defaults: dict[str, str]) -> None:
    limits = [name for name in defaults if re.match(r"group\.(consumer\.)?(min|max)\.(session|heartbeat)", name)]
    ours = {name: str(LIKE_KAFKA_SETTINGS.get(name, SETTINGS[name].default)) for name in limits}
    assert len(ours) == 6
    assert ours.items() <= defaults.items()
