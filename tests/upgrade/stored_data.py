"""Generates the archives of data that released versions have stored, and reads such data back for comparison.

    python tests/upgrade/stored_data.py COMMIT...

runs each of these commits, stores data with it, and writes these files to tests/upgrade/stored/:

    COMMIT-down.tar.xz                   its data directory after `brokerdemo down`
    COMMIT-kill.tar.xz                   the same after SIGKILL to all of its processes at once
    COMMIT-down.json, COMMIT-kill.json   the znodes and records that clients could read before the stop
    COMMIT-recording.json.xz             the event log of a failover and its report, if the commit records samples
"""

import json
import lzma
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from kazoo.security import make_digest_acl

ROOT = Path(__file__).resolve().parents[2]
STORED = Path(__file__).with_name("stored")
ID_EXPIRATION = "transactional.id.expiration.ms"
Run = Callable[..., str]
"""A function that runs `brokerdemo` with the given arguments and returns its output."""


# --- writing


def fill(run: Run, addresses: dict[str, str]) -> None:
    run("topics", "create", "made", "--partitions", "2", "--rf", "1")
    run("config", "set", "cluster", "reassign.delay.ms=7000")
    zk = KazooClient(addresses["coordination"])
    zk.start()
    for number in range(6):
        zk.create("/app/task-", b"%d" % number, sequence=True, makepath=True)
    zk.set("/app/task-0000000003", b"changed")
    zk.delete("/app/task-0000000004")
    zk.create("/app/secret", b"", acl=[make_digest_acl("ann", "word", all=True)])
    zk.stop()
    zk.close()
    if "records" in addresses:
        _write_records(addresses["records"])


def _expire_an_id(run: Run, bootstrap: str) -> None:
    """Let a transactional id expire, so that its coordinator's log has a tombstone."""
    from confluent_kafka import Producer

    Producer({"bootstrap.servers": bootstrap, "transactional.id": "expired"}).init_transactions(30)
    assert "expired" in producer_ids(bootstrap)
    run("config", "set", "cluster", f"{ID_EXPIRATION}=1")
    deadline = time.monotonic() + 30
    while producer_ids(bootstrap):
        assert time.monotonic() < deadline, "the transactional id did not expire"
    run("config", "set", "cluster", f"{ID_EXPIRATION}=-1")


def _record_a_failover(run: Run, home: Path) -> dict[str, Any]:
    """Kill the leader of a partition with 30 records, of which a group has read 20. Return the recording."""
    run("up", "-n", "3", "-d", "--base-port", "auto", "--topic", "none")
    _write_records(addresses_of(run, records=True)["records"])
    OPEN_TRANSACTIONS.clear()
    run("kill", "leader:orders/0")
    run("restart", "dead")
    run("down")
    events = (home / "clusters" / "default" / "events.ndjson").read_text()
    return {"events": events, "report": json.loads(run("timeline", "f1", "--json"))}


def _write_records(bootstrap: str) -> None:
    from confluent_kafka import Consumer, KafkaException, Producer
    from confluent_kafka.admin import AdminClient, NewTopic

    topics = [NewTopic("orders", 2, 2), NewTopic("latest", 1, 1, config={"cleanup.policy": "compact"})]
    admin = AdminClient({"bootstrap.servers": bootstrap})
    for created in admin.create_topics(topics).values():
        try:
            created.result(30)
        except KafkaException as error:
            print(error, "(that commit does not know it)")
    about = {"bootstrap.servers": bootstrap, "enable.idempotence": True}
    for compression in ("none", "gzip", "lz4"):
        producer = Producer({**about, "compression.type": compression})
        for number in range(10):
            value, headers = f"{compression} {number} {'x' * 30}", [("number", str(number))]
            producer.produce("orders", value, str(number), 0, timestamp=1_700_000_000_000 + number, headers=headers)
            producer.produce("latest", value, str(number % 3), 0)
        producer.flush(30)
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "shop", "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    assert len(consumer.consume(20, 30)) == 20
    consumer.commit(asynchronous=False)
    consumer.close()
    try:
        for end in ("commit_transaction", "abort_transaction", None):
            producer = Producer({**about, "transactional.id": str(end)})
            producer.init_transactions(10)
            producer.begin_transaction()
            for number in range(3):
                producer.produce("orders", f"{end} {number}", partition=1)
            producer.flush(30)
            if end is not None:
                getattr(producer, end)(30)
            else:
                OPEN_TRANSACTIONS.append(producer)
    except KafkaException as error:
        print(error, "(that commit has no transactions)")


