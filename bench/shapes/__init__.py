"""Services of the shapes that `bench.one_line` certifies, written as their frameworks' guides would write them.

A service NAME reads orders from the topic NAME-in, and writes to NAME-out. The join also reads NAME-payments. Each has
a healthy variant, and a lossy one with a common mistake. All state is kept in the working directory.
"""

import shlex
import shutil
import sys
from pathlib import Path

from bench.relays import _build
from coordination.testing import apache

SOURCES = Path(__file__).parent
_MAVEN = f"mvn -q -B {apache.COPY_GOAL} -DoutputDirectory=lib && javac -parameters -cp 'lib/*' -d . *.java"
_PIP = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--target=."]


def install(shape: str, name: str, variant: str, directory: Path) -> str:
    """Build a service if necessary, copy the sample inputs to `directory`, and return the command that runs it there.

    The Python programs are linked into `directory` as `python/`. The JVM services need Maven and Java 25.
    """
    shutil.copytree(SOURCES / "samples", directory, dirs_exist_ok=True)
    if shape == "spring" or shape.startswith("streams_"):
        build = _build((SOURCES / "jvm").iterdir(), ["sh", "-c", _MAVEN])
        java = ["java", *apache.QUICK_JVM, f"-Djava.io.tmpdir={directory}", "-cp", f"{build}:{build}/lib/*"]
        if shape == "spring":
            arguments = ["billing.Billing", f"--spring.application.name={name}", f"--spring.profiles.active={variant}"]
        else:
            arguments = ["streams.Topologies", shape.removeprefix("streams_"), name, variant]
        return shlex.join([*java, *arguments])
    (directory / "python").symlink_to(_build((SOURCES / "python").iterdir(), [*_PIP, "-r", "requirements.txt"]))
    return shlex.join([sys.executable, "python/services.py", shape, name, variant])
