"""Runs the lessons of docs/dashboard.md on a default cluster, with its prober and its automatic replay.

With the demo clients, the tests read the headlines. With stock clients, they compare the page with Kafka's admin API.
Screenshots of each lesson are left in the test's temporary directory.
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
from confluent_kafka.admin import OffsetSpec

from brokerdemo.cli.status import bootstrap
from brokerdemo.common.errors import Code
from tests.brokerdemo.dashboard.conftest import cut_texts, up_with_dashboard
from tests.brokerdemo.dashboard.pages import serious
from tests.kafka_clients.transient_errors import ask_admin

pytestmark = pytest.mark.timeout(300)

MANUAL = Path(__file__).parents[3] / "docs" / "dashboard.md"
PARTITIONS = 6
AGREES_WITHIN_S = 60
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
    producer: text(".producer").replace(/\\s+/g, " "),
    moves: cells.map(([, cell]) => cell.dataset.move),
    counts: document.querySelector(".counts").innerText,
  }];
}))"""
RECORD_HEADLINES = """() => {
  window.headlines = [];
  const record = () => {
    const text = `${at("title").textContent} ${at("detail").textContent}`;
    if (text !== headlines.at(-1)) headlines.push(text);
  };
  new MutationObserver(record).observe(at("now"), { subtree: true, childList: true });
  record();
}"""
CONSUMER = """
import sys
from confluent_kafka import Consumer
servers, protocol, session_ms = sys.argv[1:]
timeouts = {"session.timeout.ms": session_ms, "heartbeat.interval.ms": 500} if protocol == "classic" else {}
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

    def __init__(self, page, cluster, url, folder):
        self.page, self.cluster, self._folder = page, cluster, folder
        self.servers = bootstrap(self.cluster.call("status")["brokers"])
        self.acked = self._read = 0
        page.set_viewport_size({"width": 1280, "height": 720})
        page.goto(url)
        page.evaluate(RECORD_HEADLINES)

    def start_traffic(self, acks):
        self.says("Every partition is served. Press Start traffic")
        self.page.get_by_role("combobox", name="acks").select_option(acks)
        self.page.get_by_role("button", name="Start traffic").click()
        self.until(lambda: {row["owner"] for row in self.rows()} == {"A", "B"})
        self.until(lambda: all(row["lag"] for row in self.rows()))

    def headlines(self):
        return self.page.evaluate("window.headlines?.join('\\n')")

    def says(self, pattern, picture=None):
        """Wait for a title and detail that begin like this, later than those of the previous call."""
        match = self.until(lambda: re.compile(f"^{pattern}", re.MULTILINE).search(self.headlines(), self._read))
        self._read = match.end()
        if picture:
            self.page.screenshot(path=self._folder / f"{picture}.png", animations="disabled")
            assert cut_texts(self.page) == []
        return match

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

    def rows(self):
        """Return the rows of all partitions of `demo`, as they are at one moment."""
        shown = self.page.evaluate(ROWS)
        return [shown[f"demo/{number}"] for number in range(PARTITIONS)]

    def row(self, number=0):
        return self.page.evaluate(ROWS)[f"demo/{number}"]

    def until(self, holds):
        """Wait until the page shows something. It has no event for that, because it polls too."""
        deadline = time.monotonic() + AGREES_WITHIN_S
        while not (result := holds()):
            assert time.monotonic() < deadline, f"{self.headlines()}\n{self.page.evaluate(ROWS)}"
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
        offsets = ask_admin(self.servers, lambda admin: admin.list_offsets(asked))
        return {partition.partition: listed.offset for partition, listed in offsets.items()}

    def agrees_with_the_admin_api(self):
        """Return True if all replicas are in sync, and have the leader and the offsets that a Kafka client gets."""
        topic = ask_admin(self.servers, lambda admin: admin.describe_topics(TopicCollection(["demo"])))["demo"]
        if any(partition.leader is None for partition in topic.partitions):
            return False
        ends, rows = self.high_watermarks(), self.rows()
        for partition in topic.partitions:
            shown, end = rows[partition.id], ends[partition.id]
            roles = {str(node.id): "leader" if node.id == partition.leader.id else "sync" for node in partition.isr}
            if (shown["roles"], shown["ends"], shown["note"]) != (roles, [str(end)] * 3, f"HW {end}"):
                return False
        return True


@pytest.fixture
def lesson(page, tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    with up_with_dashboard() as (cluster, url):
        yield Lesson(page, cluster, url, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("acks", ["1", "all"])
def test_the_page_tells_a_loss_from_a_harmless_truncation(acks, lesson, page):
    lesson.start_traffic(acks)
    with lesson.start("A loss with acks=1"):
        lesson.until(lambda: page.locator("col.divided").count())
    # The replay starts by itself, and nothing gives its end away.
    lesson.until(lambda: page.locator("#connection").inner_text() == "slow motion")
    assert page.locator("#harm").is_hidden()
    assert page.locator("#answers").inner_text() == ""
    fate = {"1": "are acknowledged, but only on broker 1", "all": "wait for an acknowledgement"}[acks]
    page.get_by_role("button", name="Stop", exact=True).click()
    page.evaluate("(text) => player.seek(player.captioned.find((step) => step.title.includes(text)).at_s)", fate)
    row = lesson.row(re.search(r"demo/(\d)", page.locator("#title").inner_text())[1])
    assert re.fullmatch(
        r"\d+ acked only on broker 1" if acks == "1" else r"\d+ waiting in the producer", row["producer"]
    )
    lesson.screenshots("held-up")
    page.keyboard.press("Escape")
    lesson.until(lambda: "all replicas are in sync again: after" in page.locator(".moments").inner_text())
    lesson.screenshots("healed")
    assert page.locator("#harm").is_visible() == (acks == "1")
    assert page.locator(".removed.was-acked").first.is_visible() == (acks == "1")
    assert ("lost no acknowledged record" in page.locator("#answers").inner_text()) == (acks == "all")
    assert "prober" not in lesson.headlines() + page.locator("#answers").inner_text()


@pytest.mark.long
@pytest.mark.parametrize("acks", ["1", "all"])
def test_the_headlines_tell_of_a_slow_follower(acks, lesson):
    lesson.start_traffic(acks)
    with lesson.start("A slow follower"):
        follower = lesson.says(r"The high watermark of demo/0.* waits for broker (\d)", "slow-1")[1]
    lesson.says(f"Broker {follower} leaves the ISR of demo/", "slow-2")
    lesson.says(f"Broker {follower} joins the ISR of demo/", "slow-3")
    lesson.says("Every partition is served.")
    assert "prober" not in lesson.headlines()


@pytest.mark.long
def test_the_projector_tells_of_a_consumer_that_dies(lesson, page):
    page.keyboard.press("f")
    lesson.start_traffic("all")
    page.get_by_role("button", name="Kill demo-consumer-1").click()
    dead = lesson.says(r"Consumer (.) of demo-group is dead, with a lag of \d\d\.", "consumer-1")[1]
    lesson.says(rf"Consumer {dead} of demo-group is dead, with a lag of [2-9]\d\d\.", "consumer-2")
    lesson.says(f"The session of consumer {dead} of demo-group has expired after 10 s")
    lesson.says(f"Consumer [^{dead}] of demo-group takes over 3 partitions", "consumer-3")
    assert page.locator(".former:visible").all_inner_texts() == [dead] * 3
    assert re.fullmatch(r"(reads \d+ again){3}", "".join(page.locator(".resumption").all_inner_texts()))
    page.keyboard.press("f")
    assert (
        f"the session of consumer {dead} of demo-group has expired after 10 s" in page.locator("#recent").inner_text()
    )


@pytest.mark.long
def test_the_projector_replays_a_rolling_restart(lesson, page):
    page.keyboard.press("f")
    lesson.start_traffic("all")
    assert lesson.start("A rolling restart").wait() == 0
    lesson.until(lambda: page.locator("#clock").is_visible())
    lesson.says("Restart of brokers 1-5: in sync again")
    for broker in (1, 2):
        for step in ("handing over leaders", "away", "back, and catching up"):
            lesson.says(f"Restart of broker {broker}: {step}")
    assert not re.search("silent|suspect|dead|Replicas of broker", lesson.headlines())


@pytest.mark.long
def test_the_headlines_tell_of_a_reassignment(lesson, page):
    lesson.start_traffic("all")
    with lesson.start("A reassignment under load"):
        lesson.says(r"Broker 4 fills its new replica of demo/0: offset \d{1,4} of", "reassignment-1")
        lesson.says(r"Broker 4 fills its new replica of demo/0: offset \d{5} of", "reassignment-2")
        lesson.says("Reassignment: broker 3 loses its replica of demo/0", "reassignment-3")
    assert re.search(r"Copying demo/0 from broker \d to broker 4: .* done, .* left", lesson.headlines())
    assert "broker 4 joins the ISR of demo/0" in page.locator("#recent").inner_text()
    assert not re.search("prober|not writable|under-replicated", lesson.headlines())


@pytest.mark.long
def test_a_loss_with_acks_1(lesson, page, tmp_path):
    page.emulate_media(reduced_motion="reduce")  # a replay that starts by itself would hide the outcome
    with lesson.producing("1"):
        old_leader = next(broker for broker, role in lesson.row()["roles"].items() if role == "leader")
        with lesson.start("A loss with acks=1") as shell:  # on a busy machine, the cut may heal before this exits
            lesson.until(lambda: page.locator("col.divided").count())
        assert shell.returncode == Code.OK
        lesson.until(lambda: page.evaluate("keysOf(present.values, 'truncated ').length"))
    lesson.until(lesson.agrees_with_the_admin_api)
    lost = lesson.acked - lesson.high_watermarks()[0]
    cell = f"td:nth-child({old_leader} of [data-role])"
    chip = page.locator("#brokers tbody tr").first.locator(f"{cell} .removed.was-acked")
    assert lost > 0
    assert chip.inner_text() == f"✂ {lost}"
    chips = page.locator(f"tbody {cell} .removed:visible")
    total = sum(int(text[2:]) for text in chips.all_inner_texts())
    assert page.locator("#harm").inner_text().startswith(f"{total} acknowledged records of demo/0")
    assert f"{total} acknowledged records of demo/0" in page.locator("#answers").inner_text()
    assert lesson.row()["producer"].startswith(f"{lost} lost")
    producers = page.locator(".producers").inner_text()
    assert "<u>orders</u>" in producers
    assert re.search("longest wait of <u>orders</u>: .* on demo/", producers)
    page.get_by_role("button", name="demo/0").click()
    assert {"epoch 0", "epoch 1"} <= set(page.locator(".offsets .record small").all_inner_texts())
    page.keyboard.press("f")
    assert page.locator(".offsets").is_visible()
    page.get_by_role("button", name="Close the banner").click()
    assert page.locator("#harm").is_hidden()
    assert page.locator("body.projector").count() == 1
    page.keyboard.press("f")
    assert "secret value" not in page.content()

    # A saved replay has the same truncation, without the live page's samples.
    report = tmp_path / "report.html"
    subprocess.run([sys.executable, "-m", "brokerdemo", "timeline", "--html", report], check=True, capture_output=True)
    page.goto(report.as_uri())
    lesson.until(lambda: page.locator("#title").inner_text().startswith(f"Broker {old_leader} is cut"))
    assert page.locator("#answers").inner_text() == ""
    assert all(int(end) > 0 for end in lesson.row()["ends"])
    caption = f"/Broker {old_leader} truncates.*demo.0/"  # a follower may have truncated before
    page.evaluate(f"player.seek(player.captioned.find((step) => {caption}.test(step.title)).at_s)")
    assert chip.inner_text() == f"✂ {lost}"
    lesson.screenshots("loss")
    page.evaluate("player.seek(player.endS)")
    assert "acknowledged records of demo/0" in page.locator("#answers").inner_text()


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
        return [row["owner"] for row in lesson.rows()]

    def lags():
        return [int(row["lag"] or -1) for row in lesson.rows()]

    # The dead consumer's lag exists only until its session expires, and a busy browser needs seconds to show it.
    session_ms = "30000"
    lesson.cluster.call("config_set", scope="cluster", settings={"group.consumer.session.timeout.ms": session_ms})
    command = [sys.executable, "-c", CONSUMER, lesson.servers, protocol, session_ms]
    with ExitStack() as stack:
        consumers = [subprocess.Popen(command) for _ in range(2)]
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
            (offsets,) = ask_admin(lesson.servers, lambda admin: admin.list_consumer_group_offsets(asked)).values()
            committed = {partition.partition: partition.offset for partition in offsets.topic_partitions}
            return lags() == [end - committed[number] for number, end in sorted(lesson.high_watermarks().items())]

        lesson.until(lambda: agrees() and min(lags()) == 0)
        assert max(lags()) > 50
        lesson.screenshots("consumer")
        lesson.until(lambda: len(set(owners())) == 1 and not any(lags()))
        (group,) = ask_admin(lesson.servers, lambda admin: admin.describe_consumer_groups(["<b>shop</b>"])).values()
        assert [len(member.assignment.topic_partitions) for member in group.members] == [PARTITIONS]
        assert agrees()
        lesson.says("Consumer . of <b>shop</b> is silent, with a lag of")
        lesson.says("Consumer . of <b>shop</b> takes over 3 partitions")
        assert serious(page, "light") == serious(page, "dark") == []


@pytest.mark.long
def test_a_reassignment_under_load(lesson, page):
    def row_while_filling():
        row = lesson.row()
        return row["roles"].get("4") == "behind" and 3_000 < int(row["ends"][-1] or 0) < 15_000 and row

    with lesson.producing("all"), lesson.start("A reassignment under load") as shell:
        row = lesson.until(row_while_filling)
        assert list(row["roles"]) == ["1", "2", "3", "4"]
        assert row["moves"] == ["", "", "leaves", "new", ""]
        assert "1 moving ReassigningPartitions" in row["counts"]
        lesson.screenshots("reassignment")
        assert shell.wait() == 0
    lesson.until(lesson.agrees_with_the_admin_api)
    assert list(lesson.row()["roles"]) == ["1", "2", "4"]
    assert lesson.high_watermarks()[0] == 20_000 + lesson.acked


@pytest.mark.long
@pytest.mark.parametrize("acks", ["all", "1", "0"])
def test_the_buttons_control_the_demo_clients(acks, lesson, page):
    lesson.start_traffic(acks)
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
    lesson.until(lambda: page.evaluate("brokers.names.length") == 2 + PARTITIONS + 200)
    page.locator("#brokers .scroll").evaluate("(table) => table.scrollTo(0, table.scrollHeight)")
    page.get_by_role("button", name="many/199 HW 0").click()
    assert page.locator("#partition-title").inner_text() == "many/199"
    assert page.locator("#brokers tbody th").count() < 100
