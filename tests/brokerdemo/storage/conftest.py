"""One log in a directory of its own."""

from collections.abc import Callable
from pathlib import Path

import pytest

from brokerdemo.storage.log_validator import LogSettings
from brokerdemo.storage.partition_log import PartitionLog

Open = Callable[..., PartitionLog]


@pytest.fixture
def open_log(tmp_path: Path) -> Open:
    """Opens the log t-0, as often as called, with the topic settings given."""

    def open_it(**settings: int) -> PartitionLog:
        return PartitionLog.open(tmp_path, "t", 0, bytes(16), LogSettings(**settings))

    return open_it
