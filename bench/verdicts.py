"""Measures how often `brokerdemo certify` is right about a corpus of services, and how long it takes.

    python -m bench.verdicts [--runs N] [--only WORD] [--json]

The verdict on a planted bug is right if the service fails and the result mentions that bug's symptom or cause. Advice
about lost records is wrong if it belongs to another bug. Advice about waits and duplicates is not scored.
"""

import argparse
import json
import shlex
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

ROOT = Path(__file__).resolve().parent.parent
VERDICTS = {0: "passed", 10: "failed"}
ABOUT_WAITS_AND_REPEATS = (
    "session.timeout.ms",
    "socket.timeout.ms",
    "request.timeout.ms",
    "transaction.timeout.ms",
    "reconnect.backoff.max.ms",
    "auto.commit.interval.ms",
    "enable.idempotence=true",
)
EARLY_COMMIT = "commit an offset only after"


class Service(NamedTuple):
    """A service of the corpus. `signs` are texts in a correct report of its bug; a healthy service has none.

    The first sign must appear in the report, and the others may.
    """

    client: str
    variant: str
    signs: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"{self.client}/{self.variant}"


CORPUS = (
    Service("confluent_kafka", "healthy"),
    Service("confluent_kafka", "busy"),
    Service("confluent_kafka", "audited"),
    Service("confluent_kafka", "cooperative"),
    Service("confluent_kafka", "consumer_protocol"),
    Service("confluent_kafka", "stored_offsets"),
    Service("confluent_kafka", "transactions"),
    Service("confluent_kafka", "transactions_per_instance"),
    Service("confluent_kafka", "acks_1", ("acks=all",)),
    Service("confluent_kafka", "commit_first", (EARLY_COMMIT,)),
    Service("confluent_kafka", "auto_commit", ("enable.auto.commit=false", EARLY_COMMIT)),
    Service("confluent_kafka", "ignores_errors", ("delivery.timeout.ms",)),
    Service("confluent_kafka", "drops_on_revoke", ("in a rebalance", "shut down")),
    Service("confluent_kafka", "commits_on_shutdown", ("shut down",)),
    Service("confluent_kafka", "seeks_to_end", ("do not seek to the end",)),
    Service("confluent_kafka", "quits", ("a service must keep running",)),
    Service("aiokafka", "healthy"),
    Service("aiokafka", "busy"),
    Service("aiokafka", "acks_1", ("acks=all",)),
    Service("aiokafka", "commit_first", (EARLY_COMMIT,)),
    Service("aiokafka", "fire_and_forget", (EARLY_COMMIT,)),
    Service("aiokafka", "task_dies", ("it did not go on",)),
    Service("kafka_python", "healthy"),
    Service("kafka_python", "busy"),
    Service("kafka_python", "acks_1", ("acks=all",)),
    Service("kafka_python", "commit_first", (EARLY_COMMIT,)),
    Service("kafka_python", "ignores_timeouts", (EARLY_COMMIT,)),
)


def certify(service: Service, faults: Sequence[str] = ()) -> dict[str, Any]:
    """Certify a service once, and compare the result with what is known about it."""
    command = shlex.join([sys.executable, "-m", f"bench.services.with_{service.client}", service.variant])
    with tempfile.TemporaryDirectory() as directory:
        feed = Path(directory, "orders.txt")
        feed.write_text("".join(f'customer-{n}:{{"id": {{n}}, "items": {n % 3 + 1}}}\n' for n in range(20)))
        options = ["--topic", "orders:3", "--topic", "invoices:3", "--expect", "invoices=orders", "--json"]
        options += ["--feed-from", str(feed), "-K", ":", *(f"--fault={fault}" for fault in faults)]
        start_s = time.monotonic()
        done = subprocess.run(
            [sys.executable, "-m", "brokerdemo", "certify", command, *options],
            cwd=ROOT,
            capture_output=True,
            text=True,
            check=False,
        )
    outcomes = json.loads(done.stdout or "{}").get("faults", [])
    advice = [item for fault in outcomes for item in fault["advice"] if item["setting"] not in ABOUT_WAITS_AND_REPEATS]
    texts = [f"{item['setting']}: {item['why']}" for item in advice]
    reported = "\n".join([*texts, *(note for fault in outcomes for note in fault["notes"])])
    return {
        "service": str(service),
        "has_bug": bool(service.signs),
        "verdict": VERDICTS.get(done.returncode, "not judged"),
        "cause_named": bool(service.signs) and service.signs[0] in reported,
        "wrong_advice": [text for text in texts if not any(sign in text for sign in service.signs)],
        "seconds": round(time.monotonic() - start_s, 1),
        "table": done.stderr,
    }


def is_right(run: dict[str, Any]) -> bool:
    verdict = run["verdict"] == "failed" and run["cause_named"] if run["has_bug"] else run["verdict"] == "passed"
    return verdict and not run["wrong_advice"]


def summary(runs: list[dict[str, Any]]) -> str:
    counts = Counter((run["has_bug"], run["verdict"]) for run in runs)
    lines = [f"{'':<12}{'passed':>8}{'failed':>8}{'not judged':>12}"]
    for has_bug, label in ((False, "healthy"), (True, "with a bug")):
        passed, failed, unknown = (counts[has_bug, verdict] for verdict in ("passed", "failed", "not judged"))
        lines.append(f"{label:<12}{passed:>8}{failed:>8}{unknown:>12}")
    lines.append(f"bugs whose cause was named: {sum(run['cause_named'] for run in runs)}")
    lines.append(f"runs with wrong advice: {sum(bool(run['wrong_advice']) for run in runs)}")
    for client in dict.fromkeys(service.client for service in CORPUS):
        if seconds := [run["seconds"] for run in runs if run["service"] == f"{client}/healthy"]:
            lines += [f"median duration for {client}/healthy: {median(seconds):.0f} s"]
    return "\n".join(lines)


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=3, help="how often each service is certified (3)")
    parser.add_argument("--only", action="append", metavar="WORD", help="only services with this in their name")
    parser.add_argument("--fault", action="append", default=[], metavar="NAME", help="only this fault")
    parser.add_argument("--verbose", action="store_true", help="show the result of every run, not only of wrong ones")
    parser.add_argument("--json", action="store_true", help="one JSON object")
    options = parser.parse_args(argv)
    runs = []
    for service in [
        service for service in CORPUS if any(word in str(service) for word in options.only or [""])
    ] * options.runs:
        run = certify(service, options.fault)
        runs.append(run)
        print(
            f"{service!s:<44}{run['verdict']:<12}{run['seconds']:>6.1f} s{'' if is_right(run) else '  WRONG'}",
            file=sys.stderr,
        )
        if options.verbose or not is_right(run):
            print(run["table"], file=sys.stderr)
    print(json.dumps({"schema": "brokerdemo.bench.verdicts/1", "runs": runs}) if options.json else summary(runs))
    return 0 if all(map(is_right, runs)) else 1


if __name__ == "__main__":
    sys.exit(main())
