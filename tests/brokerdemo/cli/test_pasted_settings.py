"""The formats of pasted settings, the one error that names all bad lines, and the limits. No cluster starts."""

import subprocess
import sys
from contextlib import suppress

import pytest
import yaml
from hypothesis import example, given
from hypothesis import strategies as st

from brokerdemo.broker.settings.assignments import parse_assignments, select
from brokerdemo.broker.settings.definitions import SETTINGS
from brokerdemo.broker.settings.model import BROKER, CLUSTER, TOPIC
from brokerdemo.broker.settings.pasted import CHARACTERS_MAX, SETTINGS_MAX
from brokerdemo.cli import config
from brokerdemo.common.errors import ClusterError, Code
from tests.brokerdemo.cli.conftest import Cli

pytestmark = pytest.mark.usefixtures("home")

RELEASED_FORMS = {
    "first line without its indentation": "KAFKA_NODE_ID: 1\n      KAFKA_NUM_PARTITIONS: 3",
    "first item without its indentation": "- KAFKA_NODE_ID=1\n      - KAFKA_NUM_PARTITIONS=3",
    "mixed formats": "node.id=1\n- KAFKA_JMX_PORT=1\n  KAFKA_LOG_DIRS: /a\n    num.partitions=3",
    "template": "KAFKA_BROKER_ID: {{ .id }}\nKAFKA_NUM_PARTITIONS: 3",
    "invalid YAML": 'KAFKA_LISTENERS: [::]:1\nKAFKA_OPTS: *a: b\nKAFKA_LOG_DIRS: "C:\\kafka"\nnum.partitions:\t3',
    "colon in an item": "- KAFKA_OPTS=a: b\n- KAFKA_NUM_PARTITIONS: 3",
    "quoted line": '"KAFKA_NUM_PARTITIONS: 3"',
    "quoted value in an item": "- KAFKA_NUM_PARTITIONS='3'",
    "pairs after a YAML value": "KAFKA_NODE_ID: 1, num.partitions=3",
    "spaces from a web page": "\xa0\xa0KAFKA_NUM_PARTITIONS:\xa03",
    "directory with a backslash": "log.dirs=C:\\kafka\\\nnum.partitions = 3",
    "repeated name": "KAFKA_NUM_PARTITIONS: 1\nKAFKA_NUM_PARTITIONS: 3",
    "variables in lower case": "tz=UTC,jmx.port=1,heap.opts=-Xmx1g,num.partitions=3",
}
FURTHER_FORMS = {
    "comment": "KAFKA_NUM_PARTITIONS: '3'  # one for each consumer",
    "setting in a comment": "- KAFKA_NUM_PARTITIONS=3\n- KAFKA_BROKER_ID=1  # production has KAFKA_NUM_PARTITIONS=12",
    "setting in a property's comment": "num.partitions=3\nnode.id=1 # num.partitions=12\n! num.partitions=13",
    "setting in a quoted value": 'KAFKA_NUM_PARTITIONS: 3\nKAFKA_OPTS: "-Da num.partitions=12 -Db"',
    "setting in a block": "KAFKA_NUM_PARTITIONS: 3\nKAFKA_NOTES: |\n  num.partitions=12\n  colour: red",
    "variables without values": "- KAFKA_HEAP_OPTS\n- KAFKA_NUM_PARTITIONS=3\nKAFKA_JMX_OPTS:\nKAFKA_OPTS",
    "quoted names": '"num.partitions": "3"',
    "folded value": "KAFKA_LISTENERS: >-\n        A://:1,\n        B://:2\n      KAFKA_NUM_PARTITIONS: 3",
    "continued value": "KAFKA_LOG4J_LOGGERS: a=WARN,\n  kafka.log=INFO\nKAFKA_NUM_PARTITIONS:\n  3",
    "heading": "---\nenvironment: &kafka\n  KAFKA_NUM_PARTITIONS: 3",
    "properties in YAML": "extraConfig: |-\n  node.id=1\n  num.partitions=3",
    "Kubernetes": """- name: POD_IP
          valueFrom:
            fieldRef:
              fieldPath: status.podIP
        - name: KAFKA_NUM_PARTITIONS
          value: "3"
        - {name: KAFKA_OPTS}""",
    "JSON": '{\n  "node.id": 1,\n  "num.partitions": 3\n}',
    "continued property": "listeners=A://:1,\\\n  B://:2\nnum.partitions=\\\n  3",
    "other separators of Java": "node.id:1\nnum.partitions 3",
    "shell": "export KAFKA_NODE_ID=1\n-e KAFKA_NUM_PARTITIONS=3 \\",
    "lone CR": "# Kafka\rKAFKA_NODE_ID: 1\rKAFKA_NUM_PARTITIONS: 3\r",
    "anchor and tag on their own lines": "env:\n  &kafka\n  !!map\n  &key KAFKA_NUM_PARTITIONS: &three 3\n...",
    "brackets after a heading": 'env: &a [KAFKA_NODE_ID=1,\n"KAFKA_OPTS=]",\nKAFKA_NUM_PARTITIONS=3]\nTZ: UTC',
    "hash in compact JSON": '{"KAFKA_OPTS":"a #b","num.partitions":3}',
    "merge that defines its anchor": "environment:\n  <<: &a\n    KAFKA_NUM_PARTITIONS: 1\n  KAFKA_NUM_PARTITIONS: 3",
    "explicit key": "? KAFKA_NUM_PARTITIONS\n: 3",
    "values on the next line": 'KAFKA_NUM_PARTITIONS:\n  "3"\nKAFKA_OPTS:\n  TEXT',
    "Markdown": "```yaml\nnum.partitions: 3\n```",
    "byte order mark": "\ufeff# Kafka\nnum.partitions=3",
}
FORMS = RELEASED_FORMS | FURTHER_FORMS


