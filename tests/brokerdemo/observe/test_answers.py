"""The two answers, the short list of changes, and the captions' explanations, for invented clusters."""

import pytest

from brokerdemo.observe import waterfall
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.statements import answers
from brokerdemo.observe.statements.types import ProducerSilent
from brokerdemo.observe.statements.wording import say
from brokerdemo.observe.timeline import Line, summary_of
from tests.brokerdemo.observe.example_events import CHECK, load
from tests.brokerdemo.observe.recorded import COUNTED, Log, killed_leader, results, sample, text_of, waited


def lose_records(log, ms, first, last, *, is_exact=True, acks=("1",)):
    lost = {"partition": "t/0", "first": first, "last": last, "is_exact": is_exact, "acks": list(acks)}
    log.add(ms, "records_lost", records=[lost])


def test_a_lost_commit_of_a_transaction_takes_the_place_of_no_loss():
    log = killed_leader()
    log.add(40, "commits_lost", of="offsets", groups=["billing"])
    lost_offsets = "group billing has lost committed offsets, and may repeat or skip records"
    assert lost_offsets in results(log)
    assert "your topics lost no acknowledged record" in results(log)
    log.add(50, "commits_lost", of="transaction", groups=[])
    assert "at least 1 committed transaction is aborted, because the commit is lost" in results(log)
    assert "lost no acknowledged record" not in results(log)


@pytest.mark.parametrize(
    ("keeps_serving", "said"), [(False, "fences itself"), (True, "doubts its registration, but keeps serving clients")]
)
def test_a_broker_that_keeps_serving_is_not_said_to_fence_itself(keeps_serving, said):
    log = Log()
    log.inject(0, "cut", 1, peers=["coordination"])
    log.add(1_000, "broker_fenced", 1, reason="no reply", keeps_serving=keeps_serving)
    assert f"broker 1 {said}" in " ".join(log.text().split())


def test_a_kill_ends_with_four_lines_and_timeline_with_all():
    log = killed_leader()
    log.add(90, "replica_moves_scheduled", 4, broker=1, reason="broker_lost", in_ms=10_000)
    assert log.text(brief=True).rpartition("\n\n")[2].splitlines() == [
        "writable after 30.0 ms",
        "your topics lost no acknowledged record",
        "t/0 took no writes with acks=all for 30.0 ms",
        "replicas of broker 1 move to other brokers in 10 s, unless it returns",
    ]
    assert "all replicas are in sync again: not yet" in results(log)


@pytest.mark.parametrize(
    ("check", "is_shown"),
    [
        ({}, False),
        ({"lost": 1}, True),
        ({"duplicates": 1}, True),
        ({"unreadable": 1}, True),
        ({"is_waiting": True}, True),
        ({"longest_wait_ms": 900}, True),
    ],
)
def test_a_kill_shows_the_prober_only_if_it_adds_something(check, is_shown):
    report = killed_leader().report() | {"last_check": CHECK | {"lost": 0} | check}
    assert any(say(result).startswith("the prober: ") for result in summary_of([report]).results) is is_shown


def assign(log, ms, replicas):
    log.add(ms, "assignment_written", 4, controller_epoch=1, partitions=["t/0"], replicas=[["t", 0, replicas]])


def truncate(log, ms, first, end):
    log.add(ms, "log_truncated", 3, topic="t", partition=0, from_offset=first, to_offset=end, high_watermark=first)


def test_the_answers_follow_the_verdict():
    log = killed_leader()
    sample(log, 900, shop={"fault": "f1", "partition": "t/0", "ms": 700})
    assert results(log, brief=True).startswith(
        "writable after 30.0 ms your topics lost no acknowledged record t/0 took no writes with acks=all for 30.0 ms "
        "longest wait of shop: 700 ms, on t/0"
    )


