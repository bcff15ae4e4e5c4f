"""A missing output is a loss only if a control has it. The services and their clusters are simulated."""

import io
import json
import uuid
from collections import Counter
from pathlib import Path

import fastavro
import pytest
import trio

from tests.brokerdemo.testing.certify.simulation import Shop

PASSED, FAILED, NOT_JUDGED = 0, 10, 11
OUTAGE = "--reads orders --writes invoices --feed 4/s --within 8s --fault output_outage"
CUSTOMERS = [f"{name}:{name} {{n}}" for name in ("ann", "bob", "eve", "joe", "kim")]
RARELY_CANCELLED = [f"{'cancelled' if line == 45 else 'paid'}-line{line} {{n}}" for line in range(50)]


def certify(cluster, service, arguments="", lines=()):
    if lines:
        Path("orders.txt").write_text("\n".join(lines))
        arguments += " --feed-from orders.txt" + " -K :" * (":" in lines[0])
    return cluster.certify(f"{OUTAGE} {arguments} --json", service)


def faults(cluster):
    return json.loads(cluster.out)["faults"]


def lossy(service, in_fault=1):
    """Return a service that drops the first orders of the backlog that one fault leaves."""

    class Lossy(service):
        has_dropped = False

        def write(self, orders):
            if len(orders) > 10 and self.cluster.faults == in_fault and not self.has_dropped:
                self.has_dropped, orders = True, orders[3:]
            super().write(orders)

    return Lossy


def with_database(service):
    """Return a service that skips the orders that any of its instances has seen."""
    seen = set()

    class Idempotent(service):
        def write(self, orders):
            new = [order for order in dict.fromkeys(orders) if order not in seen]
            seen.update(new)
            super().write(new)

    return Idempotent


class OddOnly(Shop):
    def write(self, orders):
        super().write([order for order in orders if int(order) % 2])


class PaidOnly(Shop):
    def write(self, orders):
        super().write([order for order in orders if order.startswith("paid")])


class Counts(Shop):
    """Writes the new total of each customer once for each batch, as a KTable with a cache does."""

    async def work(self):
        self.totals = self.initial_totals()
        await super().work()

    def initial_totals(self):
        return Counter()

    def write(self, orders):
        self.totals.update(order.split()[0] for order in orders)
        for customer, order in {order.split()[0]: order for order in orders}.items():
            self.cluster.write("invoices", self.value(self.totals[customer], order), key=customer.encode())

    def value(self, total, order):
        return total.to_bytes(8)


class CountsWithTime(Counts):
    def value(self, total, order):
        return json.dumps({"orders": total, "id": str(uuid.uuid4())})


class NamesLatestOrder(Counts):
    def value(self, total, order):
        return f"{total} orders up to {order}"


class CountsTwice(Counts):
    def write(self, orders):
        super().write(orders * 2 if self.cluster.faults and len(orders) > 10 else orders)


def with_shared_totals():
    totals = Counter()
    return type("KeepsTotals", (Counts,), {"initial_totals": lambda _: totals})


class Anonymous(Shop):
    def write(self, orders):
        super().write([uuid.uuid4() for _ in orders])


@pytest.mark.long_except(3)
@pytest.mark.parametrize(
    ("service", "lines", "control"),
    [
        (OddOnly, (), "of these inputs have no output either"),
        (PaidOnly, RARELY_CANCELLED, "no output either"),
        (Counts, CUSTOMERS, "by the last value of each key"),
        pytest.param(CountsWithTime, CUSTOMERS, "by the last value of each key", marks=pytest.mark.long),
        (NamesLatestOrder, CUSTOMERS, "by the last value of each key"),
    ],
)
@pytest.mark.parametrize("is_lossy", [False, True])
def test_a_filter_or_an_aggregate_fails_only_if_it_is_lossy(cluster, service, lines, control, is_lossy):
    code = certify(cluster, lossy(service) if is_lossy else service, "" if lines else "--filter", lines)
    assert code == (FAILED if is_lossy else PASSED)
    assert control in faults(cluster)[0]["control"]
    assert ("delivery.timeout.ms" in cluster.err) <= is_lossy


