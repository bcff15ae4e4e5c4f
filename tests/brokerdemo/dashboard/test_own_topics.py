"""The page with a user's own topics and clients, and with a large cluster. Screenshots are left in `tmp_path`."""

import threading
from contextlib import ExitStack, closing, contextmanager
from itertools import count

import pytest
from confluent_kafka import Producer

from brokerdemo.cli.status import bootstrap
from tests.brokerdemo.dashboard.conftest import up_with_dashboard
from tests.brokerdemo.dashboard.pages import serious
from tests.kafka_clients.group_member import GroupMember

expect = pytest.importorskip("playwright.sync_api").expect
pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]

CREATED, ENRICHED, PAID = "shop.orders.created.v1", "shop.orders.enriched.v1", "shop.payments.authorized.v1"
AUDIT, FAILED = "shop.audit.customer-changes.v2", "shop.orders.created.v1.dead-letters"
GROUPS = {"order-enrichment-service": CREATED, "payment-reconciliation": PAID}
VISIBLE_ROWS = """() => [...document.querySelectorAll("#brokers tbody th")].filter((row) =>
  row.getBoundingClientRect().bottom <= document.querySelector(".buttons").getBoundingClientRect().top + 1).length"""
# Which errors the producer meets depends on timing, so this measures the panel with two kinds.
OVERFLOW_WITH_TWO_ERRORS = """(list) => {
  list.querySelector(".errors").firstChild.data = "errors in total: 46 × NOT_LEADER_OR_FOLLOWER, 3 × REQUEST_TIMED_OUT";
  return list.scrollHeight - list.clientHeight;
}"""


@contextmanager
def shop(page, *options):
    """Show a cluster with five topics, of which three have traffic, and two groups of three members."""
    with up_with_dashboard(*options) as (cluster, url), ExitStack() as stack:
        stop = threading.Event()
        for topic in (CREATED, ENRICHED, PAID, AUDIT, FAILED):
            cluster.call("topics_create", name=topic, partitions=6, rf=3)
        settings = {"bootstrap.servers": bootstrap(cluster.call("status")["brokers"]), "log_level": 0}
        producer, consumers = Producer({**settings, "client.id": "checkout-service"}), []
        for group, topic in [*GROUPS.items()] * 3:
            consumers.append(stack.enter_context(closing(GroupMember({**settings, "group.id": group}))))
            consumers[-1].subscribe([topic])

        def work():
            numbers = count()
            while not stop.wait(0.1):
                key = b"%d" % next(numbers)
                for topic in (CREATED, ENRICHED, PAID):
                    producer.produce(topic, b"order", key)
                for consumer in consumers:
                    consumer.consume(100, 0)

        thread = threading.Thread(target=work)
        thread.start()
        stack.callback(thread.join)
        stack.callback(stop.set)
        page.set_viewport_size({"width": 1366, "height": 768})
        page.goto(url)
        expect(page.locator(".groups").get_by_text("2 partitions")).to_have_count(6)
        yield settings


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))


def test_a_shop_shows_its_busy_topics_first(page, tmp_path):
    with shop(page) as settings:
        headings, unfolded = page.locator(".topic b"), page.locator(".topic [aria-expanded=true] b")
        expect(unfolded).to_have_text([CREATED, ENRICHED, PAID])
        expect(page.locator(".lag").first).not_to_be_empty()
        rows = []
        for width, height in ((1366, 768), (1440, 900), (1920, 1080)):
            page.set_viewport_size({"width": width, "height": height})
            page.screenshot(path=tmp_path / f"shop-{width}x{height}.png")
            rows.append(page.evaluate(VISIBLE_ROWS))
        assert 10 <= rows[0] < rows[1] < rows[2]

        headings.first.hover()
        auditor = Producer({**settings, "transactional.id": "audit"})
        auditor.init_transactions(30)
        auditor.begin_transaction()
        for _ in range(40):
            auditor.produce(AUDIT, b"change", partition=0)
        expect(page.locator("#title")).to_have_text(f"A transaction is open on {AUDIT}/0.")
        assert headings.first.inner_text() == CREATED  # nothing moves under the pointer
        page.mouse.move(0, 0)
        expect(page.locator(".note").first).to_have_text("LSO 0, HW 40")
        page.screenshot(path=tmp_path / "transaction.png")
        auditor.commit_transaction(30)
        expect(page.locator(".note").first).to_have_text("HW 41")
        headings.first.click()
        expect(unfolded).to_have_text([CREATED, ENRICHED, PAID])
        assert serious(page, "light") == []

        page.keyboard.press("f")
        page.get_by_role("combobox", name="Topic").select_option(PAID)
        expect(page.get_by_role("button", name=f"{PAID}/5")).to_be_in_viewport(ratio=1)
        expect(page.locator("th.consumer .name")).to_have_text("payment-reconciliation")
        page.screenshot(path=tmp_path / "shop-projector.png")


def test_twelve_brokers_and_five_servers_fit_and_have_keys(page, tmp_path):
    with shop(page, "-n", "12", "--coordination", "5", "--session-timeout", "10s"):
        page.keyboard.type("k12")
        expect(page.locator("#connection")).to_have_text("slow motion")
        page.screenshot(path=tmp_path / "large-replay.png")
        page.keyboard.type("p1\n")
        expect(page.get_by_role("button", name="Resume broker 1", exact=True)).to_be_visible()
        # Let the session expire: the panels have the most to show after a failover. The page replays that once by
        # itself, and the key returns it to the live view.
        expect(page.locator("#faults [aria-current]")).to_contain_text("pause broker 1")
        page.keyboard.type("p1\n")
        expect(page.get_by_role("button", name="Pause broker 1", exact=True)).to_be_visible()
        expect(page.locator("#connection")).to_have_text("live")
        expect(page.locator(".moments")).to_contain_text("all replicas are in sync again: after")
        expect(page.locator(".producers .errors")).to_contain_text("errors in total")
        page.screenshot(path=tmp_path / "large.png")
        for name in ("Restart broker 12", "Kill coordination server:5"):
            expect(page.get_by_role("button", name=name)).to_be_in_viewport(ratio=0.99)
        expect(page.locator(".groups li").last).to_be_in_viewport(ratio=0.99)
        assert page.locator("#clients .lists").evaluate(OVERFLOW_WITH_TWO_ERRORS) == 0
        assert page.locator(".producers .waits").evaluate("(waits) => waits.title && waits.title === waits.textContent")
        page.get_by_role("button", name="payment-reconciliation", exact=True).click()
        expect(page.locator(".topic .consumer .name").filter(has_text="payment-reconciliation")).to_have_count(1)
        page.get_by_role("button", name=f"{CREATED}/3").click()
        expect(page.locator(".offsets")).to_be_in_viewport(ratio=0.99)
        page.screenshot(path=tmp_path / "large-selected.png")
        page.keyboard.press("Escape")
        page.keyboard.press("f")
        page.screenshot(path=tmp_path / "large-projector.png")
