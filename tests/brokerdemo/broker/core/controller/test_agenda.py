"""The agenda is empty exactly when the real controller will do nothing more."""

from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.broker.core.controller.agenda import agenda
from brokerdemo.broker.znodes import Topic, TopicRequest

from .model_tree import ModelTree, run_until_idle


@given(st.lists(st.tuples(st.integers(2, 6), st.integers(0, 2)), max_size=6))
def test_the_agenda_agrees_with_a_running_controller(changes):
    tree, live, now_ms = ModelTree(), {1, 2, 3, 4}, 0
    for broker in live:
        tree.start(broker)
    controller, version = tree.elect(1)
    tree.create_topic("t", Topic("id", {}, TopicRequest(8, 2)))
    run_until_idle(tree, controller, version)
    for broker, delays in [*changes, (1, 10)]:
        if broker != 1:
            (tree.stop if broker in live else tree.start)(broker)
            live ^= {broker}
        for _ in range(1 + delays):
            expected = agenda(tree.view(version))
            has_written = any(plan.multis for plan in run_until_idle(tree, controller, version, now_ms))
            deadline_ms = controller.next_deadline()
            assert expected or not (has_written or deadline_ms), "the controller had more to do"
            is_stuck = any(each.moving for each in tree.topic("t").partitions.values())
            assert bool(agenda(tree.view(version))) == (deadline_ms is not None or is_stuck)
            now_ms = deadline_ms or now_ms
