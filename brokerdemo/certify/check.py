"""Runs the user's check, and gives it the inputs and the outputs."""

import base64
import inspect
import json
import os
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from brokerdemo.certify.deployment import Deployment
from brokerdemo.harness.programs.program import run_check
from brokerdemo.harness.programs.user_commands import failure_of
from brokerdemo.judge.identifiers import Identifiers, Message, is_binary
from brokerdemo.judge.matching import TopicRecord

_OUTPUTS_FILE = "outputs.ndjson"


def has_seen_outputs(deployment: Deployment) -> bool:
    """Return whether the check has read the outputs. One that reads only a database says nothing about them."""
    if callable(check := deployment.options.check):
        return gets_outputs(check)
    # A file system that is mounted with `noatime` does not show a read, so naming the variable counts too.
    return "BROKERDEMO_OUTPUTS" in check or (deployment.directory / _OUTPUTS_FILE).stat().st_atime > 0


def gets_outputs(check: Callable[..., object]) -> bool:
    """Return whether a function needs two arguments."""
    try:
        inspect.signature(check).bind([])
    except ValueError:  # a built-in function may have no signature
        return False
    except TypeError:
        return True
    return False


async def failure_of_check(deployment: Deployment) -> str:
    """Run the check on a program that has been stopped. Return why it failed, or ""."""
    check, traffic, directory = deployment.options.check, deployment.traffic, deployment.directory.absolute()
    lines = list(map(deployment.feeder.line, deployment.feeder.accepted))
    if callable(check) and not gets_outputs(check):
        return await failure_of(check, lines)
    await traffic.read_to_end()
    inputs, outputs = traffic.all_inputs, list(traffic.outputs_ns)
    if callable(check):
        return await failure_of(check, list(map(Message._of, inputs)), list(map(Message._of, outputs)))
    (directory / "fed.txt").write_bytes(b"".join(line + b"\n" for line in lines))
    files = {
        "BROKERDEMO_FED": str(directory / "fed.txt"),
        "BROKERDEMO_INPUTS": str(save(inputs, directory / "inputs.ndjson", deployment.identifiers)),
        "BROKERDEMO_OUTPUTS": str(save(outputs, directory / _OUTPUTS_FILE, deployment.identifiers)),
    }
    os.utime(directory / _OUTPUTS_FILE, (0, time.time()))
    return await run_check(deployment.command(check, "check.txt", environment=files))


def save(records: Iterable[TopicRecord], path: Path, identifiers: Identifiers) -> Path:
    """Write one line of JSON for each record, with its decoded value, and return the path."""
    with path.open("w", encoding="utf-8") as file:
        for topic, partition, offset, key, value, headers in map(identifiers.decoded, records):
            position = {"partition": partition, "offset": offset} if partition >= 0 else {}
            contents = {"key": _as_json(key), "value": _as_json(value)}
            named = {name: _as_json(data) for name, data in headers}
            print(json.dumps({"topic": topic, **position, **contents, "headers": named}), file=file)
    return path


def _as_json(data: bytes | None) -> str | dict[str, str] | None:
    if data is None:
        return None
    if not is_binary(data):
        with suppress(UnicodeDecodeError):
            return data.decode()
    return {"base64": base64.b64encode(data).decode()}
