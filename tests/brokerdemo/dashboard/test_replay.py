"""Tests for the dashboard's state, replays and reports, mostly on the event logs recorded in `observe/golden/`."""

import json
import re
from typing import Any

import pytest

from brokerdemo.dashboard.recording import Recording, page_with
from tests.brokerdemo.dashboard.inputs import golden
from tests.brokerdemo.observe.recorded import GOLDEN, Log, t_ns
from tests.brokerdemo.observe.recorded import checked as recorded_check
from tests.tables import case, cases


def recording(name: str) -> Recording:
    return Recording(golden(name))


def sentences(replay: Any) -> list[str]:
    return [f"{step['title']} {step['detail']}".strip() for step in replay["steps"] if step["title"]]


RECORDED = [
    ("kill_controller", "f1"),
    ("pause_controller", "f5"),
    ("pause_unnoticed", "f8"),
    ("kill_coordination", "f6"),
]


def test_each_vote_of_an_ensemble_election_has_a_caption() -> None:
    """Server 1 has the longest history. Server 2 would win a tie."""
    ready = [{"event": "coordination_following", "process": f"coordination:{n}", "epoch": 1} for n in (1, 2)]
    lost = {"coordination_leader": {"process": "coordination:3", "epoch": 1}, "target": "coordination:3"}
    killed = {"event": "fault_injected", "fault": "f1", "kind": "kill", "signal": "KILL", **lost}
    votes = [(2, 2, 7), (1, 1, 8), (2, 1, 8)]
    voted = [
        {"process": f"coordination:{voter}", "leader": f"coordination:{leader}", "zxid": zxid, "round": 2, "epoch": 1}
        for voter, leader, zxid in votes
    ]
    events = [
        *({**event, "leader": "coordination:3"} for event in ready),
        {"event": "coordination_leading", "process": "coordination:3", "epoch": 1},
        killed,
        {"event": "coordination_looking", "process": "coordination:2"},
        *({**vote, "event": "coordination_voted"} for vote in voted),
        {"event": "coordination_leading", "process": "coordination:1", "epoch": 2},
    ]
    replay = Recording({**event, "t_ns": seq, "seq": seq} for seq, event in enumerate(events, 1)).replay("f1")
    assert sentences(replay) == [
        "coordination:3 is killed. Roles: leader of the ensemble, epoch 1.",
        "coordination:1 and coordination:2 look for a leader. Each first votes for itself, and tells the others.",
        "Server 2 votes for 1, which has 2 of 3 votes. The candidate's history is longer.",
        "coordination:1 leads the ensemble, epoch 2. A leader needs a quorum of followers.",
    ]
    assert replay["steps"][-1]["changes"]["server coordination:1"]["role"] == "leader"


@pytest.mark.parametrize(
    ("kind", "report", "fields"),
    [
        ("kill", "session_closed", {"certainty": "proven", "outcome": "closed"}),
        ("pause", "registration_ended", {"by": "session_timeout"}),
    ],
)
def test_master_is_deleted_before_it_is_created_even_if_the_supervisor_is_late(kind, report, fields) -> None:
    log = Log()
    log.inject(0, kind, 4)
    log.add(1200, "controller_elected", 1, controller_epoch=2, vacant_ms=5)
    log.add(1230, report, broker=4, **fields)
    steps = [(step["ms"], step["title"]) for step in Recording(log.events).replay("f1")["steps"] if step["title"]]
    assert steps[1:3] == [
        (1195, "/master, /workers/4 are deleted."),
        (1200, "Broker 1 creates /master, controller epoch 2."),
    ]


def test_the_caption_of_the_first_ack_has_its_time() -> None:
    injected, *events = golden("pause_controller")
    acked = {"event": "first_ack", "t_ns": injected["t_ns"] + 1_690_000_000, "topic": "demo", "partition": 3}
    before = [event for event in events if event["event"] != "fault_recovered"]  # it waits for the acknowledgement, too
    recorded = Recording([{**injected, "probed": {"demo/3": 0}}, *before, {**acked, "broker": 1, "leader_epoch": 99}])
    replay = recorded.replay("f5")
    (told,) = (step["title"] for step in replay["steps"] if step["event"] == "first_ack")
    assert told == "The prober's write is acknowledged after 1.69 s."


def test_a_wait_without_a_failover_is_not_called_unnoticed() -> None:
    paused = {"event": "fault_injected", "t_ns": 0, "fault": "f1", "kind": "pause", "target": "coordination"}
    checked = {"event": "records_checked", "t_ns": 9, "fault": "f1", **recorded_check(3700, acked=5)}
    healed = {"event": "fault_healed", "t_ns": 5, "fault": "f1", "target": "coordination"}
    values = Recording([{**paused, "signal": "STOP"}, healed, checked]).values
    assert values["fault f1"]["verdict"]["detail"].startswith("Longest wait of the prober: 3.70 s")


