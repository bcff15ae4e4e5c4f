"""A tool refuses an option that it would not use, before it opens a file or a connection."""

import socket
from pathlib import Path

import pytest

from .conftest import Run


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("log truncate --after 1 --path /a -y .", "--path applies only to dump"),
        ("log verify --log-dir logs .", "--log-dir applies only to truncate"),
        ("snapshot convert --path /a one two", "--path applies only to dump and diff"),
        ("queue -c {own} --session-timeout 100ms --timeout 1s peek /q", "--timeout applies only to take"),
        ("party -c {own} --session-timeout 100ms --watch /p -- true", "takes no command"),
        ("4lw --tls-key key.pem ruok {own}", "--tls-key needs the certificate"),
        ("cli -c {own} --connect-timeout 100ms -client-configuration typo ls /", "set zookeeper.client.secure"),
        ("cli -c {own} --connect-timeout 100ms -client-configuration stores ls /", "set zookeeper.client.secure"),
        ("cli -c {own} --connect-timeout 100ms --tls -client-configuration typo ls /", "exclude each other"),
    ],
)
def test_an_unused_option_is_a_usage_error(
    line: str, reason: str, run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("typo").write_text("zookeeper.client.secure=ture")
    Path("stores").write_text("zookeeper.ssl.trustStore.location=ca.pem")
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        ran = run(*line.format(own=f"127.0.0.1:{refusing.getsockname()[1]}").split())
    assert (ran.code, reason in ran.err) == (2, True), ran.err
