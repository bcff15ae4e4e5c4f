"""`explore` lists the expiry of a transactional id as not tried if the program uses transactions."""

import pytest

from brokerdemo.explore import report
from tests.brokerdemo.explore.test_controls import calibrated


@pytest.mark.parametrize("uses_transactions", [True, False])
async def test_the_expiry_of_a_transactional_id_is_listed(uses_transactions):
    def work(service):
        if uses_transactions:
            service.ask("EndTxn", producer=[7, 0], commits=False)
        service.work()

    exploration, _ = await calibrated(work)
    not_tried = report.as_json(exploration)["not_tried"]
    assert any("transactional.id.expiration.ms" in item for item in not_tried) is uses_transactions