@pytest.mark.parametrize(("name", "fault"), RECORDED)
def test_replay_steps_are_ordered_and_long_waits_are_shortened(name: str, fault: str) -> None:
    replay = recording(name).replay(fault)
    steps = replay["steps"]
    assert [step["ms"] for step in steps] == sorted(step["ms"] for step in steps)
    ends = [step["at_s"] + step["stands_s"] for step in steps]
    waits = [step["at_s"] - end for step, end in zip(steps[1:], ends, strict=False)]
    assert all(-0.01 < wait <= 4.01 for wait in waits)


@pytest.mark.parametrize(
    ("name", "fault", "ask", "was"),
    [
        ("kill_controller", "f1", "Who notices first?", "the operating system"),
        ("pause_controller", "f5", "Who notices first?", "the others, when its session ends"),
        ("pause_unnoticed", "f8", "Who notices first?", "nobody"),
    ],
)
def test_questions_have_answers_from_the_timeline(name: str, fault: str, ask: str, was: str) -> None:
    question = recording(name).values[f"fault {fault}"]["questions"][0]
    assert question["ask"] == ask
    assert question["was"] == was
    assert question["answers"][question["truth"]] == was


def test_a_question_about_a_wait_names_its_length() -> None:
    checked = {"event": "records_checked", "t_ns": 9, "fault": "f1", **recorded_check(1370, acked=5)}
    killed = {"event": "fault_injected", "t_ns": 0, "fault": "f1", "kind": "kill", "target": 1}
    recorded = Recording([{**killed, "conditions": {"writes_per_s": 20, "cpus": 2, "machine_load": 0}}])
    assert [question["truth"] for question in recorded.values["fault f1"]["questions"]] == [None, None, None]
    recorded.apply(checked)
    _, wait, lost = recorded.values["fault f1"]["questions"]
    assert wait["answers"][wait["truth"]] == "0.9 to 3 s"
    assert wait["was"] == "1.37 s"
    assert lost["answers"][lost["truth"]] == "none"
    assert lost["was"] == "0 of 5"


def test_replay_steps_update_the_state() -> None:
    replay = recording("kill_controller").replay("f1")
    view: dict[str, Any] = dict(replay["before"])
    seen = []
    for step in replay["steps"]:
        view |= step["changes"]
        seen.append((step["event"], view.get("znode /master"), view.get("partition demo/0", {}).get("leader")))
    changed = [row for row, before in zip(seen[1:], seen, strict=False) if row[1:] != before[1:]]
    assert changed == [
        ("controller_elected", "broker 3", None),
        ("assignment_written", "broker 3", 2),  # before the new leader says that it has taken over
    ]


def test_a_resumed_broker_that_was_replaced_is_rejected() -> None:
    """The replay of a pause continues with the return of a broker that was replaced while it was paused."""
    events = golden("pause_controller")
    recorded = Recording(events)
    automatic_ms = recorded.values["fault f5"]["automatic_ms"]
    names = ("fault_healed", "broker_fenced", "session_expired", "broker_registered")
    seen = []
    for number, name in enumerate(names):
        fields = {"fault": "f5", "kind": "pause", "target": 5} if name == "fault_healed" else {"broker": 5, "zxid": 9}
        recorded.apply({"event": name, "t_ns": events[0]["t_ns"] + 3_000_000_000 + number, **fields})
        seen.append(recorded.values["broker 5"]["state"])
    assert seen == ["stale", "fenced", "fenced", "live"]
    assert recorded.values["fault f5"]["automatic_ms"] == automatic_ms < 3_000
    replay = recorded.replay("f5")
    assert [step["title"] for step in replay["steps"] if step["title"]][-4:] == [
        "Broker 5 resumes.",
        "Broker 5 fences itself.",
        "Broker 5 learns that its session has ended.",
        "/workers/5 is created.",
    ]


def page_of(log: Log) -> dict[str, Any]:
    """Return the values of a page that was open from the start, after checking that a new page has the same."""
    live, values = Recording(), {}
    for event in log.events:
        values |= live.apply(event) | live.summaries()
    new, now_ns = Recording(log.events), log.events[-1]["t_ns"]
    live.advance(now_ns, {})  # as with each sample of an open page
    shown, values = new.values, values | live.summaries()
    assert {key: value for key, value in values.items() if value is not None} == shown
    return shown


def test_a_session_runs_down_while_its_broker_is_silent() -> None:
    log = Log()
    log.inject(2_000, "pause", 3)
    session = {"until_ms": t_ns(3_500) / 1e6, "timeout_ms": 1500}
    assert page_of(log)["broker 3"] == {"state": "paused", "session": session, "faults": {}, "away": True}
    log.lose(3_400, 3, "session_timeout")
    assert page_of(log)["broker 3"]["session"] is None
    assert "znode /workers/3" not in page_of(log)


def test_the_page_shows_what_only_a_read_of_the_znodes_has_found() -> None:
    log = Log()
    log.add(0, "znodes_read", controller=None, brokers=[[4, None, "", 0]])
    assert {"znode /master", "znode /workers/4"}.isdisjoint(page_of(log))


def test_a_killed_broker_is_shown_as_dead_before_it_is_detected() -> None:
    replay = recording("kill_controller").replay("f1")
    assert replay["steps"][0]["changes"]["broker 1"]["away"]


