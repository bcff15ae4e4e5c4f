"""Reads a plan in the JSON format of `kafka-reassign-partitions`. Each of its fields is applied or refused."""

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress

from brokerdemo.cli import shared_options as opt
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.events import partition_name
from brokerdemo.common.suggestions import suggest
from brokerdemo.common.topic_partition import PartitionKey
from coordination.text_files import TextFileError, json_errors

PLAN = ("reassign", "plan", "--help")
"""What to suggest after a bad plan. `plan | apply -` would move all topics, whichever ones that plan was meant for."""
SCHEMA = "brokerdemo.reassign_plan/1"


class _Object(dict[str, object]):
    """A JSON object that knows which keys it had more than once."""

    def __init__(self, pairs: Sequence[tuple[str, object]]) -> None:
        super().__init__(pairs)
        self._counts = Counter(key for key, _ in pairs)

    def check_fields(self, subject: str, known: Sequence[str]) -> None:
        for key, count in self._counts.items():
            if key not in known:
                raise ValueError(f"{subject} has the unknown field {_shown(key)}; the fields are {', '.join(known)}")
            if count > 1:
                raise ValueError(f"{subject} has the field {_shown(key)} twice")


def read_plan(content: bytes, name: str = "stdin") -> Mapping[PartitionKey, list[int]]:
    """Parse a plan into the replica list of each partition. Raise ClusterError, naming the file, if it is invalid."""
    if not content.strip():
        raise ClusterError(
            Code.USAGE, "the plan is empty", "the command that generates it may have failed", suggest(*PLAN)
        )
    try:
        with json_errors(name):
            plan = json.loads(content, object_pairs_hook=_Object)
        return _partitions_in(plan)
    except (ValueError, RecursionError) as error:
        why = str(error) if isinstance(error, TextFileError) else f"{name}: {error}"
        raise ClusterError(Code.USAGE, "the plan is not valid", why, suggest(*PLAN)) from None


def _partitions_in(plan: object) -> dict[PartitionKey, list[int]]:
    if not isinstance(plan, _Object) or not isinstance(listed := plan.get("partitions"), list):
        raise ValueError('it has no list "partitions"')
    # `reassign plan --json` adds a schema, and the number of moves for its reader.
    plan.check_fields("it", ["version", "partitions", *(["schema", "moves"] if plan.get("schema") == SCHEMA else [])])
    if (version := _shown(plan.get("version", 1))) != "1":
        raise ValueError(f"it has the version {version}, and the only one is 1")
    assignments: dict[PartitionKey, list[int]] = {}
    for entry in listed:
        where, replicas = _entry(entry)
        name = partition_name(*where)
        entry.check_fields(name, ["topic", "partition", "replicas", "log_dirs"])
        if where in assignments:
            raise ValueError(f"{name} is listed twice")
        if not replicas or len(set(replicas)) < len(replicas):
            raise ValueError(f"{name} has the replicas {_shown(replicas)}; list at least one broker, and each once")
        if entry.get("log_dirs", anywhere := ["any"] * len(replicas)) != anywhere:
            given = f"{name} has the log_dirs {_shown(entry['log_dirs'])}"
            raise ValueError(f'{given}, but this command chooses only brokers; use "any" for each replica')
        assignments[where] = replicas
    return assignments


def _entry(entry: object) -> tuple[PartitionKey, list[int]]:
    with suppress(ValueError):
        match entry:
            case {"topic": str(topic), "partition": partition, "replicas": [*replicas]}:
                return (topic, _int32(partition)), [_int32(broker) for broker in replicas]
    example = '{"topic": "demo", "partition": 0, "replicas": [1, 2]}'
    raise ValueError(f"it has {_shown(entry)} where something like {example} belongs")


def _int32(value: object) -> int:
    number = int(str(value))  # convert via str, because int() would accept true and 1.5
    if abs(number) > opt.INT32_MAX:
        raise ValueError(number)
    return number


def _shown(value: object) -> str:
    return json.dumps(value)[:100]
