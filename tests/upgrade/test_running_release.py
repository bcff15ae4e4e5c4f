"""The current version beside the processes of a release: it stops their cluster, and joins their ensemble."""

import json
import os
import subprocess
from pathlib import Path

import pytest
from kazoo.client import KazooClient

from brokerdemo.common.errors import Code
from coordination.testing import apache, server
from tests.upgrade.released_code import PATIENCE_S, python, released  # noqa: F401

from .stored_data import RELEASES, ROOT


@pytest.mark.long
def test_rolling_upgrade_of_an_ensemble(released: Path) -> None:  # noqa: F811
    def old(config: Path) -> list[str]:
        return python(released, "-m", "coordination", "serve", "--config", str(config))

    with apache.ensemble(3, tick_time_ms=500, program=old) as ensemble:
        client = KazooClient(ensemble.connect, timeout=20)
        client.start(PATIENCE_S)
        client.create("/mine", b"", ephemeral=True)
        for step, (member, program) in enumerate(
            [(0, server.member_command), (1, server.member_command), (2, server.member_command), (0, old)]
        ):
            ensemble.members[member].replace(program)
            client.retry(client.create, f"/{step}", b"%d" % step)
        for member in ensemble.members:
            reader = KazooClient(member.connect)
            reader.start(PATIENCE_S)
            reader.sync("/")
            assert {"mine", "0", "1", "2", "3"} <= set(reader.get_children("/")), member.port
            reader.stop()
            reader.close()
        client.stop()
        client.close()


@pytest.mark.parametrize(
    "released",
    [*(pytest.param(commit, marks=pytest.mark.long) for commit in RELEASES[:-1]), RELEASES[-1]],
    indirect=True,
)
def test_only_down_works_on_the_cluster_of_a_release(released: Path, tmp_path: Path) -> None:  # noqa: F811
    def run(source: Path, command: str, code: int = Code.OK) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            python(source, "-m", "brokerdemo", *command.split()),
            input="",
            text=True,
            capture_output=True,
            cwd=tmp_path,
            env=os.environ | {"BROKERDEMO_HOME": str(tmp_path / "home")},
            timeout=2 * PATIENCE_S,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done

    up = "up -d -n 2 --base-port auto --session-timeout 6s --topic none"
    try:
        run(released, up)
        run(released, "topics create kept --partitions 1 --rf 2")
        for command in ("status", "kill 2", "timeline", "reset --yes", "scenario run kill_master --on default"):
            assert "brokerdemo down --keep-data" in run(ROOT, command, Code.CONFLICT).stderr
        run(ROOT, "down --keep-data")
        run(ROOT, up)
        assert [topic["name"] for topic in json.loads(run(ROOT, "status --json").stdout)["topics"]] == ["kept"]
    finally:
        run(ROOT, "down --all --force --yes")
