"""The wheel, built from exactly the files that the Docker image gets, installs and works away from the checkout."""

import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
from fnmatch import fnmatch
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ("brokerdemo", "coordination")
IMPORT = re.compile(
    r"^ *(?:lazy )?(?:from (\w+)[\w.]* import |import (\w+)[\w.]*(?: as \w+)?(?:  #.*)?$)", re.MULTILINE
)


def in_build_context(path: Path) -> bool:
    """Return whether Docker includes the path: the last pattern in .dockerignore for it or a parent decides."""
    included = True
    for line in (ROOT / ".dockerignore").read_text().splitlines():
        if (
            line
            and not line.startswith("#")
            and any(fnmatch(candidate, line.lstrip("!")) for candidate in (path, *path.parents))
        ):
            included = line.startswith("!")
    return included


def files_in(source: str) -> list[Path]:
    return [path.relative_to(ROOT) for path in (ROOT / source, *(ROOT / source).rglob("*")) if path.is_file()]


def copy_as_the_dockerfile_does(directory: Path) -> None:
    for line in re.findall(r"^COPY (?!--from)(.*)", (ROOT / "Dockerfile").read_text(), re.MULTILINE):
        *sources, destination = line.split()
        for source in sources:
            files = [path for path in files_in(source) if in_build_context(path)]
            assert files, f"COPY {source} finds nothing"
            for path in files:
                target = directory / destination / (path.name if path == Path(source) else path.relative_to(source))
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(ROOT / path, target)


def run(*command: str | Path, cwd: Path, **environment: str) -> str:
    done = subprocess.run(command, cwd=cwd, env=os.environ | environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    source, site = tmp_path_factory.mktemp("source"), tmp_path_factory.mktemp("site")
    copy_as_the_dockerfile_does(source)
    offline = ("--no-build-isolation", "--no-deps", "--no-index", "--no-compile")
    run(sys.executable, "-m", "pip", "install", *offline, "--target", site, ".", cwd=source)
    return site


@pytest.mark.processes
def test_the_installed_wheel_is_complete_and_survives_a_kill(installed: Path, tmp_path: Path) -> None:
    needed = [path for package in PACKAGES for path in files_in(package) if "__pycache__" not in path.parts]
    assert [path for path in needed if not (installed / path).exists()] == []

    def script(name: str, *words: str) -> str:
        environment = {"PYTHONPATH": str(installed), "BROKERDEMO_HOME": str(tmp_path), "PYTHONDONTWRITEBYTECODE": ""}
        return run(sys.executable, installed / "bin" / name, *words, cwd=tmp_path, **environment)

    (tmp_path / "one_kill.py").write_text(
        "import brokerdemo.scenario\n"
        "@brokerdemo.scenario.scenario(brokers=3, session_timeout='8s')\n"
        "async def one_kill(cluster):\n"
        f"    assert brokerdemo.__file__.startswith({str(installed)!r})\n"
        "    await cluster.recovered(await cluster.kill('controller'), within='60s')\n"
    )
    assert json.loads(script("brokerdemo", "scenario", "run", "./one_kill.py", "--json"))["status"] == "passed"
    assert "kill_master" in script("brokerdemo", "scenario", "list")
    assert "hang" in script("brokerdemo", "exercise")
    assert "--config" in script("coordination", "serve", "--help")


def test_every_library_that_the_product_imports_is_declared() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [
        requirement
        for name, extra in project["optional-dependencies"].items()
        if name != "dev"
        for requirement in extra
    ]
    declared = {canonicalize_name(Requirement(requirement).name) for requirement in (*project["dependencies"], *extras)}
    imported = set()
    for path in (path for package in PACKAGES for path in (ROOT / package).rglob("*.py")):
        imported |= {"".join(names) for names in IMPORT.findall(path.read_text())}
    distributions = packages_distributions()
    libraries = imported - sys.stdlib_module_names - set(PACKAGES)
    assert {"trio", "kazoo", "confluent_kafka"} <= libraries
    assert {canonicalize_name(distributions[name][0]) for name in libraries} - declared == set()
