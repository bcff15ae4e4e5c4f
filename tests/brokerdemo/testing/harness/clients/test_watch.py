"""The promises of `watch` in docs/testing.md and docs/services.md, with simulated clients."""

import pytest
import trio

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.testing.harness.clients import watch
from brokerdemo.testing.harness.clients.watch import NotPassed, Watch, parse_expect
from tests.brokerdemo.testing.harness.clients.simulated_logs import SimulatedLogs
from tests.brokerdemo.testing.judge.clients import NOT_LEADER

EXPECT = {"invoices": "orders"}


class Watched(SimulatedLogs):
    def watch(self, script, expect=None, **options):
        """Return the result of `run_block`, whatever the verdict. It raises unless it has passed."""
        try:
            seen = self.run_block(script, expect, **options)
        except NotPassed as error:
            seen = error.seen
        else:
            assert seen.verdict == "passed"
        return seen

    def run_block(self, script, expect=None, **options):
        """Play a script inside a watch, and return its result. The steps after `|` follow the end of the block."""
        inside, _, afterwards = script.partition("|")

        async def block():
            async with Watch(self, expect, **options) as self.seen:
                await self.play(inside)
                self.nursery.start_soon(self.play, afterwards)
            return self.seen

        return self.run(block)

    def finish_relay(self, group):
        retries = {"topic": "retries", "partition": 0, "error": 0}
        self.ask("OffsetFetch", positions=[{**retries, "group": group, "offset": 0}])
        self.ask("Fetch", connection=group, fetched=[{**retries, "offset": 0, "next_offset": 1}])
        self.write("invoices", "invoice 100001", key=None)
        self.ask("OffsetCommit", group=group, committed=[{**retries, "offset": 1}])

    async def play(self, script):
        """Take the steps that a script names. A number is a pause in seconds."""
        steps = {
            "order": lambda: self.feed(100_001),
            "next_order": lambda: self.feed(100_002),
            "join": lambda: self.join(offset=0),
            "hasty_join": lambda: self.join(offset=0, session_timeout_ms=1000),
            "read": lambda: self.read(0, 1),
            "poll": lambda: self.read(1, 1),
            "commit": lambda: self.commit(1),
            "invoice": lambda: self.write("invoices", "invoice 100001", key=None),
            "paid": lambda: self.write("invoices", "paid", key=None),
            "read_both": lambda: self.read(0, 2),
            "commit_both": lambda: self.commit(2),
            "relay": lambda: self.write("retries", 100_001, key=None),
            "finish_relay": lambda: self.finish_relay("billing"),
            "other_finishes_relay": lambda: self.finish_relay("retrier"),
            "changelog": lambda: self.write("shop-changelog", "state", key=None),
            "purge": lambda: self.expire("retries"),
            "dead_letter": lambda: self.write("rejected", "bad 100001", key=None),
            "rejected": lambda: self.write("invoices", "a", made_ms=1, error=NOT_LEADER),
            "unanswered": lambda: self.write("invoices", "a", made_ms=1, error=None, stored=True),
            "retry": lambda: self.write("invoices", "a", made_ms=1),
            "truncated": lambda: self.write("invoices", "a", acks=1, stored=False),
            "vanished": lambda: self.write("invoices", "a", acks=0, stored=False),
            "own_order": lambda: self.write("orders", 100_001),
            "delete": lambda: (self.segments["orders"].clear(), self.emit("topic_deleted", topic="orders")),
        }
        for word in script.split():
            if word.isdigit():
                await trio.sleep(int(word))
            else:
                steps[word]()


@pytest.fixture
def cluster(monkeypatch):
    cluster = Watched(monkeypatch)
    monkeypatch.setattr(watch, "request_log_sizes", cluster.request_log_sizes)
    return cluster


@pytest.mark.parametrize(
    ("script", "expect", "verdict", "counts"),
    [
        ("order", None, "not judged", {"lost": None, "gone": None, "at_risk": None}),
        ("invoice", None, "passed", {"written": 1, "lost": 0, "unprocessed": None, "duplicates": None}),
        ("truncated", None, "failed", {"lost": 1, "gone": 1, "at_risk": None}),
        ("vanished", None, "failed", {"written": 1, "gone": 1}),
        ("rejected | 14 retry", None, "passed", {"longest_wait_ms": pytest.approx(14_000, abs=20)}),
        ("rejected | 16 retry", None, "failed", {"written": 0, "gone": 1}),
        ("unanswered retry", None, "passed", {"stored_twice": 1}),
        ("order join read poll read", None, "passed", {"read": 2, "read_twice": 1}),
        ("own_order join read commit delete", None, "passed", {"lost": 0}),
        ("own_order delete", None, "failed", {"lost": 1}),
        ("order join read commit", None, "passed", {"lost": 0}),
        ("order join read commit", EXPECT, "failed", {"gone": 1, "unprocessed": 0}),
        ("order join read commit | 1 invoice", EXPECT, "failed", {"lost": 0, "gone": 0, "at_risk": 1}),
        ("order join read", EXPECT, "not judged", {"lost": 0, "unprocessed": 1}),
        ("order join read | 5 invoice", EXPECT, "passed", {"lost": 0, "unprocessed": 0}),
        ("order join read invoice invoice commit", EXPECT, "passed", {"duplicates": 1, "stored_twice": 0}),
        ("order join read dead_letter commit", {"invoices,rejected": "orders"}, "passed", {"lost": 0}),
    ],
)
def test_the_attributes_and_the_json_have_the_verdict_and_its_counts(cluster, script, expect, verdict, counts):
    seen, expected = cluster.watch(script, expect), {"verdict": verdict, **counts}
    assert {name: getattr(seen, name) for name in expected} == expected
    assert {name: seen.as_json()[name] for name in expected} == expected
    assert (len(seen.gone_records), len(seen.at_risk_records)) == (seen.gone or 0, seen.at_risk or 0)


