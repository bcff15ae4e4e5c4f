"""Fails a test if a service that it has started with `brokers.service` has crashed, or the brokers have rejected it."""

from collections.abc import Generator

import pytest

from brokerdemo.common.visible_text import visible_lines
from brokerdemo.pytest_plugin.requested_by_name import has_cluster
from brokerdemo.pytest_plugin.session import IN_USE, RUN


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    try:
        result = yield
    except BaseException as error:
        for text in _failures(item).values():  # this may be the cause of the test's own failure
            if text not in str(error):
                error.add_note(visible_lines(text))
        raise
    if failures := _failures(item):
        advice = f'if that is intended, pass accept="{",".join(failures)}" to brokers.service'
        pytest.fail(visible_lines("\n".join([*failures.values(), advice])), pytrace=False)
    return result


def _failures(item: pytest.Item) -> dict[str, str]:
    """Return what has happened to the services and fails the test, by the name that would accept it."""
    cluster = item.stash.get(IN_USE, None)
    if cluster is None and has_cluster(item, "session_brokers"):
        cluster = item.session.stash.get(IN_USE, None)
    if cluster is None:
        return {}
    failures = [failure for service in cluster.brokers.services for failure in service._take_failures()]
    accepted = {name for watch in cluster.brokers.aio.watches for name in watch.seen._options.service.accepted}
    if run := item.stash.get(RUN, None):
        run.crashes = [failure.text for failure in failures if failure.name == "crashed"]
        # The marker `explore` judges a crash at a fault, where some exits are correct.
        accepted |= {"crashed"} if run.point else run.options.accepted
    # The first failure of each kind explains the later ones.
    counted = [failure for failure in failures if not failure.is_expected and failure.name not in accepted]
    return {failure.name: failure.text for failure in reversed(counted)}
