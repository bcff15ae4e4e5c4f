"""The package version rises with every commit, whether the package is built from a checkout or from an archive."""

import subprocess
import sys
from pathlib import Path

import pytest
from packaging.version import Version

from brokerdemo import version

pytestmark = pytest.mark.processes

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture
def copy(tmp_path: Path) -> Path:
    """Return a copy of the version module outside of any git repository."""
    (tmp_path / "brokerdemo").mkdir()
    return tmp_path / "brokerdemo" / "version.py"


def version_of(file: Path) -> str:
    program = f"import runpy; print(runpy.run_path({str(file)!r})['version']())"
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.strip()


def test_an_archive_gets_the_time_and_id_of_its_commit(copy: Path) -> None:
    source = Path(version.__file__).read_text()
    assert source.count("$Format:%ct %h$") == 1
    assert "brokerdemo/version.py export-subst" in (ROOT / ".gitattributes").read_text()
    copy.write_text(source.replace("$Format:%ct %h$", "1782160839 d5367be"))
    assert version_of(copy) == f"{version.SERIES}.20260622204039+d5367be"


def test_a_checkout_gets_the_time_and_id_of_its_latest_commit(copy: Path) -> None:
    copy.write_text(Path(version.__file__).read_text())
    git = ["git", "-C", str(copy.parent.parent), "-c", "user.name=t", "-c", "user.email=t@localhost"]
    subprocess.run([*git, "init", "-q"], check=True)
    found = []
    for second in (1, 2):
        when = {"GIT_COMMITTER_DATE": f"2026-12-31T23:59:5{second}+0000", "PATH": "/usr/bin:/bin:/usr/local/bin"}
        subprocess.run([*git, "commit", "-q", "--allow-empty", "-m", "one"], check=True, env=when)
        found.append(Version(version_of(copy)))
    assert Version("0.2.20261227095639+9cb20d55") < found[0] < found[1]
    assert str(found[1]).startswith(f"{version.SERIES}.20261231235952+")
