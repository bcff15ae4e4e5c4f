"""The verdicts of `explore` and `certify` on the corpora in `bench/`, whose bugs are known."""

import pytest

from bench import explore, verdicts

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]


@pytest.mark.parametrize("program", [program for program in explore.CORPUS if program.has_bug], ids=str)
def test_explore_finds_each_bug(program):
    result = explore.measure(program, repeat=1)
    assert result["is_right"], result["text"]


@pytest.mark.parametrize("program", [program for program in explore.CORPUS if not program.has_bug], ids=str)
def test_explore_passes_each_healthy_program(program):
    result = explore.measure(program, repeat=1)
    assert result["is_right"], result["text"]


@pytest.mark.parametrize("service", verdicts.CORPUS, ids=str)
def test_certify_finds_each_bug_and_passes_each_healthy_service(service):
    run = verdicts.certify(service, [])
    assert verdicts.is_right(run), run["table"]
