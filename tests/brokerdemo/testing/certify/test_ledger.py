"""Tests the count of a service's outputs."""

from itertools import count

from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.testing.certify.ledger import Ledger
from brokerdemo.testing.certify.outcome import Counted, Outcome
from brokerdemo.testing.judge.expectations import Expectation, OurFeed, Service
from brokerdemo.testing.judge.history import ProgramHistory
from brokerdemo.testing.judge.identifiers import Identifiers, name_records
from brokerdemo.testing.judge.judging import judge
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.observation import Control, Observation, Stage


class Shop:
    """Fills a ledger, one millisecond for each record. `usual` are the outputs of an order without a fault."""

    def __init__(self, *usual, writes=("invoices",), kinds=1):
        self.service = Service(
            expectations=tuple(Expectation(choice, "orders") for choice in writes),
            feed=OurFeed(lines=kinds, first_number=100_001, index_of=lambda order: order.offset),
            identifiers=Identifiers(lambda: range(0)),
        )
        self.ledger, self.clock = Ledger(self.service, {}, {}), count(1_000_000, 1_000_000)
        self.usual, self.reported = usual, []
        for _ in range(10):
            self.order(*usual)
        now_ns = next(self.clock)
        self.ledger.stages = (Stage(0, 0), Stage(now_ns, now_ns, recovered_ns=now_ns))

    def order(self, *outputs, partition=0):
        number = len(self.ledger.inputs_ns)
        order = TopicRecord("orders", partition, number, None, b"%d" % (100_001 + number))
        self.ledger.inputs_ns[order] = next(self.clock)
        self.answer(order, *outputs)
        return order

    def answer(self, order, *outputs):
        for output in outputs:
            topic, _, text = output.rpartition(":")
            value = text.format(order.value.decode()).encode()
            record = TopicRecord(topic or "invoices", 0, len(self.ledger.outputs_ns), None, value)
            self.ledger.outputs_ns[record] = next(self.clock)

    def close(self, cut_ns=None):
        """End a fault, and return its count. In each control, every order gets the usual outputs."""
        ledger, now_ns = self.ledger, next(self.clock)
        began_ns, stage = ledger.stages[-1].fed_ns, Stage(cut_ns or now_ns, now_ns, "kill")
        ledger.stages += (stage,)
        healthy, outputs = Shop(*self.usual), []
        for fed_ns in (each.fed_ns for each in ledger.stages[1:]):
            while len(healthy.ledger.inputs_ns) < len(ledger.inputs_between(0, fed_ns)):
                healthy.order(*self.usual)
            outputs.append(list(healthy.ledger.outputs_ns))
        run = {"inputs_ns": ledger.inputs_ns, "outputs_ns": ledger.outputs_ns, "stages": ledger.stages}
        run |= {"controls": [Control(outputs)] * 4, "is_finished": True}
        findings = judge(Observation(history=ProgramHistory(0), logs={}, until_ns=now_ns, **run), self.service)
        self.reported.append(findings.after(self.reported, stage.fed_ns, stage.drained_ns))
        return Outcome("kill", self.reported[-1], counted=Counted(began_ns, stage, 0, name_records)).count


@given(st.lists(st.lists(st.integers(0, 3), max_size=6), max_size=4))
def test_each_loss_and_each_duplicate_counts_in_one_fault(faults):
    shop = Shop("for {}")
    for copies in faults:
        orders = {shop.order(*["for {}"] * number): number for number in copies}
        counted = shop.close()
        assert (counted.inputs, counted.outputs) == (len(copies), sum(copies))
        assert counted.missing == [order for order, number in orders.items() if not number]
        assert len(counted.duplicates) == sum(max(0, number - 1) for number in copies)
        assert (counted.longest_wait_ms is None) == (not any(copies))
        assert not counted.may_hide_loss


def test_a_late_output_is_a_wait_and_a_later_input_is_not_due():
    shop = Shop("for {}")
    late = shop.order()
    shop.order("for {}")
    cut_ns = next(shop.clock)
    shop.order()
    shop.answer(late, "for {}")
    counted = shop.close(cut_ns)
    assert (counted.inputs, counted.missing, counted.longest_wait_ms) == (2, [], 5)


def test_a_repeated_input_of_an_earlier_fault_is_a_duplicate_whatever_its_content():
    shop = Shop("for {}")
    order = shop.order("for {}")
    shop.close()
    shop.answer(order, "for {} again")
    assert len(shop.close().duplicates) == 1


def test_several_outputs_are_required_only_if_every_kind_of_input_has_had_them():
    for kinds, missing in ((1, 1), (50, 0)):
        shop = Shop("net {}", "tax {}", kinds=kinds)
        shop.order("net {}")
        shop.order("net {}", "tax {}")
        shop.order("net {}", "tax {}", "tax {}")
        counted = shop.close()
        assert (len(counted.missing), len(counted.duplicates)) == (missing, 1)


def test_a_dead_letter_is_an_output_and_each_required_topic_needs_its_own():
    shop = Shop("for {}", "audit:{}", writes=("invoices,rejected", "audit"))
    shop.order("rejected:{}", "audit:{}")
    unaudited = shop.order("for {}")
    assert shop.close().missing == [unaudited]


def test_outputs_that_name_no_input_are_counted_and_a_surplus_proves_nothing():
    shop = Shop("done")
    assert not shop.ledger.is_exact
    shop.order()
    shop.order("done")
    assert len(shop.close().missing) == 1
    shop.order("done")
    assert shop.close().missing == []
    shop.order("done", "done", "done")
    assert shop.close().may_hide_loss


def test_a_service_that_ignores_a_partition_is_not_at_work():
    shop = Shop("for {}")
    since_ns = next(shop.clock)
    assert not shop.ledger.is_flowing(since_ns, 1)
    shop.order("for {}")
    ignored = shop.order(partition=1)
    assert not shop.ledger.is_flowing(since_ns, 1)
    shop.answer(ignored, "for {}")
    assert shop.ledger.is_flowing(since_ns, 1)


def test_a_second_item_is_no_duplicate_if_the_sample_has_lacked_such_orders():
    shop = Shop("{} apples", kinds=100)
    shop.order("{} apples", "{} pears")
    assert shop.close().duplicates == []


def test_a_copy_is_a_duplicate_even_if_every_input_gets_one():
    shop = Shop("for {}", "for {}")
    shop.order("for {}", "for {}")
    assert len(shop.close().duplicates) == 11
