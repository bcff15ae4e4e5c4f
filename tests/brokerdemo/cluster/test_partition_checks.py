"""When the supervisor reads the znodes after a fault. The clock is a mock."""

import trio

from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.partition_checks import DELAY_S, PartitionChecks
from tests.brokerdemo.observe.recorded import Log
from tests.tables import case, cases


class Reader:
    def __init__(self, reread_pause_s):
        self.reread_pause_s, self.reads_s = reread_pause_s, []

    async def read_or_last_known(self):
        self.reads_s.append(trio.current_time())
        return None, True


@cases(
    case("small cluster", pause_s=0, changes_for_s=5, earliest_s=DELAY_S, latest_s=DELAY_S),
    case("large cluster", pause_s=2, changes_for_s=5, earliest_s=5, latest_s=5.5),
    case("large cluster that keeps changing", pause_s=2, changes_for_s=60, earliest_s=8, latest_s=8.1),
)
async def test_only_a_large_cluster_is_left_alone_while_it_changes(
    autojump_clock, nursery, pause_s, changes_for_s, earliest_s, latest_s
):
    recorded, log, reader = Log(), EventLog(), Reader(pause_s)
    recorded.inject(0, "kill", 1)
    checks = PartitionChecks(log, reader, prober=None)
    log.listeners.append(checks.listen)
    for event in recorded.events:
        log.append(event)
    nursery.start_soon(checks.run)
    while trio.current_time() < changes_for_s:
        log.emit({"event": "isr_changed", "topic": "t", "partition": log.last_seq, "isr": [2, 3], "leader_epoch": 0})
        await trio.sleep(0.1)  # the pace of the changes, on the mock clock
    await trio.sleep(10)  # on the mock clock, beyond the latest time at which the first read is due
    assert earliest_s <= reader.reads_s[0] <= latest_s