@pytest.mark.parametrize(("is_exact", "said"), [(True, "ms 18 ack"), (False, "ms up to 18 ack")])
def test_losses_add_up(is_exact, said):
    log = killed_leader()
    lose_records(log, 90, 10, 19)
    lose_records(log, 5_000, 20, 27, is_exact=is_exact)
    assert f"{said}nowledged records of t/0 are lost (acks=1)" in results(log)


def test_a_loss_is_not_blamed_on_a_fault_that_was_over():
    log = killed_leader()
    log.inject(1_000, "kill", 2, **COUNTED)
    lose_records(log, 1_100, 10, 19)
    assert "your topics lost no acknowledged record" in results(log, "f1")
    assert "10 acknowledged records of t/0 are lost" in results(log, "f2")


def test_no_loss_is_not_final_while_the_fault_lasts():
    log = Log()
    log.inject(0, "cut", 1, peers=[2], **COUNTED)
    log.check(2_000)
    assert "lost no acknowledged record so far t/0 has taken no writes with acks=all for 2.00 s so far" in results(log)


def test_a_gap_is_not_final_while_a_partition_is_out():
    log = Log()
    log.inject(0, "cut", 1, peers=[2], **COUNTED)
    sample(log, 200, shop={"fault": "f1", "partition": "t/1", "ms": 17})
    assert "longest wait of shop: 17.0 ms so far, on t/1" in results(log)


def test_losses_are_not_judged_if_a_broker_runs_on_another_host():
    log = Log()
    log.register(-100, 9)
    assert "losses in your topics are not judged" in results(killed_leader(log))


def test_an_outage_and_a_gap_count_whole_for_both_overlapping_faults():
    log = Log()
    log.inject(0, "cut", 1, peers=["clients"], **COUNTED)
    sample(log, 9_990, shop={"fault": "f1", "partition": "t/0", "ms": 9_990, "is_ongoing": True})
    log.inject(10_000, "kill", 4, **COUNTED)
    log.heal(15_000, "f1")
    sample(log, 15_200, shop={"fault": "f2", "partition": "t/0", "ms": 15_100})
    for fault in ("f1", "f2"):
        said = list(map(say, answers.answers([log.report(fault)])))
        assert said[1:] == ["t/0 took no writes with acks=all for 15.0 s", "longest wait of shop: 15.1 s, on t/0"]


def test_after_a_slow_link_the_gaps_name_the_partitions_and_the_prober_is_not_listed():
    log = Log(load=True)
    log.inject(0, "slow", 1, peers=[2], delay_ms=900, **COUNTED)
    log.stall(10)
    log.resume_writes(2_000)
    assert "the prober waits" in log.text()
    sample(log, 2_100, shop={"fault": "f1", "partition": "t/0", "ms": 1_900, "others": ["t/1"]})
    assert "longest wait of shop: 1.90 s, on t/0; over 1 s also on t/1" in log.text()
    assert "the prober waits" not in log.text()


def test_the_heading_of_an_incident_names_the_fault_from_which_its_times_count():
    log = Log()
    log.inject(0, "cut", 1, peers=["clients"])
    log.inject(2_000, "kill", 3)
    assert " ".join(log.text("f2").splitlines()[0].split()) == "cut -> broker 1 (leads t/0) fault f1, then f2"


def test_a_scenario_reports_the_worst_run():
    harmless, harmful = killed_leader(), killed_leader()
    lose_records(harmful, 90, 10, 19)
    (run, lost), _outage = answers.worst_of({1: [harmless.report()], 2: [harmful.report()]})
    assert run == 2
    assert lost.records == 10


def test_an_outage_after_the_fault_was_over_is_not_blamed_on_it():
    log = killed_leader()
    log.set_isr(50_000, [2])
    log.set_isr(51_500, [2, 3])
    assert (
        "t/0 took no writes with acks=all for 30.0 ms later, t/0 took no writes with acks=all for 1.50 s"
    ) in results(log, brief=True)


