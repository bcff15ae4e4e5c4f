"""Runs Prometheus on loopback, with only the flags and requests that its versions from 2.34 to 3 share."""

import json
import os
import re
import secrets
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

import yaml

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.kafka.client import real_time as time
from coordination.ports import unused_ports
from coordination.process_guard import ProcessGuard

LOOPBACK: Final = "127.0.0.1"
ANSWERS_WITHIN_S: Final = 30
type Ask = Callable[[str, Mapping[str, str]], Any]
"""Returns the `data` for a request of the HTTP API and its parameters. Raises OSError if there is none."""


def _program(name: str) -> str:
    if path := shutil.which(name):
        return path
    do = "`apt install prometheus` on Debian, or `conda install -c conda-forge prometheus`"
    raise ClusterError(Code.ENVIRONMENT, f"alert rules need Prometheus, and `{name}` is not on the PATH", "", do)


def check_rules(text: str, origin: Path) -> None:
    """Raise ClusterError with Prometheus' reasons if a plain rule file is invalid. The error names its `origin`."""
    command = [_program("promtool"), "check", "rules", "/dev/fd/0"]
    if (checked := subprocess.run(command, input=text, encoding="utf-8", capture_output=True, check=False)).returncode:
        # The line numbers are those of our copy. The group and the rule remain.
        why = re.sub(r"/dev/fd/0: (\d+:\d+: )*|line \d+: |FAILED:", "", checked.stderr).strip()
        raise ClusterError(Code.USAGE, f"{origin}: Prometheus rejects the rules", re.sub(r"\n\s*", "\n  ", why))


@contextmanager
def running(configuration: Mapping[str, Any], rule_files: Sequence[str] = ()) -> Iterator[Ask]:
    """Run Prometheus with the texts of some rule files during a block. It also ends if this process is killed."""
    # With the prefix, another server that has taken the port cannot be mistaken for ours.
    port, prefix, guard = next(unused_ports(LOOPBACK)), f"/{secrets.token_hex(8)}", ProcessGuard()
    command = [_program("prometheus"), "--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=error"]
    command += [f"--web.listen-address={LOOPBACK}:{port}", f"--web.route-prefix={prefix}"]

    def ask(request: str, parameters: Mapping[str, str]) -> Any:
        with closing(HTTPConnection(LOOPBACK, port, timeout=ANSWERS_WITHIN_S)) as connection:
            with suppress(HTTPException, ValueError, KeyError):
                connection.request(method="GET", url=f"{prefix}/api/v1/{request}?{urlencode(parameters)}")
                return json.load(connection.getresponse())["data"]
            raise OSError(f"Prometheus has not answered the request `{request}`")

    with tempfile.TemporaryDirectory(prefix="brokerdemo-prometheus-") as directory, ExitStack() as stack:
        files = {f"rules-{number}.yml": text for number, text in enumerate(rule_files)}
        files["prometheus.yml"] = yaml.safe_dump({**configuration, "rule_files": list(files)})
        for name, text in files.items():
            Path(directory, name).write_text(text, encoding="utf-8")
        stack.callback(guard.release)
        with guard.starting() as announce, Path(directory, "log").open("wb") as log:
            options: dict[str, Any] = {"cwd": directory, "env": os.environ | {"TZ": "UTC"}, "start_new_session": True}
            process = stack.enter_context(subprocess.Popen(command, stderr=log, preexec_fn=announce, **options))
        stack.callback(process.kill)
        deadline_s, is_ready = time.monotonic() + ANSWERS_WITHIN_S, False
        while not is_ready:
            if process.poll() is not None or time.monotonic() > deadline_s:
                raise ClusterError(Code.ENVIRONMENT, "Prometheus has not started", Path(directory, "log").read_text())
            time.sleep(0.02)
            with suppress(OSError):
                is_ready = "groups" in ask("rules", {})
        yield ask
