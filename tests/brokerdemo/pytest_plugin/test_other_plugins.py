"""Tests our fixtures beside those of another plugin."""

import pytest

from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run

pytestmark = pytest.mark.processes


@pytest.mark.long
def test_an_earlier_plugin_keeps_its_own_certify_fixture(project):
    (project / "pyproject.toml").write_text("")
    (project / "mine.py").write_text("import pytest\n@pytest.fixture\ndef certify():\n    return 'mine'\n")
    (project / "test_mine.py").write_text("def test_it(certify):\n    assert certify == 'mine'\n")
    code, out = run(project, *PLAIN, "-p", "mine")
    assert code == 0, out
