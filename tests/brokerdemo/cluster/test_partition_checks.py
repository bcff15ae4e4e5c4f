"""When the supervisor reads the znodes after a fault. The clock is a mock."""

from unittest import mock

import pytest
import trio

from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.partition_checks import DELAY_S, TAKE_OVER_WITHIN_S, PartitionChecks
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


@pytest.mark.parametrize("is_requested", [False, True], ids=["after a change", "for a report"])
@cases(
    case("ends", changes=10, ends_outage=True, read_s=0.2),
    case("gets stuck", changes=10, ends_outage=False, read_s=0.18 + DELAY_S),
    case("goes on", changes=100, ends_outage=False, read_s=TAKE_OVER_WITHIN_S),
)
async def test_no_read_slows_down_a_failover_that_advances(
    autojump_clock, nursery, is_requested, changes, ends_outage, read_s
):
    recorded, log, reader = Log(), EventLog(), Reader(0)
    recorded.inject(0, "kill", 1)
    checks = PartitionChecks(log, reader, prober=mock.AsyncMock())
    log.listeners.append(checks.listen)
    for event in recorded.events:
        log.append(event)
    nursery.start_soon(checks.check_now if is_requested else checks.run)
    for number in range(changes):
        log.emit({"event": "isr_changed", "topic": "other", "partition": number, "isr": [], "leader_epoch": 0})
        await trio.sleep(0.02)  # on the mock clock
    if ends_outage:
        recorded.elect(20, 2, [2, 3])
        for event in recorded.events[-4:]:
            log.append(event)
    await trio.sleep(10)
    assert reader.reads_s[0] == pytest.approx(read_s)