def test_a_gap_that_may_still_be_exceeded_is_not_final():
    log = killed_leader()
    sample(log, 900, shop={"fault": "f1", "partition": "t/0", "ms": 700, "may_grow": True})
    assert "longest wait of shop: 700 ms so far" in results(log)


def test_a_group_is_named_with_its_new_coordinator():
    log, offsets = Log(), {"topic": "__consumer_offsets", "partition": 0}
    written = {"controller_epoch": 1, "partitions": [], "replicas": [["__consumer_offsets", 0, [1, 3]]]}
    log.add(-900, "assignment_written", 4, **written)
    log.add(-900, "leader_started", 1, leader_epoch=0, isr=[1, 3], **offsets)
    sample(log, -5, groups=["billing"])
    killed_leader(log).add(90, "leader_started", 3, leader_epoch=1, isr=[3], **offsets)
    assert "group billing: coordinator 1 -> 3" in results(log, brief=True)
    assert "group billing: coordinator 1 -> 3" in log.text()
    assert "__consumer_offsets/0: leader" not in log.text()
    assert "__consumer_offsets/0: leader 1 -> 3" in log.text(verbose=True)


def test_the_summary_says_for_how_long_a_group_had_no_coordinator():
    log, offsets = Log(), {"topic": "__consumer_offsets", "partition": 0}
    log.add(-900, "assignment_written", 4, controller_epoch=1, partitions=[], replicas=[["__consumer_offsets", 0, [1]]])
    log.add(-900, "leader_started", 1, leader_epoch=0, isr=[1], **offsets)
    sample(log, -5, groups=["billing"])
    killed_leader(log).check(20_000)
    assert "for 30.0 ms group billing had no coordinator for 20.0 s so far" in results(log, brief=True)
    log.start(44_000, 1)
    log.add(45_000, "leader_started", 1, leader_epoch=2, isr=[1], **offsets)
    assert "group billing had no coordinator for 45.0 s all" in results(log)
    log.add(70_000, "group_resumed", 1, group="billing", protocol="classic", members=1)
    assert "45.0 s; its first heartbeat reached the new one after 70.0 s" in results(log)


def test_a_loss_after_the_recovery_is_not_charged_to_the_fault():
    log = killed_leader()
    log.start(1_000, 1)
    log.set_isr(1_100, [1, 2, 3])
    log.check(1_200)
    lose_records(log, 30_000, 5, 9)
    assert log.report()["users"]["lost"] == []
    assert "no acknowledged record until they were writable later, 5 acknowledged records" in results(log)
    assert "5 acknowledged records" in log.summary()["harm"]
    assert answers.worst_of({1: [log.report()]})[0][1].records == 5


def test_a_dead_broker_does_not_leave_the_isr_of_a_new_partition():
    log, written = killed_leader(), {"replicas": [["late", 0, [1, 2, 3]]], "changes": [["late", 0, 2, 0]]}
    log.add(1_000, "assignment_written", 4, controller_epoch=1, partitions=["late/0"], **written)
    log.add(1_010, "leader_started", 2, topic="late", partition=0, leader_epoch=0, isr=[2, 3])
    assert "ISR of late/0" not in log.text()


def test_a_follower_that_stops_is_detected_before_it_closes_its_session():
    log = Log()
    log.inject(0, "kill", 3, signal="TERM")
    log.elect(10, 1, [1, 2])
    log.lose(400, 3, by="goodbye")
    (detected,) = (line for line in log.text().splitlines() if "DETECTED" in line)
    assert (detected.split()[0], detected.endswith("by its controlled shutdown")) == ("+10.0", True)


def test_a_reassignment_is_one_row():
    log = killed_leader()
    assign(log, 10_000, [4, 2, 3, 1])
    log.set_isr(10_400, [2, 3, 4])
    log.elect(10_500, 4, [2, 3, 4])
    assign(log, 10_600, [4, 2, 3])
    assert "all partitions take writes\n   +10.6 s      t/0: replicas 1,2,3 -> 4,2,3, leader 2 -> 4\n\n" in log.text()
    assert "broker 4 joins the ISR of t/0" in log.text(verbose=True)


