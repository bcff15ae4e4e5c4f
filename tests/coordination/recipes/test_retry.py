"""Tests for `RetryPolicy`: its delays, its number of attempts, and the errors that it retries."""

import pytest

import coordination
from coordination.recipes import RetryPolicy


def test_backoff_grows_up_to_a_limit() -> None:
    policy = RetryPolicy(tries=5, first_ms=10, growth=3, max_ms=100, jitter=0.5)
    assert list(policy.pauses_ms(lambda: 0)) == [10, 30, 90, 100]
    assert list(policy.pauses_ms(lambda: 1)) == [5, 15, 45, 50]


@pytest.mark.parametrize(
    ("failures", "error", "tries"),
    [
        (2, coordination.ConnectionLossError, 3),
        (9, coordination.ConnectionLossError, 4),
        (9, coordination.NoNodeError, 1),
    ],
)
async def test_only_transient_errors_are_retried(
    failures: int, error: type[coordination.KeeperError], tries: int
) -> None:
    tried = 0

    async def operation() -> str:
        nonlocal tried
        tried += 1
        if tried <= failures:
            raise error
        return "done"

    policy = RetryPolicy(tries=4, first_ms=1)
    if failures < tries:
        assert await policy.call(operation) == "done"
    else:
        with pytest.raises(error):
            await policy.call(operation)
    assert tried == tries


async def test_with_lost_replies(unlucky: coordination.Client, path: str) -> None:
    await RetryPolicy().call(lambda: unlucky.ensure_path(path))
    stat = await RetryPolicy().call(lambda: unlucky.set(path, b"x"))
    assert await unlucky.get(path) == (b"x", stat)
