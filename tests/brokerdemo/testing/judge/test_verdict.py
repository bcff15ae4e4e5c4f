"""Tests the one rule of all verdicts, and the first line and the result that the tools share."""

import pytest

from brokerdemo.common.errors import ClusterError
from brokerdemo.testing.judge.result import Result, opening_line, qualifications, total
from brokerdemo.testing.judge.verdict import Evidence, Verdict, accepted_findings, parse_accepted

FINDINGS = {
    "lost": {"lost": 1},
    "at-risk": {"at_risk": 1},
    "crashed": {"has_crashed": True, "is_finished": False},
    "stuck": {"is_finished": False},
}


def evidence(accept=(), **facts):
    healthy = {"is_triggered": True, "is_finished": True, "is_compared": True}
    return Evidence(**healthy | facts, accepted=parse_accepted(accept))


@pytest.mark.parametrize("name", FINDINGS)
def test_a_finding_fails_unless_it_is_accepted_by_its_own_name(name):
    assert evidence(FINDINGS.keys() - {name}, **FINDINGS[name]).failures == [name]
    accepted = evidence(name, **FINDINGS[name])
    assert (accepted.verdict, accepted.accepted_findings) == (Verdict.PASSED, [name])


@pytest.mark.parametrize("lacking", ["is_triggered", "is_compared"])
def test_accepting_does_not_make_up_for_a_lack_of_evidence(lacking):
    assert evidence("lost", lost=1, **{lacking: False}).verdict is Verdict.NOT_JUDGED


def test_only_the_accepted_findings_that_occurred_are_stated():
    runs = [evidence(FINDINGS, is_finished=False), evidence(FINDINGS), evidence(FINDINGS, at_risk=2)]
    assert accepted_findings(runs) == ("at-risk", "stuck")


def test_names_may_be_repeated_or_separated_by_commas():
    assert parse_accepted(["lost, stuck", "crashed"]) == {"lost", "stuck", "crashed"}
    assert parse_accepted("") == frozenset()


@pytest.mark.parametrize("name", ["twice", "not compared", "lost,"])
def test_a_wrong_name_is_an_error_that_lists_the_names(name):
    with pytest.raises(ClusterError, match="lost, at-risk, crashed, stuck"):
        parse_accepted(name)


def test_a_pass_states_what_was_accepted_and_not_covered():
    fields = {"lost": 0, "at_risk": 2, "duplicates": None, "accepted": ("at-risk",), "not_covered": ("contents",)}
    assert qualifications(Result(verdict=Verdict.PASSED, **fields)) == "; accepted: at-risk; not covered: contents"
    assert qualifications(Result(verdict=Verdict.FAILED, **fields)) == "; accepted: at-risk"


def test_a_total_is_unknown_if_any_part_is():
    assert [total([1, 2]), total([1, None]), total([])] == [3, None, None]


def test_the_first_line_states_the_faults_the_timing_and_the_judge():
    line = opening_line(faults="kill", timing="quick", judged_by=["counts", "the check"], accepted=frozenset({"lost"}))
    assert line == "faults: kill; timing: quick; judged by: counts, the check; accepts: lost"
