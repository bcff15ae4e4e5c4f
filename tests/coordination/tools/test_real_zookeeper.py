"""Compares the shell with zkCli.sh, and runs the tools on ZooKeeper's files. Needs Java and Maven (`make peers`)."""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from coordination.testing import apache
from coordination.tools import log_scan

from .conftest import LINES, Run
from .masking import masked

pytestmark = [pytest.mark.peers, pytest.mark.timeout(300)]
EXTENDED = (*apache.QUICK_JVM, "-Dzookeeper.extendedTypesEnabled=true")


@pytest.fixture
def zoo() -> Iterator[apache.Ensemble]:
    reason = apache.why_unavailable()
    if reason is not None:
        pytest.skip(reason)
    with apache.standalone(jvm=EXTENDED, settings={"4lw.commands.whitelist": "*"}) as zoo:
        yield zoo


def java(main: str, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    """Run one of ZooKeeper's own tools."""
    jars = apache.cache_dir() / "lib"
    quiet = "-Dorg.slf4j.simpleLogger.defaultLogLevel=off", "--sun-misc-unsafe-memory-access=allow"  # Netty's warning
    command = ["java", *apache.QUICK_JVM, f"-Dlogback.configurationFile={jars / 'logback.xml'}", *quiet]
    return subprocess.run(
        [*command, "-cp", f"{jars}/*", main, *arguments], input=stdin, capture_output=True, text=True, timeout=120
    )


def zookeepers(text: str) -> str:
    """Return the output of zkCli.sh without its banner, log lines and Java exception class names."""
    text = re.sub(r"(?m)^(Connecting to .*|Welcome to ZooKeeper!|JLine support is disabled)\n", "", text)
    text = re.sub(r"(?m)^\d\d:\d\d:\d\d\.\d+ .*\n", "", text)
    return masked(re.sub(r"org\.apache\.commons\.cli\.\w+: ", "", text))


def parted(text: str) -> tuple[list[str], str]:
    """Split shell output into the watch events and the remaining lines."""
    event = r"(?m)^\nWATCHER::\n\n(.*)\n"
    return re.findall(event, text), re.sub(event, "", text)


def test_both_shells_give_the_same_output(zoo: apache.Ensemble, run: Run) -> None:
    theirs = java(
        "org.apache.zookeeper.ZooKeeperMain", "-server", zoo.connect, "-waitforconnection", stdin=LINES.read_text()
    )
    # zkCli prints events from a separate thread, so their position among the other lines varies.
    assert parted(zookeepers(theirs.stdout)) == parted(LINES.with_name("zkcli_stdout.txt").read_text())
    assert zookeepers(theirs.stderr) == LINES.with_name("zkcli_stderr.txt").read_text()


def test_our_shell_against_apache_zookeeper(zoo: apache.Ensemble, run: Run) -> None:
    ran = run("cli", "-c", zoo.connect, stdin=LINES.read_text())
    assert masked(ran.out) == LINES.with_name("zkcli_stdout.txt").read_text()
    assert masked(ran.words) == LINES.with_name("zkcli_stderr.txt").read_text()


def data_of(zoo: apache.Ensemble) -> Path:
    """Return the data directory of the single member."""
    (member,) = zoo.members
    return member.data_dir


def test_our_tools_on_apache_data_files(zoo: apache.Ensemble, run: Run, tmp_path: Path) -> None:
    run("cli", "-c", zoo.connect, stdin=LINES.read_text())
    zoo.kill()
    data = tmp_path / "data"
    shutil.copytree(data_of(zoo), data)
    (log,) = log_scan.log_files(data)
    assert run("log", "verify", data).code == 0
    ours = [json.loads(line) for line in run("log", "dump", "--json", data).out.splitlines()]
    theirs = java("org.apache.zookeeper.server.persistence.TxnLogToolkit", str(log)).stdout
    listed = re.findall(r"(?m) session (0x[0-9a-f]+) cxid (0x[0-9a-f]+) zxid (0x[0-9a-f]+) (\w+)", theirs)
    assert [(each["session"], f"0x{each['cxid']:x}", each["zxid"], each["type"]) for each in ours] == listed
    # Apache ZooKeeper must start from the truncated files, with the tree as of the truncation point.
    after = int(ours[9]["zxid"], 16)
    assert run("log", "truncate", "--after", after, "-y", data).code == 0
    done = java("org.apache.zookeeper.server.persistence.TxnLogToolkit", str(log_scan.log_files(data)[0]))
    assert "EOF reached after 10 txns." in done.stdout


def test_snapshot_dump_matches_snapshot_formatter(zoo: apache.Ensemble, run: Run, tmp_path: Path) -> None:
    run("cli", "-c", zoo.connect, stdin=LINES.read_text())
    zoo.restart()  # ZooKeeper writes a snapshot at startup
    zoo.kill()
    snapshots = log_scan.snapshots_in(data_of(zoo))
    assert run("snapshot", "verify", data_of(zoo)).code == 0
    newest = snapshots[0]
    theirs = java("org.apache.zookeeper.server.SnapshotFormatter", "-d", str(newest)).stdout
    ours = run("snapshot", "dump", "-d", newest).out
    assert nodes_in(ours) == nodes_in(theirs)
    assert nodes_in(theirs).keys() >= {"/", "/zookeeper", "/t"}
    packed = tmp_path / f"{newest.name}.gz"
    assert run("snapshot", "convert", newest, packed).code == 0
    again = java("org.apache.zookeeper.server.SnapshotFormatter", "-d", str(packed)).stdout
    assert nodes_in(again) == nodes_in(theirs)


def nodes_in(text: str) -> dict[str, dict[str, str]]:
    """Parse a dump into path -> name -> value, without leading zeros and without fields that only our tool has."""
    found = {}
    for block in text.split("----\n")[1:]:
        lines = block.splitlines()
        if lines and lines[0].startswith("/"):
            pairs = (line.strip().partition(" = ")[::2] for line in lines[1:])
            found[lines[0]] = {
                key: re.sub(r"^0x0*(?=.)", "0x", value.partition(" (")[0]) for key, value in pairs if key != "acl"
            }
    return found