def test_only_the_inputs_that_a_filter_lets_through_are_lost(cluster):
    certify(cluster, lossy(OddOnly))
    (fault,) = faults(cluster)
    lost = Path(json.loads(cluster.out)["directory"], "lost.ndjson").read_text().splitlines()
    assert fault["lost"] == len(lost) in (1, 2)
    assert all(int(json.loads(line)["value"]) % 2 for line in lost)
    assert fault["inputs"] == fault["outputs"] + fault["lost"] + fault["without_output"]


def test_the_verdict_on_a_filter_counts_the_inputs_without_an_output(cluster):
    certify(cluster, OddOnly, "--filter")
    assert f"passed; it omits the output of {faults(cluster)[0]['without_output']} inputs, as it" in cluster.err


@pytest.mark.parametrize("is_anonymous", [False, True])
def test_plain_numbers_without_an_output_are_not_judged_until_a_filter_is_declared(cluster, is_anonymous):
    class Drops(OddOnly, Anonymous if is_anonymous else Shop):
        pass

    assert certify(cluster, Drops) == NOT_JUDGED
    assert json.loads(cluster.out)["result"]["lost"] is None
    assert is_anonymous or "declare that with --filter" in cluster.err


def test_the_verdict_names_the_lines_of_the_feed_that_never_get_an_output(cluster):
    class Bills(Shop):
        def write(self, orders):
            for order in orders:
                if '"coupon": 1' in order:
                    self.cluster.write("invoices", json.dumps({"order": json.loads(order)["id"]}), key=None)

    Path("orders.jsonl").write_text('{"id": {n}, "coupon": 1}\n{"id": {n}, "coupon": null}\n<html>{n}</html>')
    assert certify(cluster, Bills, "--feed-from orders.jsonl") == PASSED
    assert """passed; lines 2, 3 of the feed never get an output: '{"id": {n}, "coupon": null}', '<h""" in cluster.err
    (fault,) = faults(cluster)
    assert (fault["inputs"], cluster.controls) == (fault["outputs"] + fault["without_output"], [])


def test_the_verdict_names_a_line_that_was_fed_only_in_an_earlier_fault(cluster):
    assert certify(cluster, PaidOnly, "--fault kill_leader", RARELY_CANCELLED) == PASSED
    assert "passed; line 46 of the feed never gets an output" in cluster.err
    assert json.loads(cluster.out)["omitted"].startswith("line 46 of the feed")


def test_a_line_that_gets_an_output_later_needs_one_from_then_on(cluster):
    class Warms(PaidOnly):
        def write(self, orders):
            is_warm = len(self.cluster.orders) > 40
            Shop.write(self, orders) if is_warm else super().write(orders)

    certify(cluster, Warms, lines=["paid {n}", "cancelled {n}"])
    assert "never get" not in cluster.err
    assert cluster.controls


@pytest.mark.parametrize("service", [Shop, Anonymous])
def test_acknowledged_records_that_are_gone_need_no_control(cluster, service):
    class Loses(service):
        def write(self, orders):
            if len(orders) > 10 and self.cluster.faults:
                lost, orders = orders[:3], orders[3:]
                Shop.write(self, [uuid.uuid4() for _ in lost] if service is Anonymous else lost, acks=1, stored=False)
            super().write(orders)

    assert certify(cluster, Loses) == FAILED
    assert (faults(cluster)[0]["lost"], cluster.controls) == (3, [])


def test_many_losses_in_one_fault_and_none_elsewhere_need_no_control(cluster):
    class LosesBacklog(Shop):
        def write(self, orders):
            super().write([] if self.cluster.faults and len(orders) > 10 else orders)

    assert certify(cluster, LosesBacklog, "--fault kill_leader") == FAILED
    assert (faults(cluster)[0]["lost"] > 30, cluster.controls) == (True, [])


@pytest.mark.long
def test_a_wrong_total_is_blamed_on_the_fault_since_which_it_has_lasted(cluster):
    assert certify(cluster, lossy(Counts, in_fault=2), "--fault output_outage " * 2, CUSTOMERS) == FAILED
    assert [(fault["survived"], fault["judged"], fault["lost"]) for fault in faults(cluster)] == [
        (True, True, 0),
        (False, True, None),
        (False, False, None),
    ]
    assert "3 results differ from the control: invoices/0 offset" in cluster.err
    assert "FAILED: it wrote wrong results in output_outage" in cluster.err


