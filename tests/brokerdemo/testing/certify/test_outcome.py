"""The verdict on one fault of a certification, and on all of them."""

import pytest

from brokerdemo.testing.certify.outcome import Conduct, Outcome, on_failures, verdict_on
from brokerdemo.testing.judge.suggestion import Advice
from tests.brokerdemo.testing.judge.clients import MESSAGE_TOO_LARGE, Clients

OUTCOMES = {
    "kill": Outcome("kill"),
    "blind": Outcome("blind", not_judged="it was idle"),
    "skipped": Outcome("skipped", skipped="it has no group"),
    "stuck": Outcome("stuck", conduct=Conduct(["to read"]), not_judged="it was idle"),
    "crashed": Outcome("crashed", conduct=Conduct(ended="it exited", last_output="KeyError")),
    "silent": Outcome("silent", conduct=Conduct(ended="it exited")),
    "check": Outcome("check"),
    "wrong": Outcome("check", check_failure="one is missing"),
}


@pytest.mark.parametrize(
    ("name", "verdict", "junit", "notes"),
    [
        ("kill", "passed", "", []),
        ("blind", "not judged", "skipped", ["it was idle"]),
        ("skipped", "not judged", "skipped", ["it has no group"]),
        ("stuck", "failed", "failure", ["it did not go on to read"]),
        ("crashed", "failed", "failure", ["it exited", "  | KeyError"]),
        ("silent", "failed", "failure", ["it exited"]),
        ("wrong", "failed", "failure", ["the check failed: one is missing"]),
    ],
)
def test_json_and_junit_agree_with_the_verdict_on_a_fault(name, verdict, junit, notes):
    outcome = OUTCOMES[name]
    report = outcome.as_json()
    assert outcome.verdict == verdict
    assert report["fault"] == outcome.fault
    assert report["notes"] == notes
    assert report["exit_code"] is None
    assert report["gone"] == 0
    assert outcome.warnings == []
    assert report["survived"] == (verdict == "passed")
    assert report["judged"] == (verdict != "not judged")
    assert tuple(outcome.as_junit())[:4] == (outcome.fault, junit, "".join(notes[:1]), "\n".join(notes))


@pytest.mark.parametrize(
    ("names", "verdict", "reason"),
    [
        ("kill skipped check", "passed", ""),
        ("kill blind blind", "not judged", "no verdict for blind, blind; the table says why"),
        ("skipped check", "not judged", "no fault applies to this program"),
        ("", "not judged", "no fault applies to this program"),
        ("blind stuck", "failed", ""),
        ("kill wrong", "failed", ""),
    ],
)
def test_a_certification_passes_only_with_evidence_for_every_fault_that_applies(names, verdict, reason):
    assert verdict_on([OUTCOMES[name] for name in names.split()]) == (verdict, reason)


@pytest.mark.parametrize(
    ("names", "reason"),
    [
        ("kill stuck blind", "it did not resume its work in stuck"),
        ("crashed silent wrong", "it did not run or end properly in crashed, silent; the check failed"),
    ],
)
def test_the_verdict_says_how_the_program_failed_and_in_which_faults(names, reason):
    assert on_failures([OUTCOMES[name] for name in names.split()]) == reason


def test_the_report_counts_all_lost_records_and_lists_ten():
    clients = Clients()
    clients.write("invoices", *range(11), acks=1, stored=False, took_ms=49)
    report = Outcome("kill", clients.findings(), activity=clients.activity).as_json()
    assert (report["gone"], len(report["gone_records"]), report["longest_wait_ms"]) == (11, 10, 100)


def test_the_report_counts_each_kind_of_loss():
    clients = Clients()
    clients.expect()
    clients.feed(*range(100, 110))
    clients.join(offset=0)
    clients.read(3, 10)
    clients.write("audit", "a", acks=1, stored=False)
    clients.write("audit", "b", "c", error=MESSAGE_TOO_LARGE)
    clients.write("audit", "d")
    clients.commit(5)
    clients.write("invoices", "invoice 104")
    findings, advice = clients.findings(due_ns=0), [Advice("acks=all", "it is safer")]
    outcome = Outcome("kill", findings, activity=clients.activity, conduct=Conduct(exit_code=3), advice=advice)
    report = outcome.as_json()
    assert outcome.failed
    assert on_failures([outcome]) == "it lost records in kill"
    counts = {"lost": 7, "given_up": 2, "skipped": 3, "not_copied": 5, "gone": 7, "at_risk": 1, "written": 3, "read": 7}
    rest = {"stored_twice": 0, "read_twice": 0, "still_waits": False, "missing": [], "exit_code": 3}
    assert {name: report[name] for name in counts | rest} == counts | rest
    assert [record["offset"] for record in report["gone_records"]] == [0, 1, 2, 3, 0, None, None]
    assert report["at_risk_records"] == [{"topic": "orders", "partition": 0, "offset": 4, "key": "k"}]
    assert report["matched"][0].startswith("invoices was matched to orders by ")
    assert report["advice"] == [{"setting": "acks=all", "why": "it is safer"}]
    assert outcome.as_junit()[3].endswith("\nacks=all: it is safer")