def test_moves_that_begin_together_share_no_row_if_one_ends_much_later():
    def assign_both(ms, first, second):
        replicas = [["t", 0, first], ["t", 1, second]]
        log.add(ms, "assignment_written", 4, controller_epoch=1, partitions=["t/0", "t/1"], replicas=replicas)

    log = killed_leader()
    assign_both(5_000, [1, 2, 3], [1, 2, 3])
    assign_both(10_000, [4, 2, 3, 1], [4, 2, 3, 1])
    assign_both(10_200, [4, 2, 3], [4, 2, 3, 1])
    assign_both(22_000, [4, 2, 3], [4, 2, 3])
    assert "+10.2 s      t/0: replicas 1,2,3 -> 4,2,3" in log.text()
    assert "+22.0 s      t/1: replicas 1,2,3 -> 4,2,3" in log.text()


def test_a_failover_during_a_reassignment_is_listed():
    log = Log()
    assign(log, -1_000, [4, 2, 3, 1])
    assign(killed_leader(log), 900, [4, 2, 3])
    assert "t/0: leader 1 -> 2" in log.text()


def test_a_cancelled_reassignment_is_not_listed_as_a_move():
    log = killed_leader()
    assign(log, 1_000, [4, 2, 3, 1])
    assign(log, 2_000, [1, 2, 3])
    assert "replicas 1,2,3 ->" not in log.text()
    assert "broker 4 loses its replica of t/0" in log.text()


def test_a_truncation_says_whether_it_loses_acknowledged_records():
    harmless, harmful = killed_leader(), killed_leader()
    lose_records(harmful, 90, 10, 19)
    for log in (harmless, harmful):
        truncate(log, 100, 10, 20)
    assert "truncates 10 unacknowledged records of t/0." in harmless.captions()
    assert "lost" not in harmless.captions()
    assert "10 acknowledged records of t/0 are lost (acks=1)." in harmful.captions()
    assert "The acknowledged ones are lost." in harmful.captions()


def test_a_replica_that_is_elected_uncleanly_is_not_said_to_have_every_record():
    log = Log()
    log.set_isr(-500, [1])
    log.inject(0, "kill", 1)
    log.lose(10, 1)
    log.elect(20, -1, [1])
    log.elect(5_000, 2, [2])
    assert "leader none -> 2" in log.captions()
    assert "joins the ISR" not in log.captions()


def test_a_timer_in_a_replay_counts_from_when_it_is_shown():
    log = Log()
    log.inject(0, "kill", 1)
    log.lose(10, 1)
    log.add(15, "replica_moves_scheduled", 4, broker=1, in_ms=10_000, reason="broker_lost")
    log.elect(20, -1, [1])
    log.elect(6_000, 2, [2, 3])
    plan = {"controller_epoch": 1, "moves": 1, "lower_bound": 1, "partitions": ["t/0"], "brokers": [1]}
    log.add(10_015, "assignment_planned", 4, reason="broker_lost", **plan)
    assert "move to other brokers in 4 s" in log.captions()


def test_a_replay_that_ends_with_the_next_fault_does_not_state_a_later_outage():
    log = Log()
    log.inject(0, "cut", 1, peers=["clients"], **COUNTED)
    sample(log, 900, shop={"fault": "f1", "partition": "t/0", "ms": 900, "is_ongoing": True})
    log.inject(1_000, "kill", 4, **COUNTED)
    log.heal(15_000, "f1")
    sample(log, 15_200, shop={"fault": "f2", "partition": "t/0", "ms": 15_100})
    assert "15.0 s" not in log.captions("f1")
    assert "15.0 s" in log.captions("f2")