@pytest.mark.parametrize("form", FORMS)
def test_each_form_gives_the_same_setting(form: str) -> None:
    assert select(CLUSTER, parse_assignments(FORMS[form])).config == {"num.partitions": "3"}


@pytest.mark.parametrize("value", ["no", "010", "1:30", "1_000", "1e3", "0x10", "2001-01-01", "null", "a#b"])
def test_a_yaml_value_stays_text(value: str) -> None:
    assert parse_assignments(f"KAFKA_A: {value}") == {"KAFKA_A": value}


def test_a_yaml_list_is_a_list_with_commas() -> None:
    assert parse_assignments("log.cleanup.policy: [compact, delete]") == {"log.cleanup.policy": "compact,delete"}


@pytest.mark.parametrize("flow", [True, False, None])
@pytest.mark.parametrize("style", [{}, {"canonical": True}, {"width": 20}, *({"default_style": s} for s in "\"'>")])
def test_a_mapping_is_read_in_every_style_of_yaml(flow: bool | None, style: dict) -> None:
    mapping = {"KAFKA_OPTS": "-Da=[b] -Dc=it's -Dd", "log.cleanup.policy": ["compact", "delete"], "node.id": 1}
    expected = mapping | {"log.cleanup.policy": "compact,delete", "node.id": "1"}
    for document in (mapping, {"environment": mapping}):
        assert parse_assignments(yaml.dump(document, default_flow_style=flow, **style)) == expected


def test_a_merge_does_not_override_the_keys_before_it() -> None:
    with pytest.raises(ClusterError, match="<<"):
        parse_assignments("num.partitions: 3\n<<: {num.partitions: 1}")


def test_an_alias_is_not_expanded() -> None:
    levels = ", ".join(f"&a{level} [*a{level - 1}, *a{level - 1}]" for level in range(1, 40))
    with pytest.raises(ClusterError, match="is not KEY=VALUE"):
        parse_assignments(f"[&a0 [node.id=1], {levels}]")


@pytest.mark.processes
def test_properties_need_no_yaml_parser() -> None:
    program = "from brokerdemo.broker.settings.assignments import parse_assignments; parse_assignments('a=1'); "
    program += "import sys; print('yaml' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "False\n"


@given(st.lists(st.sampled_from([*"\"'\\|>-*&!#{}[]:,?= \t\n\r\0", "node.id", "KAFKA_A", "- name: ", "a", "\\U"])))
@example(["- ", "[" * 5000])
@example(['a: "\\UFFFFFFFF"'])
def test_any_text_gives_settings_or_a_usage_error(pieces: list[str]) -> None:
    with suppress(ClusterError):
        assert all(name and "\n" not in name + value for name, value in parse_assignments("".join(pieces)).items())


