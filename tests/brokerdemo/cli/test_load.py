"""The prober's topic keeps the load for long enough."""

import pytest

from tests.brokerdemo.cli.conftest import stop_all_clusters

pytestmark = pytest.mark.processes


def test_a_high_load_is_kept_for_readers_that_stall_until_a_session_expires(cli):
    try:
        cli("up -d -n 1 --base-port auto --load 1000")
        kept_bytes = int(cli("config get topic:__prober retention.bytes").out)
    finally:
        stop_all_clusters()
    assert kept_bytes > 1000 * 45 * 100  # records per second, a consumer's session timeout, and bytes per record