def test_after_overlapping_faults_the_probers_wait_names_the_fault_from_which_it_counts():
    model = ClusterModel(load("cut_clients")["events"])  # f2 cuts broker 1 from its clients, and f3 kills broker 4
    assert "longest wait 7.08 s since f3" in text_of(model, "f3", brief=True)
    assert "longest wait 9.46 s since f2" in text_of(model, "f3")
    assert "longest wait 2.88 s\n" in text_of(model, "f1")


def test_a_shortened_list_of_outages_begins_with_the_targets_partition_and_the_longest():
    report = killed_leader().report()
    lengths_ms = {f"t/{number}": 100 for number in range(10)} | {"t/7": 120}
    outages = {name: {"began_ms": 0, "ms": ms, "is_ongoing": False} for name, ms in lengths_ms.items()}
    [out] = answers.partitions_out([report | {"led": ["t/8", "t/9"], "users": report["users"] | {"outages": outages}}])
    assert say(out, most=5).startswith("t/8, t/7, t/9, t/0, t/1 and 5 more took no writes")
    assert say(out, most=9).startswith("t/0, t/1, t/2, ")


def pause_of_all(**producers):
    """Return a cluster whose partitions idle/0 to idle/4, t/0 and t/1 were all out, with a sample of the producers."""
    log, keys = Log(), [*(("idle", number) for number in range(5)), ("t", 1)]
    replicas = [[topic, number, [1, 2, 3]] for topic, number in keys]
    log.add(-900, "assignment_written", 4, controller_epoch=1, partitions=[], replicas=replicas)
    for topic, number in keys:
        log.add(-900, "leader_started", 1, topic=topic, partition=number, leader_epoch=0, isr=[1, 2, 3])
    log.inject(0, "cut", 1, peers=["clients"], **COUNTED)
    log.heal(2_000, "f1")
    log.check(2_100)
    log.add(2_200, "brokers_sampled", logs=[], groups={}, producers=producers)
    return log


def test_a_shortened_list_of_outages_begins_with_the_partitions_that_a_producer_writes_to():
    gap = {"fault": "f1", "partition": "t/1", "ms": 2_050}
    log = pause_of_all(
        shop={"records_per_s": 0, "errors": {}, **waited(gap), "partitions": ["t/0", "t/1"]},
        exited={"records_per_s": 0, "errors": {}, "longest_gap": None, "partitions": ["idle/0", "idle/1"]},
    )
    assert "record t/0, t/1, idle/0, " in results(log, brief=True)
    assert "t/0, t/1, idle/0 and 4 more take no writes" in log.text()
    assert "t/0 and 6 more took no writes" in log.captions()
    assert say(answers.worst_of({1: [log.report()]})[1][1]).startswith("t/0, t/1, idle/0 and 4 more took no writes")


def test_the_caption_of_an_election_names_a_partition_that_a_producer_writes_to_before_idle_ones():
    log, keys = Log(), [("idle", number) for number in range(5)]
    replicas = [[topic, number, [1, 2, 3]] for topic, number in keys]
    log.add(-900, "assignment_written", 4, controller_epoch=1, partitions=[], replicas=replicas)
    for topic, number in keys:
        log.add(-900, "leader_started", 1, topic=topic, partition=number, leader_epoch=0, isr=[1, 2, 3])
    log.inject(0, "kill", 1, **COUNTED)
    log.lose(10, 1)
    for topic, number in [*keys, ("t", 0)]:
        log.add(20, "leader_started", 2, topic=topic, partition=number, leader_epoch=1, isr=[2, 3])
    log.check(80)
    gap = {"fault": "f1", "partition": "t/0", "ms": 700}
    shop = {"records_per_s": 0, "errors": {}, **waited(gap), "partitions": ["t/0"]}
    log.add(900, "brokers_sampled", logs=[], groups={}, producers={"shop": shop})
    assert "Broker 2 leads t/0, idle/0" in log.captions()


def test_a_gap_names_the_other_partitions_that_kept_the_producer_waiting():
    log = killed_leader()
    sample(log, 21_000, shop={"fault": "f1", "partition": "t/0", "ms": 20_500, "others": ["t/2"]})
    assert "longest wait of shop: 20.5 s, on t/0; over 1 s also on t/2" in results(log)
    assert "on t/0; over 1 s also on t/2." in log.captions()


