"""What outputs and files show of a user's commands and settings, with and without `--show-secrets`."""

import json
import shlex
import sys

import pytest

from brokerdemo.broker.settings.assignments import shown_settings
from brokerdemo.broker.settings.definitions import SETTINGS
from brokerdemo.cli import shared_options
from brokerdemo.cluster.external.commands import ExternalOptions
from brokerdemo.common import redaction
from brokerdemo.common.errors import ClusterError
from brokerdemo.common.redaction import shown_command, shown_output
from brokerdemo.testing.harness.programs.program import Program, run_check


@pytest.mark.parametrize(
    ("command", "shown"),
    [
        ("", ""),
        ("./shop", "./shop"),
        ("./start.sh {broker}", "./start.sh {broker}"),
        ("curl https://ci.test/hooks/swordfish/{broker}", "curl [hidden]"),
        ("vmctl -P swordfish", "vmctl [hidden]"),
        ("true;echo swordfish", "true [hidden]"),
        ("ctl\nswordfish", "ctl [hidden]"),
        ("A=swordfish", "[hidden]"),
        ("A=swordfish B='a swordfish' C=\"$D swordfish\" /bin/ctl", "/bin/ctl [hidden]"),
        ("env A=swordfish ctl", "ctl [hidden]"),
        ("env -u B A=swordfish ctl", "env [hidden]"),
        ("A=a\\ swordfish ctl", "[hidden]"),
        ("A=$(echo swordfish ) ctl", "[hidden]"),
        ('A="$(echo " swordfish ")" ctl', "[hidden]"),
        ("A=${B:- swordfish } ctl", "[hidden]"),
        ("'ctl -P swordfish'", "[hidden]"),
        ("https://swordfish@ci.test", "[hidden]"),
    ],
)
def test_only_the_program_of_a_command_is_shown(command, shown, monkeypatch):
    assert shown_command(command) == shown
    monkeypatch.setenv(redaction.VARIABLE, "1")
    assert shown_command(command) == command


@pytest.mark.parametrize(
    ("command", "secret"),
    [
        ("ctl -P swordfish", "swordfish"),
        ("ctl --login=swordfish", "swordfish"),
        ("mysql -psw0rdfish", "sw0rdfish"),
        ("A='a swordfish' ctl", "a swordfish"),
        ("curl -su ann:swordfish", "swordfish"),
        ("shop postgres://ann:swordfish@db/shop", "swordfish"),
        ("curl https://ci.test/hooks/sw0rdfish/restart", "sw0rdfish"),
        ('ssh host "ctl --key \\"swordfish\\" start"', "swordfish"),
        ('ctl "$NAMED"', "swordfish"),
        ("./uses-its-environment.sh", "sw0rdfish-2"),
        ("./uses-its-environment.sh", "marlinfish"),
        ("./uses-its-environment.sh", "sailfish"),
        ("mysql -pswordfish", "swordfish"),
        ("mysql -pswordfish", "-pswordfish"),
        ("ctl --token /k9Xq7Lm2", "/k9Xq7Lm2"),
        ("ctl --passphrase my/sword.fish", "my/sword.fish"),
    ],
)
def test_the_output_of_a_command_lacks_the_values_that_it_was_given(command, secret, monkeypatch):
    monkeypatch.setenv("NAMED", "swordfish")
    monkeypatch.setenv("UNNAMED", "sw0rdfish-2")
    monkeypatch.setenv("PGPASSWORD", "marlinfish")
    monkeypatch.setenv("API_TOKENS", "sailfish")
    assert shown_output(f"login with {secret} failed", command) == "login with [hidden] failed"


@pytest.mark.parametrize(
    "secret", ["x7Kq2", "a", "7", "Tr0ub4dor.ok", "/usr", "localhost:80", "a b", "-x", "a;b&c", "é"]
)
@pytest.mark.parametrize(
    "command",
    [
        "shop --password {}",
        "shop --api-key={}; true",
        "shop -Dssl.keystore.password={} -v",
        "DB_PASS={} shop",
        "docker run -e MYSQL_PWD={} shop",
        "shop --set=sasl.token={}",
        'sh -c "shop --clientSecret {}"',
        'shop --pw "$NAMED"',
        "PGPASSWORD",
        "JAVA_OPTS",
    ],
)
def test_a_value_that_is_named_like_a_secret_is_hidden_whatever_its_length_or_shape(command, secret, monkeypatch):
    monkeypatch.setenv("NAMED", secret)
    if command.isupper():
        monkeypatch.setenv(command, secret if command == "PGPASSWORD" else f"-Xmx1g -Dsecret={shlex.quote(secret)}")
    output = f"Brand 1970 with {secret}, {secret!r}, {json.dumps(secret)}"
    expected = "Brand 1970 with [hidden], '[hidden]', \"[hidden]\""
    assert shown_output(output, command.format(shlex.quote(secret))) == expected