OPEN_TRANSACTIONS: list[Any] = []
"""Keeps the producers of open transactions alive: a producer that is destroyed would abort its transaction."""


# --- reading


def found(addresses: dict[str, str]) -> dict[str, Any]:
    """Return all znodes, records, committed offsets and transactional ids that clients can read, as JSON values."""
    result: dict[str, Any] = {"znodes": dict(_znodes(addresses["coordination"]))}
    if "records" in addresses:
        result |= _records(addresses["records"])
    if ID_EXPIRATION in result["znodes"]["settings"]:
        result["producer ids"] = producer_ids(addresses["records"])
    return json.loads(json.dumps(result))


def producer_ids(bootstrap: str) -> dict[str, int]:
    """Return the producer id of each transactional id, once all coordinators have loaded their logs."""
    from kafka import KafkaAdminClient
    from kafka.errors import CoordinatorLoadInProgressError

    deadline = time.monotonic() + 30
    with closing(KafkaAdminClient(bootstrap_servers=bootstrap)) as admin:
        while time.monotonic() < deadline:
            with suppress(CoordinatorLoadInProgressError):
                listings = admin.list_transactions().values()
                return {entry.transactional_id: entry.producer_id for listing in listings for entry in listing}
    raise TimeoutError("a transaction coordinator is still loading its log")


def _znodes(connect: str) -> Iterator[tuple[str, Any]]:
    zk = KazooClient(connect)
    zk.start()
    for path in sorted(f"/app/{name}" for name in zk.get_children("/app")):
        try:
            value, stat = zk.get(path)
            yield path, [value.decode(), stat.czxid, stat.mzxid, stat.ctime, stat.version]
        except NoAuthError:
            yield path, "no permission"
    for name in sorted(zk.get_children("/topics")):
        if not name.startswith("__"):
            topic = json.loads(zk.get(f"/topics/{name}")[0])
            yield name, [topic["topic_id"], {number: each["replicas"] for number, each in topic["partitions"].items()}]
    yield "settings", json.loads(zk.get("/config/cluster")[0])["config"]
    zk.stop()
    zk.close()


def _records(bootstrap: str) -> dict[str, Any]:
    from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, Consumer, TopicPartition

    from tests.kafka_clients.transient_errors import ask

    result: dict[str, Any] = {}
    for isolation in ("read_uncommitted", "read_committed"):
        about = {"enable.partition.eof": True, "enable.auto.commit": False, "isolation.level": isolation}
        consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "shop", "fetch.wait.max.ms": 10, **about})
        topics = ask(partial(consumer.list_topics, timeout=30)).topics
        wanted = [(name, number) for name in topics if not name.startswith("__") for number in topics[name].partitions]
        # A new leader reports the end of a partition too early until its follower has fetched. Seeking to the end waits
        # for that, because the leader rejects ListOffsets meanwhile.
        _read_to_end(consumer, wanted, OFFSET_END)
        read = _read_to_end(consumer, wanted, OFFSET_BEGINNING)
        if "latest/0" in read:  # compaction may run at any time
            read["latest/0"] = read["latest/0"][-3:]
        result[isolation] = read
        committed = ask(partial(consumer.committed, [TopicPartition("orders", 0), TopicPartition("orders", 1)], 30))
        result["committed offsets"] = [each.offset for each in committed]
        consumer.close()
    return result


