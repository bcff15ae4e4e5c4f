"""Check out and run the code of earlier releases."""

import subprocess
import sys
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

from .stored_data import RELEASES, check_out

PATIENCE_S = 60


@pytest.fixture(scope="module")
def released(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, starts_processes: None) -> Path:
    """The files of the latest release, or of the one that is the fixture's parameter."""
    commit, source = getattr(request, "param", RELEASES[-1]), tmp_path_factory.mktemp("released") / "source"
    try:
        check_out(commit, source)
    except OSError, subprocess.CalledProcessError:
        pytest.skip(f"needs git, and the commit {commit}")
    code = "import brokerdemo; print(brokerdemo)"
    assert str(source) in subprocess.check_output(python(source, "-c", code), text=True)
    return source


def python(source: Path, *words: str) -> list[str]:
    # Without -P the working directory, which is this checkout, would take precedence over `source`.
    return ["env", f"PYTHONPATH={source}", sys.executable, "-P", *words]


def committed_records(bootstrap: str, count: int) -> list[str]:
    """Return `count` committed records of the topic, and one more if there is any."""
    about = {"group.id": "g", "isolation.level": "read_committed", "enable.auto.commit": False}
    consumer = Consumer({"bootstrap.servers": bootstrap, **about})
    consumer.assign([TopicPartition("orders", number, OFFSET_BEGINNING) for number in range(3)])
    found = consumer.consume(count, PATIENCE_S) + consumer.consume(1, 1)
    consumer.close()
    return [message.value().decode() for message in found]