@pytest.mark.long
def test_a_total_that_is_too_high_is_wrong(cluster):
    assert certify(cluster, CountsTwice, lines=CUSTOMERS) == FAILED
    assert "5 results differ from the control" in faults(cluster)[0]["notes"][0]


def test_a_healthy_service_with_one_output_for_each_input_needs_no_control(cluster):
    assert certify(cluster, Shop) == PASSED
    assert (cluster.controls, faults(cluster)[0]["exact"]) == ([], True)
    assert cluster.err.endswith("verdict  passed\n")


@pytest.mark.long
@pytest.mark.parametrize(
    ("service", "lines", "code"),
    [
        (lossy(Shop), (), FAILED),
        (PaidOnly, RARELY_CANCELLED, NOT_JUDGED),
        (PaidOnly, RARELY_CANCELLED[12:46], PASSED),
        (lossy(PaidOnly), RARELY_CANCELLED, FAILED),
        (OddOnly, (), NOT_JUDGED),
        (lossy(Anonymous), (), NOT_JUDGED),
    ],
)
def test_the_run_alone_decides_if_a_database_spoils_the_control(cluster, service, lines, code):
    assert certify(cluster, with_database(service), "--feed 5/s", lines) == code
    (fault,) = faults(cluster)
    assert fault["control"].startswith("it decides nothing, because the new instance")
    assert (fault["lost"] is None) == (code == NOT_JUDGED)


@pytest.mark.long_except(1)
@pytest.mark.parametrize(
    ("check", "needs_outputs", "code"),
    [("", False, NOT_JUDGED), ("--check 'cat $BROKERDEMO_OUTPUTS'", False, NOT_JUDGED), ("--check true", True, PASSED)],
)
def test_totals_that_outlast_a_run_need_a_check_that_fails_without_the_outputs(
    cluster, monkeypatch, check, needs_outputs, code
):
    monkeypatch.setattr(type(cluster), "check_needs_outputs", needs_outputs)
    assert certify(cluster, with_shared_totals(), check, CUSTOMERS) == code
    assert ("name that by $BROKERDEMO_RUN" in cluster.err) == (code == NOT_JUDGED)
    assert ("its outputs, which only the check has judged" in cluster.err) == (code == PASSED)


@pytest.mark.long
def test_an_aggregate_that_began_with_old_totals_is_not_judged(cluster):
    class HasOldTotals(Counts):
        def initial_totals(self):
            return Counter(bob=7 if self.cluster is cluster else 0)

    assert certify(cluster, HasOldTotals, lines=CUSTOMERS) == NOT_JUDGED
    assert "even before the first fault" in cluster.err


@pytest.mark.parametrize(("orders", "code"), [(10, NOT_JUDGED), (70, NOT_JUDGED), (1000, PASSED)])
def test_a_consumer_that_skips_known_ids_does_not_fail_when_the_file_repeats(cluster, orders, code):
    lines = [f"order-{7000 + number}" for number in range(orders)]
    assert certify(cluster, with_database(Shop), "--fault kill_leader " * 3, lines) == code
    assert ("put {n} into the id" in cluster.out + cluster.err) == (code == NOT_JUDGED)


def test_a_filter_that_drops_most_lines_of_a_repeating_file_is_no_idempotent_consumer(cluster):
    lines = [f"{'paid' if line == 3 else 'cancelled'}-line{line}" for line in range(11)]

    class LosesBacklog(PaidOnly):
        def write(self, orders):
            super().write([] if self.cluster.faults and len(orders) > 10 else orders)

    assert certify(cluster, LosesBacklog, lines=lines) == FAILED


@pytest.mark.parametrize(("service", "lines"), [(Anonymous, ()), (Shop, ["ann", "bob", "eve"])])
def test_outputs_that_are_only_counted_say_so_and_fail_only_by_a_control(cluster, service, lines):
    assert certify(cluster, service, lines=lines) == PASSED
    assert cluster.err.endswith("as its outputs were only counted\n")
    assert ("put {n} into the id" if lines else "invoices repeat the number of its input in orders") in cluster.err


