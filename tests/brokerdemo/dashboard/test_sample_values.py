"""The page shows only offsets that were observed, and says which partitions and links have problems."""

import pytest

from brokerdemo.dashboard.recording import Recording
from brokerdemo.dashboard.sample_values import SampleValues
from tests.brokerdemo.dashboard.inputs import truncation
from tests.brokerdemo.observe.recorded import Log, t_ns


def sample(ms, ends, members=()):
    """Return a sample in which each broker's replica of t/0 has its end offset, and a group has these members."""
    logs = [
        {"broker": broker, "t_ns": t_ns(ms), "partitions": {"t/0": [0, end, 5, [[0, 0]]]}}
        for broker, end in ends.items()
    ]
    listed = [{"member_id": name, "client_id": "same", "partitions": []} for name in members]
    return {"logs": logs, "groups": {"g": {"members": listed}}, "producers": {}}


def test_a_replay_starts_from_a_sample_only_if_that_is_current():
    log = Log()
    log.add(-5, "brokers_sampled", **sample(-5, {1: 9, 2: 5}))
    log.fail_over(0, 1, 2, [2, 3])
    log.inject(5_000, "kill", 2)
    recording = Recording(log.events)
    first, second = (recording.replay(fault)["before"] for fault in ("f1", "f2"))
    assert first["log t/0 1"][1] == 9
    assert first["log t/0 2"][1] == 5
    assert "log t/0 3" not in first
    assert [key for key in (*second, *recording.values) if key.startswith(("log ", "group "))] == []


def test_a_sample_that_was_read_before_a_truncation_does_not_undo_it():
    values = SampleValues()
    values.replace(sample(0, {1: 9}), t_ns(0))
    assert values.apply(truncation(20)) == {"log t/0 1": [0, 5, 5, [[0, 0]]], "truncated t/0 1": [5, 9]}
    assert values.replace(sample(10, {1: 9}), t_ns(10)) == {}
    assert values.replace(sample(30, {1: 7}), t_ns(30)) == {"log t/0 1": [0, 7, 5, [[0, 0]]]}
    assert values.replace(sample(60_000, {}), t_ns(60_000)) == {"log t/0 1": None, "truncated t/0 1": None}


def test_a_replay_does_not_start_with_the_truncation_of_an_earlier_fault():
    values = SampleValues()
    values.apply(truncation(0))
    values.replace(sample(10, {1: 5}), t_ns(10))
    before = values.at_fault(t_ns(20)).values
    assert "truncated t/0 1" not in before


def test_a_member_keeps_its_letter_and_a_new_member_does_not_inherit_one():
    values = SampleValues()
    for members, letters in ((["x", "y"], "AB"), (["y", "z"], "BC"), (["w", "y", "z"], "DBC")):
        values.replace(sample(0, {}, members), 0)
        assert "".join(member["letter"] for member in values.values["group g"]["members"]) == letters


def test_the_records_of_a_former_leader_are_no_copies_of_those_after_an_unclean_election():
    values, taken = SampleValues(), sample(0, {1: 9, 2: 8})
    taken["logs"][0] |= {"acked": {"t/0": 9}, "partitions": {"t/0": [0, 9, 5, [[0, 0], [1, 5]]]}}
    assert values.replace(taken, t_ns(0))["writes t/0 1"]["only_here"] == 4


def test_members_of_two_groups_have_different_letters():
    values, taken = SampleValues(), sample(0, {}, ["x"])
    values.replace({**taken, "groups": dict.fromkeys(["billing", "mailer"], taken["groups"]["g"])}, 0)
    assert [values.values[f"group {name}"]["members"][0]["letter"] for name in ("billing", "mailer")] == ["A", "B"]


