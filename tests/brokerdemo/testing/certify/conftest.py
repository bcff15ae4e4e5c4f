import pytest

from tests.brokerdemo.testing.certify.simulation import Simulation


@pytest.fixture
def cluster(monkeypatch, tmp_path):
    """A simulated cluster, for a command that runs in an empty project."""
    (project := tmp_path / "project").mkdir()
    monkeypatch.chdir(project)
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    return Simulation(monkeypatch)
