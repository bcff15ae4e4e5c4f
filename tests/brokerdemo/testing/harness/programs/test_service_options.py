"""The arguments of `brokers.service` and `Service.stop` take effect."""

import signal

import pytest

pytestmark = pytest.mark.brokers(n=1, session_timeout="8s", topics={})


def test_a_service_gets_its_directory_its_variables_and_the_brokers(brokers, tmp_path):
    (tmp_path / "greeting").write_text("hello ")
    command = "cat greeting; echo $SHOP {bootstrap} $KAFKA_BOOTSTRAP_SERVERS"
    service = brokers.service(command, cwd=tmp_path, env={"SHOP": "berlin"})
    brokers.until(lambda: service.exit_code is not None, within="60s")
    assert service.output == f"hello berlin {brokers.bootstrap} {brokers.bootstrap}\n"


def test_stop_kills_a_service_that_ignores_sigterm(brokers):
    service = brokers.service(["sh", "-c", "trap '' TERM; echo ready; exec sleep 600"])
    brokers.until(lambda: service.output, within="60s")
    assert service.stop(within="50ms") == -signal.SIGKILL