@pytest.mark.parametrize(
    ("other_log", "only_here"),
    [
        ([0, 5, 5, [[0, 0]]], 4),
        ([0, 8, 5, [[0, 0]]], 1),
        ([0, 9, 5, [[0, 0]]], 0),
        ([0, 20, 20, [[0, 0], [1, 6]]], 3),  # a new leader has other records at the same offsets
    ],
)
def test_acknowledged_records_are_compared_with_the_other_replicas(other_log, only_here):
    values, taken = SampleValues(), sample(0, {1: 9, 2: 5})
    taken["logs"][0]["acked"] = {"t/0": 9}
    taken["logs"][1]["partitions"]["t/0"] = other_log
    assert values.replace(taken, t_ns(0))["writes t/0 1"] == {"waiting": 0, "acked": 4, "only_here": only_here}


@pytest.mark.parametrize(("end", "is_kept"), [(5, True), (9, False)])
def test_records_stay_only_on_the_old_leader_unless_the_new_one_has_copied_more(end, is_kept):
    values, taken = SampleValues(), sample(0, {1: 9, 2: 5})
    taken["logs"][0]["acked"] = {"t/0": 9}
    values.replace(taken, t_ns(0))
    offsets = {"topic": "t", "partition": 0, "log_end_offset": end, "high_watermark": 5}
    values.apply({"event": "leader_started", "t_ns": t_ns(9), "broker": 2, "leader_epoch": 1, **offsets})
    assert ("writes t/0 1" in values.values) == is_kept


def test_the_high_watermark_jumps_when_the_leader_shrinks_the_isr():
    values, taken = SampleValues(), sample(0, {1: 9, 2: 5, 3: 9})
    taken["logs"][0]["waiting"] = {"t/0": 4}
    values.replace(taken, t_ns(0))
    offsets = {"topic": "t", "partition": 0, "log_end_offset": 12, "high_watermark": 11}
    assert values.apply({"event": "isr_changed", "t_ns": t_ns(9), "leader": 1, "isr": [1, 3], **offsets}) == {
        "log t/0 1": [0, 12, 11, [[0, 0]]],
        "log t/0 3": [0, 11, 5, [[0, 0]]],
        "writes t/0 1": None,
    }
    assert values.replace(taken, t_ns(0)) == {}  # a sample that was read before does not undo it


def test_problems_have_the_names_of_kafkas_metrics():
    log = Log()

    def problems():
        shown = Recording(log.events).values.get("problems t/0")
        return shown and (shown["outage"], shown["counts"])

    assert problems() is None
    log.fail_over(0, 1, 2, [2, 3])
    assert problems() == (None, ["UnderReplicatedPartitions"])
    log.inject(100, "cut", 2, peers=[3])
    assert problems() == ("waiting", ["UnderReplicatedPartitions"])
    assert Recording(log.events).values["link 2 3"] == {"delay_ms": None, "one_way": False}
    log.set_isr(200, [2])
    log.heal(300, "f2")
    assert problems() == ("rejecting", ["UnderMinIsrPartitionCount", "UnderReplicatedPartitions"])
    assert "link 2 3" not in Recording(log.events).values
    log.inject(400, "kill", 2)
    assert problems() == ("offline", ["OfflinePartitionsCount"])


def test_a_replay_skips_a_wait_in_which_nothing_happens_but_not_an_expiring_session():
    log = Log()
    log.inject(0, "pause", 1)
    log.lose(1_500, 1, "session_timeout")
    log.elect(1_510, 2, [2, 3])
    log.heal(30_000, "f1")
    steps = Recording(log.events).replay("f1")["steps"]
    assert [(step["event"], step["skipped_ms"]) for step in steps if step["skipped_ms"]] == [("fault_healed", 28_480)]
    assert steps[-1]["at_s"] - sum(step["stands_s"] for step in steps[:-1]) < 5


def test_a_truncation_after_a_brokers_return_reaches_the_replay():
    log = Log()
    log.inject(0, "pause", 1)
    log.lose(1_500, 1, "session_timeout")
    log.elect(1_510, 2, [2, 3])
    log.check(1_600)
    log.heal(3_000, "f1")
    log.register(3_010, 1)
    recording = Recording(log.events)
    recording.apply(truncation(3_100))
    assert "Broker 1 truncates 4 records of t/0." in [step["title"] for step in recording.replay("f1")["steps"]]