@pytest.mark.parametrize(
    "command",
    [
        "shop postgres://ann:k9@db",
        "shop postgres://ann:k%39@db",
        "shop 'http://db/?password=k9&a=b'",
        """shop '{"token": "k9", "a": 1}'""",
    ],
)
def test_a_short_secret_inside_an_argument_is_hidden(command):
    assert shown_output("login with k9 failed", command) == "login with [hidden] failed"


def test_a_name_that_only_resembles_that_of_a_secret_hides_nothing(monkeypatch):
    for name in ("PWD", "DB_PASSWORD_FILE", "TOKENIZERS_PARALLELISM", "MAX_TOKENS", "BYPASS", "AUTHOR", "DISABLE_AUTH"):
        monkeypatch.setenv(name, "/usr")
    assert shown_output("--topic is in /usr", "shop --no-auth --topic /usr") == "--topic is in /usr"


def test_file_names_addresses_and_words_stay_in_the_output():
    output = "billing2.py /usr/run_17/x: schema.sql is missing at 127.0.0.1:19092,127.0.0.1:19093"
    command = "python billing2.py missing -f schema.sql -d /usr/run_17 -b 127.0.0.1:19092,127.0.0.1:19093"
    assert shown_output(output, command) == output


def test_only_values_that_the_brokers_apply_are_shown(monkeypatch):
    applied = {"KAFKA_NUM_PARTITIONS": "3", "session.timeout": "2s", "advertised.listeners": "A://a:1"}
    mistyped = {"log.level": "loud"}
    others = {"CONFIG_REPO": "swordfish", "zookeeper.connect": "swordfish", "num.io.threads": "https://sw0rd@a"}
    assert shown_settings(applied | mistyped | others) == applied | mistyped | dict.fromkeys(others, "***")
    monkeypatch.setenv(redaction.VARIABLE, "1")
    assert shown_settings(others) == others


@pytest.mark.parametrize("text", ["https://swordfish@git.test", "3 swordfish", "swordfish2", 'it\'s "swordfish"'])
def test_no_rejection_repeats_an_unusual_value(text):
    for setting in SETTINGS.all():
        for scope in ("cluster", "broker", "topic", "group"):
            if scope in setting.scopes and setting.name != "broker.rack":
                assert "swordfish" not in str(SETTINGS.check(scope, {setting.name: text})[1])


@pytest.mark.parametrize("added", [["shop -P swordfish"], ["--sasl", "ann:swordfish"], ["--set", "a.b=swordfish"]])
def test_a_suggestion_does_not_repeat_a_command_line_that_may_have_a_secret(added, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["brokerdemo", "certify", "--within", "soon"])
    assert shared_options.corrected("--within", "soon", "5s") == "brokerdemo certify --within 5s"
    sys.argv += added
    assert shared_options.corrected("--within", "soon", "5s") == "--within 5s"


def test_an_undo_line_names_the_command_and_the_broker():
    options = ExternalOptions(bootstrap="a:1", restart="vmctl -P swordfish up {broker}", resume="./resume {broker}")
    assert options.command_to_type("restart", 2) == "your --restart command (vmctl [hidden]), with 2 for {broker}"
    assert options.command_to_type("resume", 2) == "./resume 2"


@pytest.mark.processes
async def test_the_error_of_a_drills_command_lacks_a_token_that_the_command_has_read(tmp_path):
    (tmp_path / "2").write_text("> Authorization: Basic YW5uOnN3b3JkZmlzaA==\nconnection refused")
    with pytest.raises(ClusterError) as caught:
        await ExternalOptions(bootstrap="a:1", kill=f"cat {tmp_path}/{{broker}} >&2; false").run("kill", 2)
    assert caught.value.why == "> Authorization: Basic [hidden]\nconnection refused"


@pytest.mark.processes
async def test_a_program_that_fails_or_cannot_start_does_not_reveal_its_arguments(tmp_path):
    failure = await run_check(Program("echo refused --login swordfish; false", "", tmp_path / "output"))
    assert failure == "refused --login [hidden]"
    login = {"KAFKA_SASL_PASSWORD": "swordfish"}
    failure = await run_check(Program("env | grep SASL; false", "", tmp_path / "output", environment=login))
    assert failure == "KAFKA_SASL_PASSWORD=[hidden]"
    with pytest.raises(ClusterError, match="cannot be started") as caught:
        await Program("'./missing --login swordfish'", "", tmp_path / "output").start()
    assert "swordfish" not in str(caught.value)


def test_colours_are_removed_and_hide_no_secret():
    output = "\x1b[1;35mValueError\x1b[0m: \x1b[35mswordfish\x1b[0m"
    assert shown_output(output, "service", ["swordfish"]) == "ValueError: [hidden]"
