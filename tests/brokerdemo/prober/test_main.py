"""The prober adds partitions for new brokers, although faults interrupt its request."""

from types import SimpleNamespace

import pytest
from trio.testing import MockClock

from brokerdemo.client.admin import AdminClient
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.prober.main import Prober


async def test_the_prober_uses_partitions_whose_creation_was_not_confirmed(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    errors, grown = [ErrorCode.BROKER_NOT_AVAILABLE, ErrorCode.INVALID_PARTITIONS], []

    async def create_partitions(*_arguments: object) -> None:
        raise KafkaError(errors.pop(0))

    monkeypatch.setattr(AdminClient, "create_partitions", create_partitions)
    await Prober._grow(SimpleNamespace(_connections=None, _producer=SimpleNamespace(topic="t", grow=grown.append)), 6)
    assert (errors, grown) == ([], [6])
