"""A user's project, for tests of the pytest plugin."""

from pathlib import Path

import pytest


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A user's project, and a home for its clusters."""
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    (tmp_path / "pyproject.toml").write_text(
        '[tool.pytest.ini_options]\ntrio_mode = true\nfilterwarnings = ["error"]\n'
    )
    return tmp_path