@pytest.mark.parametrize(
    ("script", "expect", "text"),
    [
        ("", None, "not judged\n  no client wrote or read a record"),
        ("invoice", None, "passed: 1 written, 0 read, 0 lost; not covered: unsent records and missing outputs"),
        ("truncated", None, "\n  acks=all: "),
        ("order hasty_join read", None, "\n  warning: session.timeout.ms: "),
        ("order join read", EXPECT, "0 lost; 1 input has no output\n"),
        ("order join read", EXPECT, "still without an output: orders/0 offset 0"),
        ("order join read invoice invoice", EXPECT, "1 duplicate output; not covered: the contents of invoices\n"),
    ],
)
def test_the_lines_explain_the_verdict(cluster, script, expect, text):
    assert text in "\n".join(cluster.watch(script, expect).as_json()["lines"])


SERVICE = {"reads": "orders", "writes": "invoices"}


@pytest.mark.parametrize(
    ("script", "options", "result"),
    [
        ("order join read commit | 1 invoice", SERVICE, ("failed", 0, 1, [])),
        ("order join read commit | 1 invoice", SERVICE | {"accept": "lost"}, ("failed", 0, 1, [])),
        ("order join read commit | 1 invoice", SERVICE | {"accept": "at-risk"}, ("passed", 0, 1, ["at-risk"])),
        ("order join read", SERVICE | {"accept": "stuck"}, ("not judged", 0, 0, [])),
        ("own_order", SERVICE | {"accept": "stuck", "drain": "1s"}, ("not judged", 0, 0, ["stuck"])),
        ("order join read invoice invoice commit", SERVICE | {"once": True}, ("failed", 0, 0, [])),
        ("order join read invoice commit", SERVICE | {"id_of": "value"}, ("failed", 1, 0, [])),
        (
            "order join read invoice commit",
            SERVICE | {"id_of": "value", "decode": lambda record: record.value[-6:]},
            ("passed", 0, 0, []),
        ),
        ("order join read relay commit finish_relay", SERVICE, ("passed", 0, 0, [])),
        ("order join read changelog commit", SERVICE, ("failed", 1, 0, [])),
        ("order join read relay commit finish_relay purge", SERVICE, ("not judged", 0, None, [])),
        ("order join read commit relay finish_relay", SERVICE, ("failed", 0, 1, [])),
        ("order join read relay commit other_finishes_relay", SERVICE, ("not judged", 0, None, [])),
        ("order join read relay commit other_finishes_relay", SERVICE | {"group": "billing"}, ("failed", 0, 1, [])),
        (
            "order join read relay commit other_finishes_relay",
            SERVICE | {"reads": ["orders", "retries"]},
            ("passed", 0, 0, []),
        ),
        ("order next_order join read_both paid paid commit_both", SERVICE, ("passed", 0, 0, [])),
        (
            "order next_order join read_both paid paid commit_both",
            SERVICE | {"once": True},
            ("not judged", None, 0, []),
        ),
        ("order next_order join read_both paid paid paid commit_both", SERVICE, ("not judged", None, 0, [])),
        ("invoice", {"reads": "orders"}, ("not judged", 0, None, [])),
    ],
)
def test_the_description_of_a_service_decides_the_result(cluster, script, options, result):
    fields = cluster.watch(script, **options).as_json()["result"]
    assert (fields["verdict"], fields["lost"], fields["at_risk"], fields["accepted"]) == result


def test_the_outputs_from_before_the_block_do_not_make_up_for_a_loss(cluster):
    cluster.feed(1, 2, 3)
    cluster.write("invoices", *["paid"] * 3, key=None)

    async def block():
        async with Watch(cluster, **SERVICE):
            cluster.feed(4, 5)
            cluster.join(offset=3)
            cluster.read(3, 5)
            cluster.write("invoices", "paid", key=None)
            cluster.commit(5)

    with pytest.raises(NotPassed, match=r"(?s)1 lost.*drops some inputs on purpose, let id_of return None"):
        cluster.run(block)


