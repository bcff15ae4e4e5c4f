"""A kill in the browser."""

import pytest

from tests.brokerdemo.dashboard.conftest import Dashboard, browser, page  # noqa: F401 (fixtures)


@pytest.mark.tour
def test_kill_a_broker_in_the_dashboard(page, up, brokerdemo, request):  # noqa: F811
    up("-n 3 --load 0")
    dashboard = Dashboard()
    request.addfinalizer(dashboard.stop)
    page.emulate_media(reduced_motion="reduce")
    page.goto(dashboard.url)
    page.get_by_role("button", name="Kill broker 2").click()
    page.get_by_role("button", name="Restart broker 2").wait_for()
    assert brokerdemo("timeline --json").json["target"] == 2
