"""Reading rule files, and what Prometheus says about them."""

import shutil
import subprocess
import sys
import time

import psutil
import pytest
import yaml

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.testing.harness.alerts.rules import AlertOptions, Rules, plain_rule_files

needs_prometheus = pytest.mark.skipif(not shutil.which("prometheus"), reason="Prometheus is not installed")

PLAIN = """\
groups:
- name: größe
  rules:
  - alert: Down
    expr: up == 0
    labels: {page: no, version: 1.10}
"""
MANIFEST = "kind: PrometheusRule\nspec:\n" + "".join(f"  {line}\n" for line in PLAIN.splitlines())
LISTED = "kind: List\nitems:\n-\n" + "".join(f"  {line}\n" for line in MANIFEST.splitlines())


def saved(tmp_path, content):
    path = tmp_path / "mine.yaml"
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    return path


@pytest.mark.parametrize(
    ("content", "count"),
    [
        pytest.param(PLAIN, 1, id="plain"),
        pytest.param(MANIFEST, 1, id="manifest"),
        pytest.param(LISTED, 1, id="list"),
        pytest.param(f"---\n{MANIFEST}---\nkind: Service\nspec: {{}}\n---\n{PLAIN}---\n", 2, id="documents"),
        pytest.param(MANIFEST.replace("\n", "\r\n").encode("utf-8-sig"), 1, id="bom-crlf"),
        pytest.param(MANIFEST.encode("utf-16"), 1, id="utf-16"),
    ],
)
def test_every_form_gives_the_rules_as_they_were_written(tmp_path, content, count):
    assert (
        plain_rule_files(saved(tmp_path, content)) == [yaml.serialize(yaml.compose(PLAIN), allow_unicode=True)] * count
    )
    assert "page: no, version: 1.10" in plain_rule_files(tmp_path / "mine.yaml")[0]


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("", "mine.yaml has no rules"),
        ("kind: Service\n", "mine.yaml has no rules"),
        ("groups:\n- name: [\n", '(?s)mine.yaml is not YAML.*"mine.yaml", line 3'),
        (PLAIN.encode("latin-1"), "mine.yaml:2: not valid UTF-8"),
    ],
)
def test_a_file_without_readable_rules_is_named(tmp_path, content, message):
    with pytest.raises(ClusterError, match=message):
        plain_rule_files(saved(tmp_path, content))


@pytest.mark.parametrize("labels", [{"__address__": "x"}, {"instance": "x"}, {"a b": "x"}, {"env": ""}])
def test_a_label_that_would_change_the_scrapes_is_refused(labels):
    with pytest.raises(ClusterError, match="cannot be added"):
        AlertOptions((), 1000, labels)


def test_without_prometheus_the_error_says_how_to_install_it(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ClusterError, match=r"apt install prometheus.*conda-forge") as caught:
        Rules(AlertOptions((saved(tmp_path, PLAIN),), 1000))
    assert caught.value.code == Code.ENVIRONMENT


@needs_prometheus
@pytest.mark.processes
def test_a_mistake_has_the_users_file_and_rule(tmp_path):
    path = saved(tmp_path, MANIFEST.replace("up == 0", "sum(up"))
    with pytest.raises(ClusterError, match=r'(?s)mine.yaml: Prometheus rejects.*"Down".*parenthesis') as caught:
        Rules(AlertOptions((path,), 1000))
    assert "/dev/" not in str(caught.value)


@needs_prometheus
@pytest.mark.processes
def test_prometheus_names_the_selectors(tmp_path):
    expressions = {
        'absent(a{x="}"} and on (up) label_replace(b offset 1h, "c", "d{e}", "f", "g"))': ['a{x="}"}', "b"],
        'max_over_time(rate(job:c{x!~"ü\\\\.+"}[5m])[1h:]) # up': ['job:c{x!~"ü\\\\.+"}'],
        '{__name__=~"kafka_.+"} > vector(1)': ['{__name__=~"kafka_.+"}'],
        "vector(1)": [],
    }
    text = yaml.safe_dump({"groups": [{"name": "g", "rules": [{"alert": "A", "expr": it} for it in expressions]}]})
    rules = Rules(AlertOptions((saved(tmp_path, text),), 1000))
    assert list(rules.selectors.values()) == list(expressions.values())
    with pytest.raises(ClusterError, match="there is no alert named B"):
        rules.check_name("B")


@needs_prometheus
@pytest.mark.processes
def test_prometheus_listens_on_loopback_and_ends_with_a_killed_owner(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    code = "from brokerdemo.testing.harness.alerts.prometheus import running\nwith running({}): input('ready\\n')"
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        assert owner.stdout.readline() == b"ready\n"
        (server,) = [it for it in psutil.Process(owner.pid).children() if it.name() == "prometheus"]
        assert {it.laddr.ip for it in server.net_connections()} == {"127.0.0.1"}
        owner.kill()
    while server.is_running() and server.status() != psutil.STATUS_ZOMBIE:  # only a parent can wait for a process
        time.sleep(0.05)
