"""A temporary user project for the tests of the pytest plugin."""

from pathlib import Path

import pytest


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A temporary project directory with a pytest configuration and its own BROKERDEMO_HOME."""
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    (tmp_path / "pyproject.toml").write_text(
        '[tool.pytest.ini_options]\ntrio_mode = true\nfilterwarnings = ["error"]\n'
    )
    return tmp_path
