"""The dashboard's work for an incident grows no faster than the number of its members."""

from contextlib import nullcontext
from unittest import mock

from brokerdemo.dashboard import live_view, recording
from brokerdemo.dashboard.feed import Feed
from brokerdemo.dashboard.live_view import LiveView
from brokerdemo.dashboard.recording import Recording
from tests.brokerdemo.observe.recorded import Log, t_ns
from tests.work import calls_in


def overlapping_kills(count):
    """Kill and restart broker 1 once a second, while a slow link keeps the incident from ending."""
    log = Log()
    log.inject(0, "slow", 4, peers=[3], delay_ms=1, jitter_ms=0)
    for ms in range(1_000, 1_000 * (count + 1), 1_000):
        log.fail_over(ms, 1, 2, [2, 3])
        log.check(ms + 100)
        log.start(ms + 200, 1)
        log.elect(ms + 300, 1, [1, 2, 3])
        log.check(ms + 400)
    assert len(log.model.incident) == count + 1
    return log


def test_the_summaries_of_ten_times_as_many_members_take_about_ten_times_the_work():
    small, large = (calls_in(Recording(overlapping_kills(count).events).summaries) for count in (10, 100))
    assert large < 11 * small


async def test_the_summaries_are_derived_once_for_a_burst_of_events(autojump_clock):
    events, feed = overlapping_kills(5).events, Feed("default")

    async def answers():
        for event in events:
            yield {"event": event}

    feed.client = mock.Mock(request=lambda _call: nullcontext(answers()))
    with feed.viewer() as viewer, mock.patch.object(recording, "row_of", wraps=recording.row_of) as row_of:
        await feed._follow()
        message = await viewer.next_message()
    assert row_of.call_count == 6
    assert Recording(events).summaries().items() <= message["changes"].items()


def test_the_recent_changes_are_derived_again_only_after_an_event_or_when_some_have_aged():
    log = overlapping_kills(1)
    view = LiveView(log.events)

    def recent(ms):
        return view.summary(t_ns(ms))["recent"]

    with mock.patch.object(live_view, "listed_changes", wraps=live_view.listed_changes) as listed_changes:
        before = recent(2_000)
        assert recent(2_500) == before
        assert listed_changes.call_count == 1
        log.heal(2_800, "f1")
        view.apply(log.events[-1])
        assert recent(3_000)[:-1] == before[1:]
        assert recent(60_000) == []
