"""End-to-end tests of the `certify` fixture and the command's short form, with the service in shop.py."""

import json
import re
import socket
import sys
from functools import partial
from pathlib import Path

import pytest

from brokerdemo.testing.certify.options import SLOW_FAULTS

SHOP = f"{sys.executable} {Path(__file__).with_name('shop.py')} {{bootstrap}}"
OUTAGE = {"writes": "invoices", "faults": "output_outage", "like_kafka": False}


@pytest.fixture(autouse=True)
def _short_outage(request, monkeypatch, tmp_path):
    monkeypatch.setattr("brokerdemo.testing.certify.faults.OUTAGE_MS", 5000)
    monkeypatch.setattr(request.config.option, "brokers_report", str(tmp_path / "reports"))
    monkeypatch.setattr("brokerdemo.pytest_plugin.summary.add", lambda *_: None)
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))


def failure(certify, traits, **arguments):
    with pytest.raises(pytest.fail.Exception) as failed:
        certify(f"{SHOP} {traits}", **arguments)
    return str(failed.value)


def send(port, order):
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(order)
        return connection.recv(2) == b"ok"


@pytest.mark.long
@pytest.mark.timeout(300)
def test_the_one_line_passes_a_healthy_service_with_kafkas_timing(certify):
    result = certify(SHOP, reads="orders", writes="invoices")
    assert tuple(result.faults) == SLOW_FAULTS
    assert (result.lost, result.rejected, result.warnings) == (0, 0, [])
    assert result.outputs >= result.inputs > 1000
    assert result.faults["pause_leader"].longest_wait_ms > 7000
    assert result.faults["rolling_restart"].inputs > 3 * 5 * 20, "each broker is down for 5 s"


@pytest.mark.processes
def test_a_dropped_output_fails_the_test_with_its_record_the_last_lines_and_advice(certify, tmp_path, monkeypatch):
    monkeypatch.setattr("brokerdemo.testing.certify.faults.OUTAGE_MS", 8000)  # for two timeouts, each up to 1 s late
    text = failure(certify, "drops", reads="orders", within="10s", **OUTAGE)
    assert text.startswith("FAILED: it lost records in output_outage\n")
    (output,) = tmp_path.glob("reports/*/certify/output.txt")
    dropped = output.read_text().count("not delivered")
    assert dropped > 1, "the input has kept flowing"
    assert re.search(rf" {dropped} inputs never got an output: orders/\d offset \d+ '100\d+'", text)
    assert "| not delivered" in text
    assert "delivery.timeout.ms" in text
    assert "\ncontrol  on a healthy cluster, every input has its output" in text
    assert len(output.with_name("lost.ndjson").read_text().splitlines()) == dropped


@pytest.mark.long
def test_a_rejected_input_needs_no_output_and_the_check_gets_the_others(certify):
    answers, checked = {}, []

    def feed(order):
        return answers.setdefault(order, send(certify.port, order))

    result = certify(f"{SHOP} serves rejects", records="order-{n}", feed=feed, check=checked.extend, **OUTAGE)
    assert result.rejected == list(answers.values()).count(False) > 0
    assert checked == [order for order, is_accepted in answers.items() if is_accepted]
    assert result.warnings[0].startswith("it rejected")


@pytest.mark.long
def test_an_accepted_input_needs_an_output_however_late(certify):
    feed = partial(send, certify.port)
    assert "never got an output: input " in failure(certify, "serves drops", feed=feed, within="10s", **OUTAGE)
    assert certify(f"{SHOP} serves retries", feed=feed, **OUTAGE).longest_wait_ms > 8000


@pytest.mark.long
def test_the_inputs_that_come_during_a_drain_are_counted_too(certify):
    assert "never got an output" in failure(certify, "retries sheds", reads="orders", within="20s", **OUTAGE)


@pytest.mark.long
def test_a_late_retry_is_no_loss_without_a_feed_either(run_command):
    done = run_command("certify", f"{SHOP} invents retries", "--topic=invoices:1", "--fault=output_outage")
    assert done.returncode == 0, done.stdout
    assert "verdict  passed; not covered: records that it never sent" in done.stdout


@pytest.mark.processes
@pytest.mark.parametrize(
    "form",
    [
        "--reads orders --writes invoices --no-like-kafka",
        pytest.param(
            "--topic orders:2 --topic invoices:1 --feed 20/s --expect invoices=orders", marks=pytest.mark.long
        ),
    ],
)
def test_once_fails_a_duplicate_output(run_command, form):
    done = run_command("certify", f"{SHOP} repeats", *form.split(), "--fault=output_outage", "--once", "--json")
    assert "FAILED: it wrote duplicates in output_outage" in done.stderr
    (fault,) = json.loads(done.stdout)["faults"]
    assert (done.returncode, fault["duplicates"], fault["gone"]) == (10, 1, 0)


