"""Reproduces the findings of `explore` in third-party frameworks that docs/performance.md lists.

    python -m bench.frameworks [--only WORD] [--build DIRECTORY] [--kafka-version 4]

It builds the pipelines in `bench/pipelines`, which needs Maven 3.10, Java 25, Go 1.27, Node 26 and pip.
"""

import argparse
import json
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

PIPELINES = Path(__file__).parent / "pipelines"
PIP = f"{shlex.quote(sys.executable)} -m pip install --quiet"
BUILD = {
    "jvm": "mvn -q -B dependency:copy-dependencies -DoutputDirectory=lib && javac -cp 'lib/*' -d classes Pipeline.java",
    "go": "go mod tidy && go build",
    "node": "npm install --no-package-lock --no-audit --no-fund",
    "python": f"{PIP} --target 0.12 aiokafka==0.12.0 && {PIP} --target 0.14 aiokafka==0.14.0",
}
STREAMS = "java -cp classes:lib/* Pipeline {}"
AIOKAFKA = f"env PYTHONPATH=./{{}} {shlex.quote(sys.executable)} pipeline.py"


class Finding(NamedTuple):
    """A point and the field of its JSON result that must be set. If `symptom` is empty, the point must be survived."""

    name: str
    folder: str
    command: str
    point: str
    symptom: str


FINDINGS = (
    Finding("streams bill", "jvm", STREAMS.format("bill"), "Produce#1:before:TOPIC_AUTHORIZATION_FAILED", "lost"),
    Finding("streams count", "jvm", STREAMS.format("count"), "OffsetCommit#1:before:kill_client", "unexpected"),
    Finding("streams exactly once", "jvm", STREAMS.format("count exactly_once_v2"), "EndTxn#1:before:kill_client", ""),
    Finding("kafkajs", "node", "node pipeline.js", "Produce#2:after:drop", "lost"),
    Finding("sarama", "go", "./pipeline", "Produce#1:after:kill_leader_ahead", "lost"),
    Finding("aiokafka 0.12", "python", AIOKAFKA.format("0.12"), "EndTxn#1:after:kill_broker", "stuck"),
    Finding("aiokafka 0.14", "python", AIOKAFKA.format("0.14"), "EndTxn#1:after:kill_broker", ""),
)


def reproduces(finding: Finding, build: Path, kafka_version: str) -> bool:
    """Build a pipeline unless that has been done, and return whether its point has the expected result."""
    folder = build / finding.folder
    if not folder.exists():
        shutil.copytree(PIPELINES / finding.folder, folder)
        subprocess.run(BUILD[finding.folder], shell=True, cwd=folder, check=True)
    options = ["--topic", "orders:2", "--topic", "invoices:2", "--feed", "12", "--at", finding.point, "--json"]
    options += ["--kafka-version", kafka_version]
    command = [sys.executable, "-m", "brokerdemo", "explore", finding.command, *options]
    result = json.loads(subprocess.run(command, cwd=folder, stdout=subprocess.PIPE, check=False).stdout)
    if "points" not in result:
        return False
    return bool(result["points"][0][finding.symptom] if finding.symptom else result["survived"])


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", action="append", metavar="WORD", help="only findings with this in their name")
    parser.add_argument("--build", type=Path, metavar="DIRECTORY", help="keep the builds here for the next time")
    parser.add_argument("--kafka-version", choices=("3", "4"), default="3", help="as for explore")
    options = parser.parse_args(argv)
    chosen = [finding for finding in FINDINGS if any(word in finding.name for word in options.only or [""])]
    with tempfile.TemporaryDirectory() as temporary:
        build = options.build or Path(temporary)
        results = {finding.name: reproduces(finding, build, options.kafka_version) for finding in chosen}
    for name, is_reproduced in results.items():
        print(f"{name:<24}{'as documented' if is_reproduced else 'DIFFERENT'}")
    return 0 if all(results.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
