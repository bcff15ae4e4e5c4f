"""An output that no request has carried is blamed on the delivery timeout only if an outage explains its loss."""

import pytest

from brokerdemo.testing.judge.advice import advise_on_symptoms
from brokerdemo.testing.judge.unsent_records import Downtime
from tests.brokerdemo.testing.judge.clients import Clients
from tests.brokerdemo.testing.judge.examples import invoices


class Billing(Clients):
    """A service that has billed order 0 of ten. Broker 1 leads its output."""

    def __init__(self):
        super().__init__()
        self.expect()
        self.feed(*range(100, 110))
        self.join()
        self.read(0, 1)
        self.write("invoices", *invoices([0]))
        self.commit(1)

    def event(self, name, **fields):
        self.now_ms += 1
        self.events.append({"event": name, "t_ns": self.now_ns, "broker": 1, **fields})

    def kill_broker(self):
        self.event("fault_injected", fault="f1", kind="kill")

    def drop_order_1(self):
        self.read(1, 2)
        self.commit(2)

    def commit_order_2_while_its_output_waits(self, after_ms):
        """Send an invoice, which the broker acknowledges only after the outage."""
        self.read(2, 3)
        offset = len(self.segments["invoices"])
        self.write("invoices", *invoices([2]), error=None, stored=True, connection="waiting")
        request = self._requests
        self.now_ms += after_ms
        self.commit(3)
        self.replace_broker()
        produced = [{"topic": "invoices", "partition": 0, "error": 0, "offset": offset}]
        self.ask("Produce", produced=produced, connection="waiting", correlation_id=request)

    def replace_broker(self, after_ms=10_000):
        self.now_ms += after_ms
        self.event("registration_ended")
        self.now_ms += 100


@pytest.fixture
def billing():
    return Billing()


def assert_loss_without_advice(billing):
    assert billing.findings().gone
    assert billing.settings == []


def test_an_output_that_expired_without_a_leader_blames_the_delivery_timeout(billing):
    billing.kill_broker()
    billing.drop_order_1()
    billing.replace_broker()
    billing.findings()
    assert billing.advice.startswith(
        "delivery.timeout.ms: no output was sent for 1 input that the program held while broker 1 was down for 10.0 s"
    )


def test_the_failed_run_of_an_exploration_gets_that_advice_although_another_commit_was_early(billing):
    billing.kill_broker()
    billing.drop_order_1()
    billing.commit_order_2_while_its_output_waits(after_ms=2000)
    downtime = Downtime(1, *(event["t_ns"] for event in billing.events))
    advice = advise_on_symptoms(billing.findings(), billing.history, ["lost"], [downtime])
    assert [item.setting for item in advice] == ["delivery.timeout.ms", ""]


@pytest.mark.parametrize(("after_ms", "names_timeout"), [(2000, True), (5, False)])
def test_a_commit_long_after_an_unacknowledged_write_points_to_a_timeout(billing, after_ms, names_timeout):
    billing.read(1, 2)
    billing.write("invoices", *invoices([1]))
    billing.kill_broker()
    billing.commit_order_2_while_its_output_waits(after_ms)
    billing.findings()
    assert "commit an offset only after" in billing.advice
    assert ("after a wait of 2.0 s, as when delivery.timeout.ms" in billing.advice) == names_timeout


def test_nothing_expires_in_a_fast_failover(billing):
    billing.kill_broker()
    billing.drop_order_1()
    billing.replace_broker(after_ms=100)
    assert_loss_without_advice(billing)


def test_a_loss_before_the_outage_has_another_cause(billing):
    billing.drop_order_1()
    billing.kill_broker()
    billing.replace_broker()
    assert_loss_without_advice(billing)


def test_a_program_that_also_loses_records_after_the_outage_has_another_bug(billing):
    billing.kill_broker()
    billing.drop_order_1()
    billing.replace_broker()
    billing.read(2, 3)
    billing.commit(3)
    assert_loss_without_advice(billing)


def test_no_output_had_to_wait_if_its_partition_accepted_writes(billing):
    billing.kill_broker()
    billing.drop_order_1()
    billing.write("invoices", *invoices([2]))
    billing.replace_broker()
    assert_loss_without_advice(billing)


def test_an_older_record_that_outlasted_the_outage_shows_that_the_timeout_is_long_enough(billing):
    billing.kill_broker()
    made_ms = billing.now_ms
    billing.now_ms += 3000
    billing.drop_order_1()
    billing.replace_broker()
    billing.write("invoices", *invoices([0]), made_ms=made_ms)
    assert_loss_without_advice(billing)


@pytest.mark.parametrize("is_kill_known", [True, False])
def test_a_restart_loses_the_queue_without_a_timeout(billing, is_kill_known):
    billing.kill_broker()
    billing.drop_order_1()
    billing.now_ms += 2000
    if is_kill_known:
        billing.history.killed(billing.now_ns)
    else:
        billing.join(member="m2", offset=2)
    billing.replace_broker()
    assert_loss_without_advice(billing)
