"""Assertions from the manual that must pass `mypy --strict`. `make check` checks this file, and nothing runs it."""

from brokerdemo.scenario import Brokers, Cluster


def in_a_test(brokers: Brokers) -> None:
    fault = brokers.kill("master")
    assert brokers.writable(fault).writable_ms < 500


async def in_a_scenario(cluster: Cluster) -> None:
    fault = await cluster.kill("master")
    assert (await cluster.recovered(fault)).recovery_ms < 500
    assert (await cluster.writable(fault)).writable_ms < 500
    assert (await cluster.replicated(fault)).replicated_ms < 20_000