@cases(
    case("from all", peers=[1, "coordination", "clients"], text="cut off", away=True, is_silent=True),
    case("from the coordination service", peers=["coordination"], text="cut from coordination", is_silent=True),
    case("from one broker", peers=[1], text="cut from 1", is_silent=False),
    case("from all but clients", peers=[1, 2, 4, "coordination"], text="cut from 1, 2, 4, …", is_silent=True),
    away=False,
)
def test_only_a_fully_isolated_broker_is_away(peers: list[Any], text: str, away: bool, is_silent: bool) -> None:
    log = Log()
    log.inject(0, "cut", 3, peers=peers)
    broker = page_of(log)["broker 3"]
    assert broker["faults"] == {"f1": text}
    assert broker["away"] == away
    assert (broker["session"] is not None) == is_silent


def test_a_removed_broker_leaves_the_page() -> None:
    log = Log()
    log.add(0, "broker_removed", broker=3)
    log.add(1, "process_exited", broker=3, process="broker 3", pid=1, certainty="proven")
    assert {"broker 3", "znode /workers/3"}.isdisjoint(page_of(log))


def test_a_death_without_a_certificate_is_not_called_proven() -> None:
    log = Log()
    log.inject(0, "kill", 1)
    log.add(5, "process_exited", process="broker 1", broker=1, pid=2, certainty="proven")
    log.lose(1_400, 1, "session_timeout")
    assert "Broker 1 exits. A session expires one session timeout after its last heartbeat." in log.captions()


def test_a_loss_that_a_later_check_finds_reaches_the_summary_and_the_replay() -> None:
    injected, *events = golden("kill_controller")
    check = {"event": "records_checked", "fault": "f1", **recorded_check(70, acked=9)}
    checks = [{**check, "t_ns": injected["t_ns"] + 10**9 * n, "lost": lost} for n, lost in enumerate((0, 0, 4), 1)]
    recorded = Recording([{**injected, "damage": "power-cut"}, *events, *checks])
    summary = recorded.values["fault f1"]
    assert summary["name"] == "power cut of broker 1"
    assert recorded.values["incident f1"]["harm"] == "4 of 9 acknowledged records lost (the prober's)"
    titles = [step["title"] for step in recorded.replay("f1")["steps"] if step["event"] == "records_checked"]
    assert titles == [f"{lost} of 9 acknowledged records lost (the prober's)." for lost in (0, 4)]


def test_a_pause_that_was_healed_in_time_is_not_listed_as_unrecovered() -> None:
    paused = {"event": "fault_injected", "t_ns": 0, "fault": "f1", "kind": "pause", "signal": "STOP", "target": 1}
    healed = {"event": "fault_healed", "t_ns": 10**9, "fault": "f1", "kind": "pause", "target": 1}
    recorded = Recording([{**paused, "session_timeout_ms": 1500}, healed])
    recorded.apply({"event": "fault_unnoticed", "t_ns": 2 * 10**9, "fault": "f1"})
    assert recorded.values["fault f1"]["outcome"] == "no failover"


def test_an_observer_does_not_become_a_voter_by_losing_its_leader_or_its_process() -> None:
    server = {"process": "coordination:4", "t_ns": 0, "leader": "coordination:1", "epoch": 1}
    recorded = Recording([{"event": "coordination_leading", **server, "process": "coordination:1"}])
    for name in ("coordination_observing", "coordination_looking", "process_exited", "process_started"):
        recorded.apply({"event": name, **server})
        assert recorded.values["server coordination:4"]["observes"], name


def test_healing_a_link_does_not_resume_a_paused_broker() -> None:
    log = Log()
    log.inject(0, "slow", 3, peers=[1], delay_ms=5)
    log.inject(1, "pause", 3)
    log.heal(2, "f1")
    assert page_of(log)["broker 3"]["state"] == "paused"


def test_a_report_is_self_contained() -> None:
    page = page_with("</script><b>", [recording("kill_controller"), recording("kill_worker")], status="failed")
    assert re.findall(r"(?:src|href)=\"(?!data:)", page) == []
    assert "connect-src" not in page
    assert "default-src 'none'" in page
    data = re.search(r'id="recording">(.*?)</script>', page, re.DOTALL)
    assert data is not None
    recorded = json.loads(data[1])
    assert recorded["title"] == "</script><b>"
    assert {"1-f1", "2-f9"} <= set(recorded["replays"])  # the runs of a scenario


def test_the_page_of_one_fault_holds_no_other() -> None:
    events = (GOLDEN / "kill_controller.ndjson").read_text()
    injected = json.loads(next(line for line in events.splitlines() if "fault_injected" in line))
    recorded = Recording([*map(json.loads, events.splitlines()), {**injected, "fault": "other"}])
    whole = page_with("", [recorded])
    recorded.keep_only(injected["fault"])
    assert list(recorded.replays()) == [injected["fault"]]
    assert len(page_with("", [recorded])) < len(whole)
    assert [key for key in recorded.values if key.startswith("fault ")] == [f"fault {injected['fault']}"]