def _read_to_end(consumer: Any, partitions: list[tuple[str, int]], offset: int) -> dict[str, list[str]]:
    from confluent_kafka import KafkaError, TopicPartition

    consumer.assign([TopicPartition(name, number, offset) for name, number in partitions])
    read: dict[str, list[str]] = {f"{name}/{number}": [] for name, number in partitions}
    ended: set[tuple[str, int]] = set()
    while len(ended) < len(partitions):
        for message in consumer.consume(100, 0.05):
            if message.error() is None:
                value = [message.offset(), message.key(), message.value(), message.timestamp(), message.headers()]
                read[f"{message.topic()}/{message.partition()}"].append(str(value))
            elif message.error().code() == KafkaError._PARTITION_EOF:
                ended.add((message.topic(), message.partition()))
    return read


# --- the released versions


def addresses_of(run: Run, *, records: bool) -> dict[str, str]:
    """Return the addresses of the coordination server and, with `records`, of the brokers.

    The first release stored no records.
    """
    status = json.loads(run("status", "--json"))
    brokers = ",".join(f"{each['host']}:{each['port']}" for each in status["brokers"])
    return {"coordination": status["coordination"]["connect"]} | ({"records": brokers} if records else {})


def check_out(commit: str, directory: Path) -> None:
    """Extract the files of a commit into `directory`. Raise CalledProcessError if git does not have the commit."""
    directory.mkdir()
    archive = subprocess.run(["git", "-C", str(ROOT), "archive", commit], capture_output=True, check=True).stdout
    subprocess.run(["tar", "x", "-C", str(directory)], input=archive, check=True)


def store(commit: str) -> None:
    """Store data with a released commit, and archive its data directory after a kill and after a clean stop."""
    with tempfile.TemporaryDirectory() as scratch:
        source, home = Path(scratch, "source"), Path(scratch, "home")
        check_out(commit, source)
        environment = {**os.environ, "PYTHONPATH": str(source), "BROKERDEMO_HOME": str(home)}

        def run(*words: str) -> str:
            command = [sys.executable, "-m", "brokerdemo", *words]
            return subprocess.run(
                command, cwd=source, env=environment, stdout=subprocess.PIPE, text=True, check=True
            ).stdout

        for end in ("kill", "down"):
            data = Path(scratch, "data")
            run("up", "-n", "2", "-d", "--base-port", "auto", "--data", str(data), "--topic", "none")
            addresses = addresses_of(run, records=(source / "brokerdemo" / "kafka").exists())
            if ID_EXPIRATION in run("config", "get"):
                _expire_an_id(run, addresses["records"])
            fill(run, addresses)
            (STORED / f"{commit}-{end}.json").write_text(json.dumps(found(addresses), indent=1) + "\n")
            if end == "down":
                run("down")
            else:
                _kill_all(home)
            OPEN_TRANSACTIONS.clear()
            subprocess.run(["tar", "-cSJf", str(STORED / f"{commit}-{end}.tar.xz"), "-C", scratch, "data"], check=True)
            shutil.rmtree(data)
        if (source / "brokerdemo" / "observe" / "samples.py").exists():
            recording = json.dumps(_record_a_failover(run, home))
            (STORED / f"{commit}-recording.json.xz").write_bytes(lzma.compress(recording.encode()))


def _kill_all(home: Path) -> None:
    """Kill all processes of the clusters in `home`. They are paused first, so that none reacts to another's death."""
    said = f"BROKERDEMO_HOME={home}".encode()
    mine = [path.parent for path in Path("/proc").glob("[0-9]*/environ") if _reads(path, said)]
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for process in mine:
            os.kill(int(process.name), number)


def _reads(path: Path, wanted: bytes) -> bool:
    try:
        return wanted in path.read_bytes().split(b"\0")
    except OSError:
        return False


if __name__ == "__main__":
    STORED.mkdir(exist_ok=True)
    for commit in sys.argv[1:]:
        store(commit)
