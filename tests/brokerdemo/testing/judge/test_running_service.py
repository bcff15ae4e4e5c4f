"""The judgement of a transactional service that was already running when the history began."""

import pytest

from tests.brokerdemo.testing.judge.clients import TRANSACTION, Clients


@pytest.mark.parametrize(("rewinds", "gone"), [(True, []), (False, [0, 1])])
def test_inputs_before_the_first_commit_count_if_the_producer_has_its_own_client_id(rewinds, gone):
    clients = Clients()
    clients.expect()
    clients.feed(*range(100_000, 100_008))
    clients.step("heartbeat", client_id="consumer")

    def bill(begin, end, *, commits):
        fetched = {"topic": "orders", "partition": 0, "error": 0, "offset": begin, "next_offset": end}
        clients.ask("Fetch", client_id="consumer", fetched=[fetched])
        invoices = [f"invoice {100_000 + offset}" for offset in range(begin, end)]
        clients.write("invoices", *invoices, header=TRANSACTION | {"base_sequence": 2 * commits})
        committed = [{"topic": "orders", "partition": 0, "error": 0, "offset": end}]
        clients.ask("TxnOffsetCommit", group="billing", member="m1", producer=[7, 0], committed=committed)
        clients.end_transaction(commits=commits)

    bill(0, 2, commits=False)
    bill(0 if rewinds else 2, 8, commits=True)
    findings = clients.findings()
    assert [record.offset for record in findings.gone] == gone
    assert findings.at_risk == []