def test_one_error_names_unreadable_lines_and_invalid_settings(cli: Cli) -> None:
    bad = {
        "  <<: *common": "<<: *common",
        "KAFKA_SSL_KEY_PASSWORD: hunter2": "KAFKA_SSL_KEY_PASSWORD=***",
        "colour.of.logs=red": "colour.of.logs=***",
        "KAFKA_LOG_SEGMENT_BYTES: 1000": "KAFKA_LOG_SEGMENT_BYTES=1000: Kafka 4 requires",
        "- KAFKA_NUM_PARTITIONS": "KAFKA_NUM_PARTITIONS=${KAFKA_NUM_PARTITIONS}: its value comes from a variable",
        "{{- if .Values.jmx }}": "{{- if",
        "  KAFKA_LOG_LEVEL: loud": "KAFKA_LOG_LEVEL=loud",
        'KAFKA_OPTS: "-Dpassword=hunter2\n  -Da': "KAFKA_OPTS:",
        "services:\n  kafka:\n    image: kafka": "'services:' is not KEY=VALUE; paste only the block",
    }
    good = "KAFKA_NODE_ID: 1"
    first = cli(["up", "--print-config", "--like-kafka", "--set", "\n".join([good, *bad])])
    assert first.code == Code.USAGE
    assert [words for words in bad.values() if words not in " ".join(first.err.split())] == []
    assert "hunter2" not in first.err
    assert "KAFKA_NODE_ID" not in first.err


@pytest.mark.parametrize(
    "text",
    [
        "KAFKA_NODE_ID: 1 # was hunter2",
        "! hunter2\rnode.id=1",
        "KAFKA_SASL_JAAS_CONFIG: |\n  Module required\n  user: hunter2",
        "- name: KAFKA_SSL_KEY_PASSWORD\n  value: hunter2\nssl.key.password=\nKAFKA_SSL_KEY_PASSWORD=",
        "ssl.key.password hunter2",
        "num.partitions=password=hunter2",
    ],
)
def test_a_secret_in_any_form_is_never_printed(text: str, cli: Cli) -> None:
    ran = cli(["up", "--print-config", "--json", "--set", text])
    assert ran.code in (Code.OK, Code.USAGE)
    assert "hunter2" not in ran.out + ran.err


def test_an_indented_option_does_not_continue_the_one_before(cli: Cli) -> None:
    ran = cli(["up", "--print-config", "--set", "KAFKA_OPTS: >\n  -Da", "--set", "    num.partitions: 0"])
    assert "0 is out of bounds" in ran.err


@pytest.mark.parametrize(
    ("argument", "settings"),
    [
        ("KAFKA_NODE_ID=1\nnum.partitions=3 # three", {"KAFKA_NODE_ID": "1", "num.partitions": "3"}),
        ("  KAFKA_NUM_PARTITIONS: 3", {"KAFKA_NUM_PARTITIONS": "3"}),
        ("log.level=a # b,c=d", {"log.level": "a # b,c=d"}),
        ("ssl.keystore.key=-----BEGIN\nabc=\n-----END", {"ssl.keystore.key": "-----BEGIN\nabc=\n-----END"}),
    ],
)
def test_config_set_takes_pasted_lines_and_keeps_a_single_value(
    argument: str, settings: dict[str, str], cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    written = []
    monkeypatch.setattr(config, "_write", lambda scope, wanted, *others: written.append((scope, wanted)))
    cli(["config", "set", argument])
    assert written == [("cluster", settings)]


# --- unknown and ignored settings


@pytest.mark.parametrize("name", ["KAFKA_CFG_MAX_REQUEST_SIZE", "KAFKA_DATA_DIR_OWNER", "POD_IP"])
def test_an_unknown_variable_is_ignored_with_a_warning(name: str, cli: Cli) -> None:
    ran = cli(f"up --print-config --set {name}=1")
    assert (ran.code, ran.err) == (Code.OK, f"warning: these settings have no effect here: {name} (unknown)\n")


@pytest.mark.parametrize(
    "text",
    ["HOST_NAME=a", "LOG_DIR=/a", "LOG_LEVEL=INFO", "LANG=C", "JMXSSL=false", "_JAVA_OPTIONS=-Djava.security.egd=a"],
)
def test_a_variable_of_an_image_is_ignored(text: str) -> None:
    assert select(CLUSTER, parse_assignments(text)).config == {}


@pytest.mark.parametrize("text", ["DD_API_KEY=hunter2", "OTEL_EXPORTER_OTLP_HEADERS=Authorization=Basic hunter2"])
def test_the_credentials_of_a_monitoring_agent_are_ignored_and_hidden(text: str, cli: Cli) -> None:
    ran = cli(["up", "--print-config", "--set", text])
    assert (ran.code, "hunter2" in ran.out + ran.err) == (Code.OK, False)


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("MIN_INSYNC_REPLICAS=2", "did you mean min.insync.replicas?"),
        ("KAKFA_GROUP_MAX_SIZE=2", "did you mean group.max.size"),
        ("JAVA_TOOL_OPTIONS=-Djava.security.auth.login.config=a", "up --sasl"),
        ("KAFKA_AUTO_CREATE_TOPICS=false", "did you mean auto.create.topics.enable?"),
        ("KAFKA_MIN_IN_SYNC_REPLICAS=1", "did you mean min.insync.replicas?"),
        ("KAKFA_NUM_PARTITIONS=3", "did you mean num.partitions?"),
        ("KAFKA_ADVERTISED_LISTENER=A://:1", "did you mean advertised.listeners"),
        ("KAFKA_CLEANUP_POLICY=compact", "use log.cleanup.policy"),
        ("KAFKA_LDAP_URL=ldap://a", "may provide security"),
        ("KAFKA_ENABLE_ACLS=yes", "may provide security"),
        ("KAFKA_OUTSIDE_PROTOCOL=SASL_SSL", "may provide security"),
        ("- KAFKA_KEYSTORE", "may provide security"),
        ("max.request.size=1", "there is no such setting"),
    ],
)
def test_a_near_miss_or_possible_security_is_refused(text: str, says: str, cli: Cli) -> None:
    ran = cli(["up", "--print-config", f"--set={text}"])
    assert ran.code == Code.USAGE
    assert says in " ".join(ran.err.split())


