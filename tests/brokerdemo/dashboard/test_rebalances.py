"""What the page draws of a consumer that falls silent, and of the partitions that change hands."""

import pytest

from tests.brokerdemo.dashboard.conftest import cut_texts
from tests.brokerdemo.dashboard.inputs import sample
from tests.brokerdemo.dashboard.pages import LivePage, texts
from tests.brokerdemo.observe.recorded import START_MS

OVERDUE = {"session": (START_MS + 9_800, 10_000)}
LIVE, DEAD = ({"state": state, "acks": None, "positions": {"t/0": 23}} for state in ("live", "dead"))


def poll(live, ms, members, demo_clients=None, offset=20, coordinator=4):
    """Show a sample in which the group has these members, by client id. The first owns t/0."""
    listed = [
        {"member_id": name, "client_id": name, "partitions": [] if place else ["t/0"], **fields}
        for place, (name, fields) in enumerate(members.items())
    ]
    group = {"coordinator": coordinator, "protocol": "classic", "state": "Stable", "topics": ["t"], "members": listed}
    groups = {"g": group | {"offsets": {"t/0": offset}}}
    live.show(ms, sample(ms, (90, 90, 90), 90) | {"groups": groups, "demo_clients": demo_clients or {}})
    return " ".join(" ".join(texts(live.page, ".absent:visible")).split())


def consumer_cell(page):
    return [text for text in texts(page, "td.consumer > :visible:not(.lag)") if text]


@pytest.mark.long
def test_a_dead_consumer_has_a_countdown_and_its_successor_reads_records_again(page):
    live, both = LivePage(page), {"x": {}, "y": {}}
    assert poll(live, -50, both, {"x": LIVE, "y": LIVE}) == ""
    assert poll(live, 0, both, {"x": DEAD, "y": LIVE}) == "A consumer dead session ends in ≤ 10.0 s"
    # The supervisor has added a consumer, and has forgotten the dead one.
    assert poll(live, 2_000, both, {"y": LIVE, "z": LIVE}) == "A consumer dead session ends in ≤ 8.0 s"
    assert poll(live, 5_000, both | {"x": OVERDUE}, {"y": LIVE}).endswith("≤ 4.8 s")
    assert cut_texts(page) == live.violations() == []
    assert poll(live, 10_000, {"y": {}}, {"y": LIVE}, offset=90) == "A consumer dead session expired"
    assert consumer_cell(page) == ["A", "B", "reads 3 again"]
    assert page.locator("[data-role=leader] .reread").is_visible()
    assert cut_texts(page) == live.violations() == []
    assert poll(live, 30_000, {"y": {}}, {"y": LIVE}) == ""
    assert consumer_cell(page) == ["B"]


@pytest.mark.long
@pytest.mark.parametrize(("old_owner", "cell"), [(OVERDUE, ["A", "B", "starts at 20"]), ({}, ["A", "B"])])
def test_no_records_are_said_to_be_read_again_unless_the_old_owner_has_reported_them(old_owner, cell, page):
    live = LivePage(page)
    assert poll(live, 5_000, {"x": old_owner, "y": {}}).startswith("A consumer silent") == bool(old_owner)
    poll(live, 10_000, {"y": {}}, offset=90)
    assert consumer_cell(page) == cell
    assert page.locator(".reread:visible").count() == 0


@pytest.mark.long
def test_the_countdown_begins_again_with_a_new_coordinator_and_ends_when_the_consumer_resumes(page):
    live, paused = LivePage(page), {"x": LIVE | {"state": "paused"}}
    poll(live, 0, {"x": {}}, paused)
    assert poll(live, 3_000, {"x": {}}, paused, coordinator=3) == "A consumer hangs session ends in ≤ 10.0 s"
    assert poll(live, 4_000, {"x": {}}, {"x": LIVE}, coordinator=3) == ""
