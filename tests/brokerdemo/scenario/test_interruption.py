"""Ctrl-C ends a run even if an error follows it. Otherwise the next scenario or test would inject its faults."""

from contextlib import asynccontextmanager

import pytest

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.scenario import runner, scenario
from brokerdemo.testing.harness.observation.view import FaultBlock


async def begin():
    return ("a fault",)


async def fail_to_heal(faults):
    raise ClusterError(Code.ENVIRONMENT, "the resume command has failed")


@asynccontextmanager
async def block_of_the_user():
    try:
        yield
    finally:
        await fail_to_heal(())


@pytest.mark.parametrize(("raised", "seen"), [(KeyboardInterrupt, KeyboardInterrupt), (ValueError, ClusterError)])
async def test_a_failed_heal_replaces_an_error_but_not_ctrl_c(raised, seen):
    with pytest.raises(seen):
        async with FaultBlock(begin, fail_to_heal):
            raise raised


async def test_an_error_in_the_finally_of_a_scenario_does_not_hide_ctrl_c():
    @scenario()
    async def interrupted(cluster):
        async with block_of_the_user():
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        await runner._call(interrupted, None, 60_000)


async def test_an_error_in_a_task_of_a_scenario_does_not_hide_ctrl_c():
    @scenario()
    async def interrupted(cluster):
        raise BaseExceptionGroup("from its nursery", [KeyboardInterrupt(), ValueError()])

    with pytest.raises(KeyboardInterrupt):
        await runner._call(interrupted, None, 60_000)
