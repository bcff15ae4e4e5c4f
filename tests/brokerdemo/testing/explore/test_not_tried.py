"""`explore` lists the faults for which it has no points as not tried, if they could affect the program."""

import pytest

from brokerdemo.testing.explore.reports import report
from tests.brokerdemo.testing.explore.simulated_pool import calibrated


@pytest.mark.parametrize("uses_transactions", [True, False])
async def test_the_expiry_of_a_transactional_id_is_listed(uses_transactions):
    def work(service):
        if uses_transactions:
            service.ask("EndTxn", producer=[7, 0], commits=False)
        service.work()

    exploration, _ = await calibrated(work)
    not_tried = report.as_json(exploration)["not_tried"]
    assert any("transactional.id.expiration.ms" in item for item in not_tried) is uses_transactions


@pytest.mark.parametrize("applies", [True, False])
async def test_authentication_the_controller_and_idle_connections_are_listed(applies):
    def work(service):
        if applies:
            service.ask("CreateTopics")
        service.work()

    exploration, _ = await calibrated(work)
    exploration.cluster = exploration.cluster.changed(sasl="alice:secret" if applies else "")
    not_tried = " ".join(report.as_json(exploration)["not_tried"])
    assert ("NOT_CONTROLLER" in not_tried) == applies
    assert ("SASL_AUTHENTICATION_FAILED" in not_tried) == applies
    assert "connections.max.idle.ms" in not_tried
