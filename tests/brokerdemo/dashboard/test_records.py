"""Runs the four lessons of docs/dashboard.md with stock clients, and compares the page with Kafka's admin API.

Screenshots of each lesson, in both themes and in the projector view, are left in the test's temporary directory.
"""

import os
import re
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from confluent_kafka import ConsumerGroupTopicPartitions, Producer, TopicCollection, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec

from brokerdemo.cli.status import bootstrap
from brokerdemo.cluster.up_options import TopicSpec, UpOptions
from brokerdemo.harness.control.fresh_cluster import fresh_cluster
from tests.brokerdemo.dashboard.conftest import Dashboard, cut_texts
from tests.brokerdemo.dashboard.test_page import serious

pytestmark = pytest.mark.timeout(300)

MANUAL = Path(__file__).parents[3] / "docs" / "dashboard.md"
PARTITIONS = 2
AGREES_WITHIN_S = 90
ROWS = """() => Object.fromEntries([...document.querySelectorAll("#brokers tbody tr")].map((row) => {
  const cells = [...row.querySelectorAll("td[data-role]")].map((cell, column) => [column + 1, cell]);
  const replicas = cells.filter(([, cell]) => cell.dataset.role);
  const text = (selector) => row.querySelector(selector)?.innerText ?? "";
  return [text("th span").split(" ")[0], {
    note: text(".note"),
    roles: Object.fromEntries(replicas.map(([id, cell]) => [id, cell.dataset.role])),
    ends: replicas.map(([, cell]) => cell.querySelector(".end").innerText),
    owner: text(".consumer span"),
    lag: text(".lag"),
  }];
}))"""
CONSUMER = """
import sys
from confluent_kafka import Consumer
servers, protocol = sys.argv[1:]
timeouts = {"session.timeout.ms": 6000, "heartbeat.interval.ms": 500} if protocol == "classic" else {}
consumer = Consumer({
    "bootstrap.servers": servers, "group.id": "<b>shop</b>", "client.id": "<i>till</i>", "group.protocol": protocol,
    "auto.offset.reset": "earliest", "auto.commit.interval.ms": 200, "log_level": 0, **timeouts,
})
consumer.subscribe(["demo"])
while True:
    consumer.poll(1)
"""


class Lesson:
    """A cluster with an open page, on which the commands of one lesson are run."""

    def __init__(self, page, dashboard, folder):
        self.page, self.cluster, self._folder = page, dashboard.cluster, folder
        self.servers = bootstrap(self.cluster.call("status")["brokers"])
        self.admin = AdminClient({"bootstrap.servers": self.servers, "log_level": 0})
        self.acked = 0
        page.set_viewport_size({"width": 1280, "height": 720})
        page.emulate_media(reduced_motion="reduce")  # no replay begins by itself
        page.goto(dashboard.url)

    def start(self, heading):
        """Start the commands under a heading of the manual, and return the shell that runs them."""
        section = MANUAL.read_text().partition(f"\n### {heading}\n")[2].partition("\n#")[0]
        script = "\n".join(re.findall(r"^    (\S.*)", section, re.MULTILINE))
        assert script
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        return subprocess.Popen(["sh", "-ec", script], env={**os.environ, "PATH": path}, stdout=subprocess.DEVNULL)

    @contextmanager
    def producing(self, acks):
        """Write 50 records a second to each partition, and count the acknowledgements of demo/0."""
        settings = {"client.id": "<u>orders</u>", "acks": acks, "enable.idempotence": acks == "all", "log_level": 0}
        producer, stop = Producer({"bootstrap.servers": self.servers, **settings}), threading.Event()

        def delivered(error, record):
            self.acked += error is None and record.partition() == 0

        def write():
            while not stop.wait(0.02):
                for partition in range(PARTITIONS):
                    producer.produce("demo", b"secret value", partition=partition, on_delivery=delivered)
                producer.poll(0)

        thread = threading.Thread(target=write)
        thread.start()
        try:
            self.until(lambda: self.page.locator(".producers").get_by_text("records/s").count())
            yield
        finally:
            stop.set()
            thread.join()
            assert producer.flush(30) == 0

    def row(self, number=0):
        return self.page.evaluate(ROWS)[f"demo/{number}"]

    def until(self, holds):
        """Wait until the page shows something. It has no event for that, because it polls too."""
        deadline = time.monotonic() + AGREES_WITHIN_S
        while not (result := holds()):
            assert time.monotonic() < deadline, self.page.evaluate(ROWS)
            self.page.wait_for_timeout(50)
        return result

    def screenshots(self, name):
        for view in ("page", "projector"):
            assert cut_texts(self.page) == []
            for theme in ("dark", "light"):
                self.page.emulate_media(color_scheme=theme)
                self.page.screenshot(path=self._folder / f"{name}-{view}-{theme}.png")
            self.page.keyboard.press("f")

    def high_watermarks(self):
        asked = {TopicPartition("demo", number): OffsetSpec.latest() for number in range(PARTITIONS)}
        return {one.partition: found.result().offset for one, found in self.admin.list_offsets(asked).items()}

    def agrees_with_the_admin_api(self):
        """Return True if all replicas are in sync, and have the leader and the offsets that a Kafka client gets."""
        (topic,) = (found.result() for found in self.admin.describe_topics(TopicCollection(["demo"])).values())
        ends = self.high_watermarks()
        for partition in topic.partitions:
            shown, end = self.row(partition.id), ends[partition.id]
            roles = {str(node.id): "leader" if node.id == partition.leader.id else "sync" for node in partition.isr}
            if (shown["roles"], shown["ends"], shown["note"]) != (roles, [str(end)] * 3, f"HW {end}"):
                return False
        return True


