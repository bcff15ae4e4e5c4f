"""The record of a drill, its dry run, and the secrets that neither may contain."""

import pytest
import trio

from brokerdemo.cluster.external import drill_report, dry_run, observer
from brokerdemo.cluster.external.commands import ExternalOptions
from brokerdemo.cluster.external.supervisor import Needs
from brokerdemo.common.errors import ClusterError
from tests.brokerdemo.cluster.external.fake_kafka import SESSION_S, START_S


@pytest.mark.parametrize("has_many_topics", [False, True])
async def test_each_stop_has_the_outages_of_all_topics(drill, autojump_clock, monkeypatch, has_many_topics):
    if has_many_topics:
        monkeypatch.setattr(observer, "FEW_PARTITIONS", 0)
        monkeypatch.setattr(observer, "OTHER_PARTITIONS_PER_S", 0.01)
    drill.kafka.add_topic("audit", [1, 2], min_insync_replicas="2")
    drill.kafka.add_topic("logs", [1], [2])
    await drill.begin(shared=False)
    await drill("topics_create", name="mine", partitions=1, rf=1)
    await drill("kill", 2)
    await trio.sleep(10)
    await drill("restart", 2)
    await drill("restart", 3)
    report = (await drill("down"))["drill"]
    kill, restart = report["stops"]
    away_ms, session_ms = (pytest.approx(seconds * 1000, abs=1000) for seconds in (10.5 + START_S, SESSION_S))
    assert {outage["topic"]: (outage["partitions"], outage["effect"], outage["ms"]) for outage in kill["outages"]} == {
        "audit": ([0], "rejecting", away_ms),
        "logs": ([1], "offline", away_ms),
        "payments": ([0, 1, 2], "offline", session_ms),
    }
    assert kill["back_ms"] == away_ms
    (standing_out,) = drill_report.outage_lines([report])
    assert standing_out.startswith("outage at the kill of broker 2: ")
    assert "payments offline for" in standing_out
    assert (restart["broker"], restart["action"], restart["outages"]) == (3, "restart", [])
    assert 500 <= restart["down_ms"] < restart["back_ms"] <= restart["in_sync_ms"]
    assert drill_report.final_lines(report["after"])[1:] == [
        "  3 of 3 brokers serving",
        "  3 of 3 controllers caught up",
        "  6 of 6 visible partitions in sync",
        "  the leaders are the same as before",
        "  deleted the topic mine",
    ]


async def test_a_broker_that_stays_down_has_no_time_of_return(drill, autojump_clock):
    drill.kafka.add_topic("logs", [2])
    await drill.begin(shared=False, restart="false {broker}")
    await drill("kill", 2)
    report = (await drill("down"))["drill"]
    (stop,) = report["stops"]
    assert (stop["back_ms"], stop["in_sync_ms"], stop["outages"][0]["is_ongoing"]) == (None, None, True)
    assert (report["after"]["down"], report["after"]["offline"][0]) == ([2], "logs/0")


async def test_a_denied_election_is_announced_and_reported_at_once(drill, autojump_clock):
    drill.kafka.denied.add("elect")
    await drill.begin()
    assert "lacks Alter on the cluster" in (await drill.warnings())[0]
    await drill("restart", 2)
    reply = await drill("down")
    assert "other leaders: The client may not do this" in reply["problems"][0]
    assert reply["drill"]["after"]["other_leaders"] == ["payments/1"]


async def test_a_dry_run_names_what_is_hidden_and_what_each_stop_would_block(drill, autojump_clock):
    kafka = drill.kafka
    kafka.add_topic("audit", [2, 3], min_insync_replicas="2")
    kafka.add_topic("logs", [2])
    kafka.add_topic("secret", [2, 3])
    kafka.hidden_topics, kafka.denied = {"secret"}, {"quorum", "topics", "settings"}
    result = await dry_run.inspect(ExternalOptions(bootstrap=kafka.bootstrap), Needs(away=2))
    assert [sentence.rpartition("lacks ")[2] for sentence in result["unseen"]] == [
        "Describe on all topics)",
        "Describe on the cluster)",
        "DescribeConfigs on them)",
        "DescribeConfigs on the cluster)",
    ]
    assert [(row["offline"], row["rejecting"], row["unknown"], bool(row["refused"])) for row in result["stops"]] == [
        ([], [], [], True),
        (["logs"], ["audit"], ["secret"], True),
        ([], ["audit"], ["secret"], True),
    ]
    assert "may block topics that ACLs hide" in result["stops"][0]["refused"]
    assert "with 2 of 3 brokers down" in result["refused"]


async def test_a_dry_run_names_a_broker_that_is_down_and_a_quorum_without_a_leader(drill, autojump_clock):
    options = ExternalOptions(bootstrap=drill.kafka.bootstrap)
    drill.kafka.voters, drill.kafka.dead_voters = (101,), {101: 0}
    assert "quorum cannot be read" in (await dry_run.inspect(options, Needs()))["refused"]
    await drill.kafka.stop(1)
    result = await dry_run.inspect(options, Needs(brokers=3))
    assert result["health"]["down"] == [1]
    assert result["refused"].endswith("broker 1 is down")


@pytest.mark.processes
async def test_a_command_gets_its_secret_and_its_error_does_not():
    options = ExternalOptions(bootstrap="a:1", kill="TOKEN='a hunter'; echo bad $TOKEN ${#TOKEN} >&2; exit {broker}")
    with pytest.raises(ClusterError) as caught:
        await options.run("kill", 2)
    assert caught.value.why == "bad [hidden] 8"
    assert "hunter" not in str(caught.value) + repr(options)


@pytest.mark.processes
async def test_the_end_of_a_commands_background_processes_is_seen(tmp_path):
    await trio.run_process(["mkfifo", tmp_path / "2"])
    options = ExternalOptions(bootstrap="a:1", stop=f"cat {tmp_path}/{{broker}} &", kill="true {broker}")
    assert await options.run("kill", 2) is None
    async with await options.run("stop", 2) as background:
        await trio.Path(tmp_path / "2").write_text("")
        assert await background.receive_some() == b""