@pytest.mark.parametrize(("service", "lines"), [(Anonymous, ()), (Shop, ["ann", "bob", "eve"])])
def test_counted_outputs_are_lost_if_the_controls_have_more(cluster, service, lines):
    assert certify(cluster, lossy(service), lines=lines) == FAILED
    assert (faults(cluster)[0]["lost"], len(cluster.controls)) == (3, 2)
    assert "orders/0 offset" not in cluster.err, "nothing shows which inputs are lost"
    assert ("only the control has written" if lines else "the outputs do not show which") in cluster.err


def test_a_control_has_a_copy_of_the_files_that_the_run_began_with(cluster, monkeypatch):
    class Notes(lossy(Shop)):
        async def work(self):
            self.change_file()
            await super().work()

        def change_file(self):
            file = Path(self.environment.get("DATA", Path.cwd() / "data"), "starts")
            assert (self.directory or Path.cwd()) / "data" == file.parent
            found.append(file.read_text())
            file.write_text("changed")

    found = []
    Path("data").mkdir()
    Path("data/starts").write_text("initial")
    monkeypatch.setenv("DATA", str(Path.cwd() / "data"))
    assert certify(cluster, Notes) == FAILED
    assert found == ["initial", "initial"]


def test_a_short_within_does_not_limit_the_start(cluster):
    class StartsSlowly(Shop):
        async def work(self):
            await trio.sleep(30)
            await super().work()

    assert certify(cluster, StartsSlowly) == PASSED


def test_the_rows_of_an_interrupted_run_are_not_judged(cluster):
    class Breaks(lossy(Shop)):
        async def start(self):
            if self.cluster is not cluster:
                raise KeyboardInterrupt
            await super().start()

    assert certify(cluster, Breaks) == 130
    assert "3 inputs had no output of their own" in cluster.err
    assert "FAILED" not in cluster.err


# --- the contents of outputs that name their inputs


def billing(fields, after_outage=lambda shop: None):
    """Return a service that writes an invoice with `fields(shop)` for each order, and reacts to an outage."""

    class Billing(Shop):
        billed, status = 0, "paid"

        def write(self, orders):
            if len(orders) > 10 and self.cluster.faults:
                orders = after_outage(self) or orders
            for self.order in orders:
                self.billed += 1
                self.cluster.write("invoices", json.dumps({"order": self.order, **fields(self)}), key=b"shop")

    return Billing


def total(shop):
    return {"total": 5 * shop.billed}


def backlog(shop):
    return shop.cluster.orders[shop.cluster.committed : shop.position]


@pytest.mark.long_except(4)
@pytest.mark.parametrize(
    ("fields", "after_outage", "code", "text"),
    [
        (total, lambda shop: None, PASSED, "verdict  passed\n"),
        (total, lambda shop: backlog(shop)[::-1], PASSED, "verdict  passed\n"),
        (total, lambda shop: setattr(shop, "billed", 0), FAILED, ": the field total is 5, not"),
        (
            total,
            lambda shop: setattr(shop, "billed", 0) or backlog(shop)[::-1],
            FAILED,
            "key 'shop': the field total is",
        ),
        (total, lambda shop: backlog(shop) * 2, FAILED, "it wrote wrong results"),
        (
            lambda shop: {"status": shop.status},
            lambda shop: setattr(shop, "status", "open"),
            FAILED,
            "is open, not paid",
        ),
        (lambda shop: {"number": f"INV-{shop.billed:04}"}, lambda shop: backlog(shop) * 2, PASSED, "passed\n"),
        (lambda shop: {"cents": 1490 + 490 * shop.cluster.faults}, lambda shop: None, FAILED, "is 1980, not 1490"),
        (lambda shop: {"attempt": 1 + shop.cluster.faults}, lambda shop: None, PASSED, "passed\n"),
        (
            lambda shop: {"ref": uuid.uuid4().hex[:6]},
            lambda shop: None,
            PASSED,
            "not covered: the field ref in invoices",
        ),
        (lambda shop: {"uptime": int(shop.cluster.now_s)}, lambda shop: None, PASSED, "not covered: the field uptime"),
    ],
)
def test_contents_fail_only_if_they_differ_because_of_a_fault(cluster, fields, after_outage, code, text):
    assert certify(cluster, billing(fields, after_outage)) == code
    assert text in cluster.err
    assert (json.loads(cluster.out)["result"]["lost"] == 0) == (code == PASSED)


