"""A fixture that opens one partition log in a temporary directory."""

from collections.abc import Callable
from pathlib import Path

import pytest

from brokerdemo.broker.storage.log_validator import LogSettings
from brokerdemo.broker.storage.partition_log import PartitionLog

Open = Callable[..., PartitionLog]


@pytest.fixture
def open_log(tmp_path: Path) -> Open:
    """A function that opens or reopens the log t-0 with the given topic settings."""

    def open_it(**settings: int) -> PartitionLog:
        return PartitionLog.open(tmp_path, "t", 0, bytes(16), LogSettings(**settings))

    return open_it
