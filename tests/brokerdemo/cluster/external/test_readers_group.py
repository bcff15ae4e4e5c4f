"""The consumer group of a drill's readers: its guard, its entry in the journal, and its deletion."""

from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from tests.brokerdemo.cluster.external.fake_kafka import Group

CREATE = {"action": "create", "arguments": {"protocol": "classic", "has_stock_timings": True}}


async def test_readers_do_not_create_the_offsets_topic_of_a_shared_cluster(drill, autojump_clock):
    await drill.begin()
    assert f"would create {OFFSETS_TOPIC}" in (await drill.fails("readers", **CREATE)).what


async def test_the_group_is_in_the_journal_until_it_is_deleted(drill, autojump_clock, tmp_path):
    drill.kafka.add_topic(OFFSETS_TOPIC, [1, 2, 3])
    await drill.begin(machine=tmp_path)
    await drill("readers", **CREATE)
    (group,) = drill.owner.journal.read()["groups"]
    drill.kafka.groups |= {group: Group(), "billing": Group()}
    record = await drill("down")
    assert (record["groups"], record["problems"], list(drill.kafka.groups)) == ([], [], ["billing"])


async def test_the_next_run_names_the_group_of_a_killed_run(drill, autojump_clock, tmp_path):
    drill.kafka.add_topic(OFFSETS_TOPIC, [1, 2, 3])
    await drill.begin(machine=tmp_path)
    await drill("readers", **CREATE)
    (group,) = drill.owner.journal.read()["groups"]
    drill.kafka.groups[group] = Group()
    drill.kill_process()
    await (run := drill.another()).begin(machine=tmp_path)
    (warning,) = await run.warnings()
    assert warning.endswith(f"--delete --group {group}")
