"""The services of `bench.like_kafka`. Each copies orders to its own output topic.

    PROGRAM NAME BOOTSTRAP GROUP_OR_TRANSACTIONAL_ID

A service reads its orders from the topic NAME-in or, like an HTTP handler, from its standard input. It writes them to
NAME-out. Settings that a service does not mention have the client's defaults.

Most services exit when their client gives up. The relays in Go and Node log the error and continue, unless they are
"careful": those write with acks=all, retry until the write succeeds, and commit afterwards.
"""

import hashlib
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Sequence
from pathlib import Path

from bench import kafka_peer
from coordination.testing import apache

SOURCES = Path(__file__).parent


def command_of(name: str) -> list[str]:
    """Build a service if necessary, and return `PROGRAM NAME`. The caller appends the two other arguments."""
    if name.startswith(("sarama", "franz", "kafka_go")):
        build = _build((SOURCES / "go").iterdir(), ["go", "build", "-mod=mod", "-buildvcs=false"])
        return [str(build / "services"), name]
    if name.startswith("kafkajs"):
        build = _build((SOURCES / "node").iterdir(), ["npm", "install", "--no-audit", "--no-fund"])
        return ["node", str(build / "services.js"), name]
    if name.startswith("java"):
        libraries = kafka_peer.class_path(kafka_peer.KRAFT_VERSION)
        build = _build([SOURCES / "Services.java"], ["javac", "-cp", libraries, "Services.java"])
        return ["java", *apache.QUICK_JVM, "-cp", f"{libraries}:{build}", "Services", name]
    return [sys.executable, str(SOURCES / "services.py"), name]


def _build(sources: Iterable[Path], command: Sequence[str]) -> Path:
    """Run a build command on a copy of the sources, and return its directory, which is cached by their content."""
    files = sorted(source for source in sources if source.is_file())
    digest = hashlib.sha256(b"".join(file.read_bytes() for file in files)).hexdigest()
    build = apache.cache_dir().with_name("relays") / digest[:16]
    if not build.exists():
        build.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=build.parent) as scratch:
            for file in files:
                shutil.copy(file, scratch)
            subprocess.run(command, cwd=scratch, check=True, stdout=subprocess.DEVNULL)
            if not build.exists():  # another process may have finished first
                Path(scratch).rename(build)
    return build