def test_timestamps_and_random_ids_need_no_control(cluster):
    service = billing(lambda shop: {"id": str(uuid.uuid4()), "at": 1_700_000_000_000 + shop.cluster.now_ms})
    assert (certify(cluster, service), cluster.controls) == (PASSED, [])


@pytest.mark.parametrize("changes", [False, True])
def test_binary_outputs_with_a_timestamp_need_a_control_only_if_something_else_changes(cluster, changes):
    class Encodes(Shop):
        def write(self, orders):
            for order in orders:
                numbers = [int(order), 1_700_000_000_000 + self.cluster.now_ms, changes * self.cluster.faults]
                self.cluster.write("invoices", b"\0\0\0\0\1" + b"".join(map(avro_long, numbers)), key=None)

    assert certify(cluster, Encodes) == PASSED
    assert bool(cluster.controls) == ("not covered: part of the value in invoices" in cluster.err) == changes


def avro_long(number):
    fastavro.schemaless_writer(data := io.BytesIO(), "long", number)
    return data.getvalue()


def test_the_verdict_says_if_a_database_keeps_the_contents_from_being_compared(cluster):
    assert certify(cluster, with_database(billing(total))) == PASSED
    assert "passed; not covered: the contents of the outputs, because in a control" in cluster.err


@pytest.mark.long
def test_totals_that_name_no_input_are_compared_although_each_input_has_an_update(cluster):
    class Resets(Counts):
        def write(self, orders):
            if len(orders) > 10 and self.cluster.faults:
                self.totals.clear()
            for order in orders:
                super().write([order])

    assert certify(cluster, Resets, lines=CUSTOMERS) == FAILED


# --- what the user can say


def test_an_input_without_an_id_needs_no_output_and_no_control(cluster):
    class Bills(Shop):
        def write(self, orders):
            for order in map(json.loads, orders):
                if "paid" in order:
                    self.cluster.write("invoices", "done", key=str(order["paid"]["id"]).encode())

    lines = ['{"paid": {"id": {n}}}', '{"cancelled": {n}}']
    Path("orders.jsonl").write_text("\n".join(lines))
    assert certify(cluster, Bills, "--feed-from orders.jsonl --id orders=field:paid.id --id key") == PASSED
    assert cluster.controls == []
    assert faults(cluster)[0]["matched"][0].endswith("by field:paid.id in orders and key in invoices")


@pytest.mark.parametrize(
    ("places", "ids"),
    [
        ("--id value", ("'100001' has the id '100001'", "has the id 'invoice 100001'")),
        ("--id field:id", ("'100001' has no id", "'invoice 100001' has no id")),
    ],
)
def test_ids_that_match_nothing_are_no_pass(cluster, places, ids):
    assert certify(cluster, Shop, places) == NOT_JUDGED
    error = json.loads(cluster.out)["error"]
    assert error["what"].endswith("outputs has the id of an input")
    assert [text for text in ids if text not in error["why"]] == []


def test_a_command_can_check_the_inputs_and_the_outputs(cluster):
    Path("payments.txt").write_text("paid {n}")
    Path("orders.txt").write_text("{n}")
    options = "--reads payments --feed-from orders.txt --feed-from payments.txt --check true"
    assert certify(cluster, Shop, options) == PASSED
    fed, inputs, outputs = (
        Path(cluster.check_environment[f"BROKERDEMO_{name}"]).read_text().splitlines()
        for name in ("FED", "INPUTS", "OUTPUTS")
    )
    assert fed == cluster.orders
    assert Counter(json.loads(line)["topic"] for line in inputs) == {"orders": len(fed), "payments": len(fed)}
    first = {"topic": "invoices", "partition": 0, "offset": 0, "key": None, "value": "invoice 100001", "headers": {}}
    assert (json.loads(outputs[0]), len(outputs)) == (first, len(fed))


def test_the_check_of_a_sink_waits_for_its_commit(cluster):
    class SlowSink(Shop):
        async def handle(self, orders):
            await trio.sleep(20 if cluster.faults else 0)
            self.commit()

    assert (
        cluster.certify("--reads orders --feed 2/s --fault stop_program --fault kill_leader --check true", SlowSink)
        == PASSED
    )
    assert cluster.committed == len(cluster.orders)