@pytest.mark.parametrize(("is_ongoing", "faults"), [(True, ["f1"]), (False, ["f1", "f2"])])
def test_a_gap_names_the_partitions_of_all_overlapping_faults(is_ongoing, faults):
    log = Log()
    log.inject(0, "cut", 1, peers=["clients"], **COUNTED)
    first = {"fault": "f1", "partition": "t/1", "ms": 3_000, "others": ["t/2"], "is_ongoing": is_ongoing}
    sample(log, 3_000, shop=first)
    log.inject(3_100, "kill", 4, **COUNTED)
    sample(log, 9_000, shop={"fault": "f2", "partition": "t/0", "ms": 5_000})
    [gap] = answers.gaps([log.report(fault) for fault in faults])
    assert gap.others == ("t/1", "t/2")


@pytest.mark.parametrize("time", ["146 ms", "9.40 s"])
def test_no_line_ends_between_a_number_and_its_unit(time):
    line = Line("", "", f"demo/1, demo/2 took no writes with acks=all for up to {time} so far")
    for width in range(40, 100):
        assert time in "\n".join(waterfall.render_lines([line], width))


def test_the_heading_of_a_cut_client_names_the_client():
    log = Log()
    log.inject(0, "cut", 1, 2, 3, 4, peers=["client:shop"])
    assert log.text().startswith("cut -> client:shop (its links to brokers 1-4) ")
    assert log.summary()["name"] == "cut client:shop"


def test_omitted_producers_are_counted_and_idle_ones_are_omitted_first():
    report, silence = killed_leader().report(), {"ms": 9_000, "partitions": [], "state": "ended", "has_tried": False}
    report["users"]["gaps"] = {
        name: {"fault": "f1", "partition": "t/0", "ms": 5, "counts_from": "creation"} for name in "abcde"
    }
    report["users"]["silences"] = dict.fromkeys("abc", silence) | {"d": silence | {"ms": 3_000, "has_tried": True}}
    assert list(map(say, answers.answers([report])))[-4:] == [
        "no acknowledged write from d for 3.00 s",
        "no write from a for 9.00 s",
        "no write from b for 9.00 s",
        "not shown: 2 more waits and 1 more silence; --json has all producers",
    ]


def test_a_shortened_list_of_outages_names_a_notably_longer_one_even_if_its_partition_is_idle():
    report, written = killed_leader().report(), [f"t/{number}" for number in range(6)]
    lengths_ms = dict.fromkeys(written, 9_100) | {"u/0": 12_200}
    outages = {name: {"began_ms": 0, "ms": ms, "is_ongoing": False} for name, ms in lengths_ms.items()}
    report["users"] |= {"outages": outages, "written": written}
    assert say(*answers.partitions_out([report])).startswith("u/0, t/0, t/1 and 4 more took no writes")


def test_the_cut_of_a_client_has_one_id_in_the_timeline_of_an_earlier_fault():
    log = Log()
    log.inject(0, "cut", 1, peers=[2])
    log.inject(100, "cut", 1, 2, 3, 4, peers=["client:shop"], part_of="f2")
    log.heal(2_000, "f1")
    log.check(9_000)
    assert "fault f1, then f2\n" in log.text("f1")
    assert "f3" not in log.text("f1") + log.text("f1", brief=True) + log.text("f2", brief=True)


@pytest.mark.parametrize(("count", "rest"), [(49, "and 46 more"), (50, "and at least 47 more")])
def test_a_list_of_partitions_that_a_sample_may_have_shortened_gives_no_total(count: int, rest: str) -> None:
    names = tuple(f"t/{number}" for number in range(count))
    assert f"to t/0, t/1, t/2 {rest} for" in say(ProducerSilent("shop", names, 2000, "ended", has_tried=True))
