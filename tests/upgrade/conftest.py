"""A coordination server for each test."""

from collections.abc import AsyncIterator

import pytest

import coordination
from tests.coordination import forked_server


@pytest.fixture
async def zk() -> AsyncIterator[coordination.Client]:
    with forked_server.serve() as running:
        async with coordination.connect(running.connect) as client:
            yield client