@pytest.mark.long
@pytest.mark.processes
def test_a_feed_command_reaches_the_port_of_the_service(run_command):
    feed = """bash -c 'exec 3<>/dev/tcp/127.0.0.1/$BROKERDEMO_PORT; cat >&3; [ "$(cat <&3)" = ok ]'"""
    options = ["--writes=invoices", "--feed-command", feed, "--fault=output_outage", "--json"]
    done = run_command("certify", f"{SHOP} serves rejects", *options)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["faults"][0]["rejected"] > 0


@pytest.mark.long
def test_an_exit_fails_the_test_and_its_uncommitted_input_is_not_lost(certify):
    text = failure(certify, "exits", reads="orders", **OUTAGE)
    assert text.startswith("FAILED: it did not run or end properly in output_outage")
    assert "had no output until certify restarted it: orders/" in text


@pytest.mark.long
def test_an_early_commit_fails_unless_it_is_accepted(certify):
    assert "committed before the copy in invoices" in failure(certify, "commits_first", reads="orders", **OUTAGE)
    result = certify(f"{SHOP} commits_first", reads="orders", accept="at-risk", **OUTAGE).result
    assert (result.lost, result.accepted) == (0, ("at-risk",))


@pytest.mark.long
def test_a_slow_service_is_fed_slowly(certify):
    assert certify(f"{SHOP} slow", reads="orders", **OUTAGE).inputs < 60


@pytest.mark.long
def test_a_filter_passes_by_its_control(certify):
    result = certify(f"{SHOP} filters", reads="orders", filters=True, within="10s", **OUTAGE)
    assert result.faults["output_outage"].without_output == result.inputs - result.outputs > 0


@pytest.mark.long
@pytest.mark.brokers(settings={"min.insync.replicas": "3"})
def test_a_fault_that_stalls_the_input_is_not_judged(certify):
    assert "the fault also stalled the input" in failure(certify, "", reads="orders", **OUTAGE)


@pytest.mark.long
def test_a_sink_is_judged_by_its_check(certify):
    text = failure(certify, "", reads="orders", check=lambda orders: not orders, faults="coordinator_outage")
    assert text.startswith("FAILED: the check failed")


@pytest.mark.long
def test_a_sink_has_the_inputs_of_each_fault_and_its_check_gets_their_headers(certify):
    checked = []
    result = certify(
        SHOP,
        reads=["orders", "payments"],
        records={"orders": "{n}", "payments": "paid {n}"},
        headers={"seq": "{n}"},
        check=lambda inputs, outputs: checked.extend(inputs),
        faults="kill_leader",
        like_kafka=False,
    )
    assert (result.inputs, result.faults["kill_leader"].outputs) == (None, None)
    assert 0 < result.faults["kill_leader"].inputs < len(checked) / 2
    assert ("payments", None, b"paid 100001", {"seq": b"100001"}) in checked


@pytest.mark.long
def test_the_outputs_in_partitions_that_the_service_has_added_come_without_delay(certify):
    result = certify(
        f"{SHOP} adds_partitions", reads="orders", writes="invoices", faults="kill_leader", like_kafka=False
    )
    assert result.outputs >= result.inputs
    assert result.longest_wait_ms < 10_000


@pytest.mark.processes
def test_a_service_that_does_not_start_fails_the_test(certify):
    with pytest.raises(pytest.fail.Exception, match=r"(?s)not judged: .* exit code 1 .*no database.*records="):
        certify("echo no database; false", reads="orders", writes="invoices")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({}, 'reads="orders", writes="invoices"'),
        ({"reads": "a", "writes": "b,a"}, "a is both the input and an output"),
        ({"reads": ["a", "b"], "records": {"a": "x"}}, "needs the topics of reads as its keys: a, b"),
        ({"reads": "a", "headers": {"version": 2}}, "headers must map names to texts or bytes"),
        ({"reads": "a", "writes": "b", "id_of": "order_id"}, "'order_id' is no place in a record"),
        ({"reads": "a", "writes": "b", "id_of": "order_id"}, "try: id_of=key, value"),
        ({"reads": "a", "writes": "b", "id_of": "key", "id_field": "id"}, "try: leave out id_field="),
        ({"writes": "a", "records": "x"}, "try: reads=TOPIC, or feed=COMMAND"),
        ({"reads": "a", "faults": ["flood"]}, "try: faults= kill_leader"),
        ({"reads": "a", "filters": True}, "a filter needs an input of ours and an output"),
        ({"reads": "a", "accept": "all"}, "there is no finding 'all' to accept"),
        ({"reads": "a b"}, "'a b' is not a topic"),
        ({"writes": "a", "records": "x"}, "neither a topic nor a command"),
        ({"reads": "a", "records": __file__}, "pass a pathlib.Path"),
        ({"reads": "a", "records": [{"id": 1}]}, "each record must be a text"),
        ({"reads": "a", "faults": ["flood"]}, "there is no fault 'flood'"),
    ],
)
def test_a_mistake_in_the_arguments_is_named(certify, arguments, message):
    assert message in failure(certify, "", **arguments)
