"""The selection of the steps that the sequence diagram of a failed check shows."""

from brokerdemo.testing.harness.zookeeper.history import SERVER, History


def test_the_excerpt_shows_the_victims_last_step_and_no_earlier_fault() -> None:
    history = History()
    history.add("victim", SERVER, "create /lock -> NodeExists")
    history.note("other", "is paused")
    history.note("other", "resumes")
    history.add("victim", "shop", "read stock")
    history.begin_excerpt("victim")
    history.note("victim", "is paused")
    assert [message.text for message in history.excerpt(17)] == ["read stock", "is paused"]