@pytest.fixture
def lesson(page, tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    topics = (TopicSpec(name="demo", partitions=PARTITIONS),)
    with fresh_cluster(UpOptions(brokers=4, base_port=0, topics=topics, load_per_s=0)):
        dashboard = Dashboard("--port", "0")
        yield Lesson(page, dashboard, tmp_path)
        dashboard.stop()


def test_a_loss_with_acks_1(lesson, page, tmp_path):
    with lesson.producing("1"):
        old_leader = next(broker for broker, role in lesson.row()["roles"].items() if role == "leader")
        assert lesson.start("A loss with acks=1").wait() == 0
        lesson.until(lambda: page.locator(".link.cut").count() == 4)  # to three brokers and to the coordination server
        lesson.until(lambda: page.locator("tbody .removed:visible").count())
    lesson.until(lesson.agrees_with_the_admin_api)
    lost = lesson.acked - lesson.high_watermarks()[0]
    chip = page.locator("#brokers tbody tr").first.locator("td").nth(int(old_leader) - 1).locator(".removed")
    assert lost > 0
    assert chip.inner_text() == f"✂ {lost}"
    producers = page.locator(".producers").inner_text()
    assert "<u>orders</u>" in producers
    assert re.search(rf"longest gap after cut broker {old_leader}: .* on demo/0", producers)
    page.get_by_role("button", name="demo/0").click()
    assert {"epoch 0", "epoch 1"} <= set(page.locator(".offsets td").all_inner_texts())
    page.keyboard.press("f")
    assert page.locator(".offsets").is_visible()  # the projector shows it instead of the grid
    page.keyboard.press("f")
    assert "secret value" not in page.content()

    # A saved replay has the same truncation, without the live page's samples.
    report = tmp_path / "report.html"
    subprocess.run([sys.executable, "-m", "brokerdemo", "timeline", "--html", report], check=True, capture_output=True)
    page.goto(report.as_uri())
    lesson.until(lambda: page.locator("#title").inner_text().startswith(f"Broker {old_leader} is cut"))
    assert all(int(end) > 0 for end in lesson.row()["ends"])
    page.evaluate("player.seek(player.captioned.find((step) => /truncates.*demo.0/.test(step.title)).at_s)")
    assert chip.inner_text() == f"✂ {lost}"
    lesson.screenshots("loss")


@pytest.mark.long
def test_a_slow_follower(lesson, page):
    def is_above_the_high_watermark():
        row = lesson.row()
        return "behind" not in row["roles"].values() and max(map(int, row["ends"])) - int(row["note"][3:]) > 50

    with lesson.producing("1"):
        assert lesson.start("A slow follower").wait() == 0
        lesson.until(is_above_the_high_watermark)
        assert page.locator("#brokers tbody tr").first.locator("[data-role=leader] .uncommitted").is_visible()
        assert page.locator(".link.slow").inner_text() == "3 s"
        lesson.until(lambda: "behind" in lesson.row()["roles"].values())
        assert re.fullmatch(r"\d under-replicated UnderReplicatedPartitions", page.locator(".counts").inner_text())
        lesson.screenshots("slow")
    lesson.until(lesson.agrees_with_the_admin_api)
    assert page.locator(".link, .counts span").count() == 0


@pytest.mark.long
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_consumer_that_dies(protocol, lesson, page):
    def owners():
        return [lesson.row(number)["owner"] for number in range(PARTITIONS)]

    def lags():
        return [int(lesson.row(number)["lag"] or -1) for number in range(PARTITIONS)]

    with ExitStack() as stack:
        consumers = [subprocess.Popen([sys.executable, "-c", CONSUMER, lesson.servers, protocol]) for _ in range(2)]
        for consumer in consumers:
            stack.callback(consumer.wait)
            stack.callback(consumer.kill)
        with lesson.producing("all"):
            lesson.until(lambda: len(set(owners()) - {"", "nobody"}) == 2 and min(lags()) >= 0)
            members = page.locator(".groups li").all_inner_texts()
            assert re.match(rf"<b>shop</b>\s+{protocol}, ", members[0])
            assert len({re.search(r"<i>till</i>\s+(…\S+),", member)[1] for member in members[1:]}) == 2
            consumers[0].kill()
            lesson.until(lambda: max(lags()) > 50)
        asked = [ConsumerGroupTopicPartitions("<b>shop</b>")]

        def agrees():
            (offsets,) = (found.result() for found in lesson.admin.list_consumer_group_offsets(asked).values())
            committed = {one.partition: one.offset for one in offsets.topic_partitions}
            return lags() == [end - committed[number] for number, end in sorted(lesson.high_watermarks().items())]

        lesson.until(lambda: agrees() and min(lags()) == 0)
        assert max(lags()) > 50
        lesson.screenshots("consumer")
        lesson.until(lambda: len(set(owners())) == 1 and lags() == [0, 0])
        (group,) = (found.result() for found in lesson.admin.describe_consumer_groups(["<b>shop</b>"]).values())
        assert [len(member.assignment.topic_partitions) for member in group.members] == [PARTITIONS]
        assert agrees()
        assert serious(page, "light") == serious(page, "dark") == []


@pytest.mark.long
def test_a_reassignment_under_load(lesson, page):
    def is_filling():
        row = lesson.row()
        return row["roles"].get("4") == "behind" and 3_000 < int(row["ends"][-1] or 0) < 15_000

    with lesson.producing("all"):
        shell = lesson.start("A reassignment under load")
        lesson.until(is_filling)
        assert list(lesson.row()["roles"]) == ["1", "2", "3", "4"]
        cells = page.locator("#brokers tbody tr").first.locator("td")
        assert [cell.get_attribute("data-move") for cell in cells.all()] == ["", "", "leaves", "new"]
        assert "1 moving ReassigningPartitions" in page.locator(".counts").inner_text()
        lesson.screenshots("reassignment")
        assert shell.wait() == 0
    lesson.until(lesson.agrees_with_the_admin_api)
    assert list(lesson.row()["roles"]) == ["1", "2", "4"]
    assert lesson.high_watermarks()[0] == 20_000 + lesson.acked


@pytest.mark.long
@pytest.mark.parametrize("acks", ["all", "1", "0"])
def test_the_buttons_control_the_demo_clients(acks, lesson, page):
    page.get_by_role("combobox", name="acks").select_option(acks)
    page.get_by_role("button", name="Start traffic").click()
    lesson.until(lambda: {lesson.row(0)["owner"], lesson.row(1)["owner"]} == {"A", "B"})
    lesson.cluster.call("kill", targets="leader:demo/0")
    after_the_kill = lesson.high_watermarks()[0]
    lesson.until(lambda: lesson.high_watermarks()[0] > after_the_kill + 20)
    page.get_by_role("button", name="Pause demo-consumer-1").click()
    page.get_by_role("button", name="Resume demo-consumer-1").click()
    page.get_by_role("button", name="Add consumer").click()
    page.get_by_role("button", name="Kill demo-consumer-3").click()
    lesson.until(lambda: "dead" in page.locator(".groups").inner_text())
    assert f"acks={acks}" in page.locator(".producers").inner_text()
    page.get_by_role("button", name="Stop traffic").click()
    lesson.until(page.get_by_role("button", name="Start traffic").is_visible)


@pytest.mark.long
def test_a_long_table_has_only_the_rows_around_the_visible_ones(lesson, page):
    lesson.cluster.call("topics_create", name="many", partitions=200, rf=1)
    lesson.until(lambda: "many/0" in page.evaluate("brokers.rows.map((row) => row.name)"))
    lesson.until(lambda: page.evaluate("brokers.partitions.length") == 202)
    page.locator("#brokers .scroll").evaluate("(table) => table.scrollTo(0, table.scrollHeight)")
    page.get_by_role("button", name="many/199 HW 0").click()
    assert page.locator("#partition-title").inner_text() == "Offsets of many/199"
    assert page.locator("#brokers tbody th").count() < 100
