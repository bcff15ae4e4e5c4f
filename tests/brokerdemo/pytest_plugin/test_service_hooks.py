"""A test fails if its service has crashed or was rejected, unless it has caused, expected or accepted that."""

import os
import re
from pathlib import Path

import pytest

from brokerdemo.pytest_plugin import service_hooks
from tests.brokerdemo.scenario.pytest_in_project import run

CRASHES = """
import os, pytest

pytestmark = pytest.mark.brokers(n=1, session_timeout="8s", topics={})

def crashed(brokers, **options):
    service = brokers.service("echo no $((1 + 1))nd order; exit 3", **options)
    os.waitid(os.P_PID, service.pid, os.WEXITED | os.WNOWAIT)
    return service

def test_unnoticed(brokers):
    crashed(brokers)

async def test_unnoticed_and_async(brokers):
    crashed(brokers)

def test_stopped_afterwards(brokers):
    crashed(brokers).stop()

def test_only_the_second_crash_is_expected(brokers):
    service = crashed(brokers)
    service.start()
    brokers.until(lambda: service.exit_code, within="60s")

def test_wrong_name(brokers):
    brokers.service("true", accept="lost")

def test_expected(brokers):
    assert crashed(brokers).exit_code == 3

def test_accepted(brokers):
    crashed(brokers, accept="crashed")

def test_accepted_by_a_watch(brokers):
    from confluent_kafka import Producer

    with brokers.watch(accept="crashed"):
        producer = Producer({"bootstrap.servers": brokers.bootstrap})
        producer.produce(brokers.topic("orders", partitions=1), b"1")
        producer.flush()
        crashed(brokers)

def test_caused(brokers):
    brokers.service("sleep 600").kill()
    brokers.service("sleep 600").stop()
"""


def failed_in(out: str) -> list[str]:
    return re.findall(r"^FAILED \S+::(\w+)", out, re.MULTILINE)


@pytest.mark.brokers(n=1, session_timeout="8s", topics={})
def test_the_hook_fails_a_test_whose_service_has_crashed(brokers, request: pytest.FixtureRequest) -> None:
    service = brokers.service("exit 3; true")
    os.waitid(os.P_PID, service.pid, os.WEXITED | os.WNOWAIT)
    hook = service_hooks.pytest_runtest_call(request.node)
    next(hook)
    with pytest.raises(pytest.fail.Exception, match=r"a service crashed: .* exit code 3"):
        hook.send(None)


@pytest.mark.long
def test_a_crash_fails_a_test_unless_that_has_caused_expected_or_accepted_it(project: Path) -> None:
    (project / "test_shop.py").write_text(CRASHES)
    _, out = run(project)
    assert failed_in(out) == [
        "test_unnoticed",
        "test_unnoticed_and_async",
        "test_stopped_afterwards",
        "test_only_the_second_crash_is_expected",
        "test_wrong_name",
    ], out
    assert "5 failed, 4 passed in" in out
    assert "had ended with exit code 3\n| no 2nd order\nif that is intended" in out
    assert "there is no finding 'lost' of a process" in out


REJECTED = """
import sys, time, pytest
from confluent_kafka import Producer

TOPICS = {"orders": (1, 1), "bills": (1, 1)}
pytestmark = pytest.mark.brokers(n=1, session_timeout="8s", topics=TOPICS, sasl="shop:secret")
SERVICE = '''
import os, sys, time
from confluent_kafka import Producer
login = {"bootstrap.servers": sys.argv[1], "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN"}
for password in sys.argv[2:]:
    producer = Producer({**login, "sasl.username": "shop", "sasl.password": password, "log_level": 0})
    producer.produce("bills", b"paid")
    print("written" if producer.flush(1 if password == "stale" else 600) == 0 else "failed", flush=True)
    producer.purge()
    del producer
time.sleep(600)
'''

def start(brokers, *passwords, **options):
    return brokers.service([sys.executable, "-c", SERVICE, "{bootstrap}", *passwords], **options)

def test_until(brokers):
    service = start(brokers, "wrong")
    brokers.until(lambda: service.output, within="10m")

def test_watch(brokers):
    orders = Producer({"bootstrap.servers": brokers.bootstrap})
    with brokers.watch(reads="orders", writes="bills", drain="10m"):
        start(brokers, "wrong")
        orders.produce("orders", b"1")
        orders.flush()

def test_ends_soon(brokers):
    start(brokers, "wrong")
    brokers.event("login_rejected", within="60s")

def after(seconds):
    end = time.monotonic() + seconds
    return lambda: time.monotonic() > end

def test_recovers(brokers):
    service = start(brokers, "stale", "secret")
    brokers.until(lambda: "written" in service.output, within="60s")
    brokers.until(after(7), within="60s")

@pytest.mark.parametrize(
    "accept", ["rejected", pytest.param((), marks=pytest.mark.brokers(**pytestmark.kwargs, accept="rejected"))]
)
def test_accepted(brokers, accept):
    start(brokers, "wrong", accept=accept)
    brokers.event("login_rejected", within="60s")
    brokers.until(after(7), within="60s")
"""


@pytest.mark.long
@pytest.mark.timeout(300)
def test_a_rejected_service_ends_the_wait_of_its_test(project: Path) -> None:
    (project / "test_shop.py").write_text(REJECTED)
    _, out = run(project)
    assert failed_in(out) == ["test_until", "test_watch", "test_ends_soon"], out
    assert "3 failed, 3 passed" in out
    assert "the brokers have rejected the program: the login of client rdkafka has failed: PLAIN" in out
