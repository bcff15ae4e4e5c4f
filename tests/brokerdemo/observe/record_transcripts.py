"""Records the sequences of `test_transcripts.py` on clusters with default settings, a producer and a group.

    pytest tests/brokerdemo/observe/record_transcripts.py -k tutorial
    TRANSCRIPTS=write pytest tests/brokerdemo/observe/test_transcripts.py

A recording is kept only if the witness has found no false statement. A number in a sequence is a pause in seconds.
"""

import json
import lzma
import re

import pytest

from tests.brokerdemo.cli.conftest import cli, home  # noqa: F401 (fixtures)
from tests.brokerdemo.cli.lecture import Lecture, no_cluster_is_left  # noqa: F401 (fixture)
from tests.brokerdemo.observe.example_events import TRANSCRIPTS

FIVE, THREE = "-n 5", "-n 3"
SEQUENCES = {
    "tutorial": (
        FIVE,
        """config set cluster reassign.delay.ms=600000; kill leader:demo/0; restart dead;
        pause controller --for 3s; 3; config set cluster reassign.delay.ms=5000; kill 3; 7""",
    ),
    # The examples of docs/faults.md
    "shutdown": (FIVE, "kill controller -s TERM; 12"),
    "znodes": (FIVE, "zk delete /master; 2; zk delete /workers/2; 2"),
    "cut_coordination": (FIVE, "cut leader:demo/0 coordination; 3; heal; 2; cut 2 coordination --one-way; 3; heal"),
    "cut_follower": (FIVE, "cut 1 2 --for 3s; 5; cut leader:demo/0 follower:demo/0; 14; heal"),
    "cut_clients": (FIVE, "cut 2 clients; 2; heal; 2; cut 1 clients; 2; kill 4; 4; heal"),
    "slow_link": (FIVE, "slow follower:demo/0 50ms --jitter 20ms; 3; heal; 2; slow 4 leader:demo/0 200ms --for 5s; 6"),
    "full_disk": (FIVE, "disk leader:demo/0 full; 2; heal; restart dead; kill 2 --lose-disk; restart 2"),
    "slow_disk": (FIVE, "disk 2 slow 200ms; 6; heal; 3; disk controller slow 2s; 12; heal; 4"),
    "power_cut": (FIVE, "kill all --power-cut; restart dead"),
    "unclean_election": (THREE, "kill 1; 2; kill 2,3; restart 1; elect --unclean demo; restart dead"),
    "request": (FIVE, "config set cluster transactional.id.expiration.ms=2000; on Produce#3:after:drop --topic demo"),
    "kill_and_restart": (FIVE, "kill coordinator:witness; 13; restart dead; 4"),
    "pause_coordination": (THREE, "pause coordination; 3; kill 1 --no-wait; 2; resume coordination; 3"),
    # Faults that follow each other or overlap
    "five_controllers": (FIVE, "kill master; kill master; kill master; kill master; kill master; 2; restart dead"),
    "two_reassignments": (FIVE, "kill 2; 13; kill 4; 13; restart dead; 3"),
    "no_spare_broker": (FIVE, "kill 1; kill 2; kill 3; 14; restart 3; 3"),
    "rolling_restart": (THREE, "kill -s TERM master; restart dead; restart all --rolling; restart all"),
    "upgrade": (FIVE, "restart all --rolling; kill 5; restart 1,2 --rolling --down-for 2s --new-port; restart dead"),
    "paused_from_outside": (FIVE, "!signal 1 STOP; 4; !signal 1 CONT; 3; cut all clients; 4"),
    "deleted_topic": (THREE, "topics create solo -p 3 -r 1; kill leader:solo/0; 3; topics delete solo -y; 2"),
    "two_power_cuts": (THREE, "kill 1 --power-cut; 2; kill 2,3 --power-cut; restart 1; 3; restart dead"),
    "slow_and_kill": (FIVE, "slow 2 300ms; 2; kill 1; 3; heal; restart 1"),
    "partition_and_kill": (FIVE, "cut 1,2 3,4,5,coordination; 6; kill 3; 3; heal; 4"),
    "kill_without_coordination": (THREE, "pause coordination --for 7s --no-wait; !signal 2 KILL; 8; restart 2"),
    "stopped_from_outside": (FIVE, "!signal 1 STOP; 4; kill 4; 2; !signal 1 CONT; 2"),
    "cut_and_deletion": (FIVE, "cut master coordination --one-way --for 8s; 0; zk delete /master; 5; kill leader; 4"),
    "full_coordination_disk": (THREE, "disk coordination full --for 3s; kill 1; 5; restart dead"),
    "without_load": ("-n 5 --load 0", "cut 1 clients --for 8s; pause 2 --for 5s; 8; slow 3 50ms --for 2s; 3"),
    "group_coordinator": (FIVE, "kill 5; restart 1-4 --rolling; pause coordinator:witness --for 5s; 8"),
    "ensemble": ("-n 3 --coordination 3", "kill coordination-leader; 3; pause coordination-leader --for 4s; 5"),
}
UNUSED_FIELDS = {"acks", "end_offsets", "incarnation", "log_end_offset", "version", "wall_time"}


def without_offsets(event):
    """Keep only the producers and the names of the groups in a sample, which is most of a recording otherwise."""
    if event["event"] != "brokers_sampled":
        return event
    return event | {"logs": [], "groups": {name: group | {"offsets": {}} for name, group in event["groups"].items()}}


@pytest.mark.timeout(400, method="signal")
@pytest.mark.parametrize("name", SEQUENCES)
def test_record(name, cli):  # noqa: F811
    options, commands = SEQUENCES[name]
    steps = re.findall(r"\s*([^;]+)(?:; (\d+))?(?:;|$)", commands)
    with Lecture(cli, options) as lecture:
        for command, pause_s in steps:
            lecture.step(command, float(pause_s or 1))
        ended = lecture.snapshots[-1].ended
        lecture.repair()
        events = [without_offsets(recorded) for recorded in lecture.check() if recorded["t_ns"] / 1e9 < ended]
    witness = lecture.witness
    gaps = {name: [gap for gap in witness.gaps(name, 0.6) if gap[0] < ended] for name in witness.partitions}
    typed = [
        (step.command, step.began, shot.began) for step, shot in zip(lecture.steps, lecture.snapshots, strict=True)
    ]
    recording = {
        "options": options,
        "steps": typed[: len(steps)],
        "gaps": gaps,
        "events": [{key: value for key, value in recorded.items() if key not in UNUSED_FIELDS} for recorded in events],
    }
    text = re.sub(r"/tmp/[^\s\"']*", "DATA", json.dumps(recording))
    (TRANSCRIPTS / f"{name}.json.xz").write_bytes(lzma.compress(text.encode()))