def test_an_input_that_was_sent_twice_leaves_no_doubt_about_the_others(cluster):
    numbers = [*range(100_001, 100_011), 100_010]

    async def block():
        async with Watch(cluster, **SERVICE, once=True) as seen:
            cluster.feed(*numbers)
            cluster.join(offset=0)
            cluster.read(0, 11)
            cluster.write("invoices", *(f"invoice {number}" for number in numbers), key=None)
            cluster.commit(11)
        return seen

    assert cluster.run(block).verdict == "passed"


def test_a_second_input_that_nobody_has_read_is_not_judged(cluster):
    seen = cluster.watch("order join read invoice commit", reads=["orders", "paymnts"], writes="invoices")
    assert seen.verdict == "not judged"
    assert "  no client has read a record of paymnts during the watch" in seen.lines()
    assert "missing outputs for the records of paymnts" in seen.not_covered


def test_an_output_that_nobody_has_written_is_not_judged(cluster):
    seen = cluster.watch("invoice", writes="invoces")
    assert seen.verdict == "not judged"
    assert "  no client has written a record to invoces during the watch" in seen.lines()


def test_requests_from_before_the_block_are_not_judged(cluster):
    cluster.write("invoices", "a", acks=1, stored=False)
    seen = cluster.watch("invoice")
    assert (seen.written, seen.lost) == (1, 0)


def test_a_record_that_is_sent_twice_with_acks_0_is_no_retry(cluster):
    async def block():
        async with Watch(cluster) as seen:
            for values in ("a", "a", "ab"):
                cluster.write("invoices", *values, acks=0, made_ms=1)
        return seen

    seen = cluster.run(block)
    assert (seen.written, seen.stored_twice, seen.lost) == (4, 0, 0)


def test_a_write_may_also_wait_for_a_slow_failover(cluster):
    cluster.status["certificates"] = False
    assert cluster.watch("rejected | 23 retry").lost == 0


def test_drain_ends_with_the_last_output_and_ignores_later_input(cluster):
    seen = cluster.watch("order | 20 next_order join read invoice commit", EXPECT, drain="60s")
    assert (seen.verdict, seen.unprocessed) == ("passed", 0)
    assert 20 < cluster.now_s < 21


@pytest.mark.parametrize("script", ["order join read", "own_order"])
def test_drain_fails_the_block_when_its_time_is_up(cluster, script):
    with pytest.raises(AssertionError, match="still without an output: orders/0 offset 0"):
        cluster.run_block(script, EXPECT, drain="5s")
    assert cluster.seen.verdict == "failed"
    assert 5 < cluster.now_s < 6


def test_drain_does_not_wait_for_a_certain_loss(cluster):
    with pytest.raises(AssertionError, match="committed with no output"):
        cluster.run_block("order join read commit", EXPECT, drain="60s")
    assert cluster.now_s < 3


def test_a_block_that_has_failed_is_not_judged(cluster):
    with pytest.raises(KeyError):
        cluster.run_block("order no_such_step", EXPECT, drain="5s")
    assert not cluster.seen.is_known
    with pytest.raises(RuntimeError, match="at the end of the block"):
        _ = cluster.seen.lost


@pytest.mark.parametrize(
    ("script", "options", "message"),
    [
        ("", {"expect": EXPECT, "reads": "orders"}, "a second time"),
        ("", {"drain": "5s"}, "drain waits for expected outputs"),
        ("", {"expect": EXPECT, "drain": "soon"}, "drain takes a duration"),
        ("", {"group": "billing"}, "the group belongs to an expectation"),
        ("", {"id_field": "id"}, "the id field belongs to an expectation"),
        ("", {"expect": {"invoices,orders": "orders"}}, "names one topic twice"),
        ("order join read invoice commit", {"expect": {"invoices,rejectd": "orders"}}, "rejectd"),
        ("order join read", {"expect": {"bills": "orders"}}, "bills"),
        ("order join read invoice commit", {"expect": EXPECT, "group": "audit"}, "audit"),
        ("order join read invoice commit", {"expect": EXPECT, "id_field": "order_no"}, "order_no"),
        ("order join read invoice commit", {"expect": {"orders": "invoices"}}, "nobody read a record of invoices"),
        ("own_order", {"expect": EXPECT}, "nobody read a record of orders"),
    ],
)
def test_a_wrong_expectation_is_a_usage_error(cluster, script, options, message):
    with pytest.raises(ClusterError) as raised:
        cluster.watch(script, **options)
    assert raised.value.code == Code.USAGE
    assert message in raised.value.what


@pytest.mark.parametrize("text", ["invoices", "=orders", "invoices,=orders", "a=b=c"])
def test_expect_needs_two_topics(text):
    with pytest.raises(ClusterError, match="does not name two topics"):
        parse_expect(text)


def test_an_external_cluster_cannot_be_watched(cluster):
    cluster.external = True
    with pytest.raises(ClusterError, match="request logs"):
        cluster.watch("")
