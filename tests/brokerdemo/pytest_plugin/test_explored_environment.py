"""The variables of a run of a test with the `explore` marker."""

import os
from concurrent.futures import ProcessPoolExecutor

import pytest

from brokerdemo.pytest_plugin.explored_environment import explored_environment
from brokerdemo.testing.harness.programs.run_variables import RUN_VARIABLE


@pytest.mark.processes
def test_a_child_of_multiprocessing_gets_the_variables_of_its_own_run():
    for _ in range(2):
        with explored_environment("", "", None), ProcessPoolExecutor(1) as pool:
            assert pool.submit(os.getenv, RUN_VARIABLE).result() == os.environ[RUN_VARIABLE]