@pytest.mark.parametrize(
    ("scope", "name", "text"),
    [
        (CLUSTER, "group.coordinator.rebalance.protocols", "consumer"),
        (CLUSTER, "group.consumer.assignors", ""),
        (CLUSTER, "group.consumer.migration.policy", "never"),
        (CLUSTER, "fetch.max.bytes", "1"),
        (CLUSTER, "offsets.retention.check.interval.ms", "${INTERVAL}"),
        (BROKER, "group.consumer.assignors", "range"),
    ],
)
def test_an_invalid_value_of_an_applied_setting_is_rejected(scope: str, name: str, text: str) -> None:
    assert [rejected.name for rejected in SETTINGS.check(scope, select(scope, {name: text}).config)[1]] == [name]


def test_the_warning_says_what_will_differ() -> None:
    note = select(CLUSTER, {"KAFKA_GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS": 1000}).note
    assert note.endswith("KAFKA_GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS (a group computes each assignment at once)")


def test_a_limit_of_kafka_4_4_is_accepted_only_at_its_default() -> None:
    assert SETTINGS.check(TOPIC, {"max.decompressed.message.bytes": "2147483639"})[1] == []
    (rejected,) = SETTINGS.check(TOPIC, {"max.decompressed.message.bytes": "1000"})[1]
    assert "not supported" in rejected.reason


# --- limits


@pytest.mark.parametrize(
    ("text", "limit"),
    [
        ("".join(f"KAFKA_A_{number}: 1\n" for number in range(4000)), SETTINGS_MAX),
        (",".join(f"KAFKA_A_{number}=1" for number in range(4000)), SETTINGS_MAX),
        ("#" * (CHARACTERS_MAX + 1), CHARACTERS_MAX),
    ],
    ids=["lines", "pairs", "characters"],
)
def test_a_text_beyond_a_limit_is_refused(text: str, limit: int, cli: Cli) -> None:
    ran = cli(["up", "--print-config", "--set", text])
    assert ran.code == Code.USAGE
    assert f"more than {limit:,}" in ran.err
    assert len(ran.err) < 200


def test_an_error_names_only_the_first_settings(cli: Cli) -> None:
    lines = [f"colour.{number}={'red' * 50}" for number in range(SETTINGS_MAX)]
    ran = cli(["up", "--print-config", "--set", "\n".join(lines)])
    assert "colour.124 and 875 more" in " ".join(ran.err.split())
    assert len(ran.err) < 6000


def test_a_misspelled_password_is_hidden(cli: Cli) -> None:
    ran = cli("up --print-config --set ssl.keystore.pasword=hunter2 --set ssl.protocol=TLS")
    assert "hunter2" not in ran.out + ran.err


def test_an_empty_replica_selector_is_ignored_for_one_broker() -> None:
    assert select("broker", {"replica.selector.class": ""}).config == {}
