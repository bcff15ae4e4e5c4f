"""Tests that `up` refuses to start brokers whose records have lost the znodes that describe them."""

from pathlib import Path

import pytest

from brokerdemo.cluster.stored_data import check_coordination_data
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.errors import ClusterError, Code


@pytest.mark.parametrize(
    ("servers_with_data", "coordination", "refusal"),
    [
        ([""], 1, None),
        ([""], 3, "one coordination server"),
        ([], 1, "are missing from"),
        (["1", "2", "3"], 1, "3 coordination servers"),
        (["1", "2", "3"], 5, None),
        (["1", "2", "3"], 7, "3 coordination servers"),
        (["1", "3"], 3, None),
        (["2"], 3, "are missing from"),
    ],
)
def test_check(servers_with_data: list[str], coordination: int, refusal: str | None, tmp_path: Path) -> None:
    options = UpOptions(coordination=coordination)
    for server in servers_with_data:
        (directory := tmp_path / "coordination" / server / "version-2").mkdir(parents=True)
        (directory / "log.1").touch()
    (tmp_path / "brokers/1/data").mkdir(parents=True)
    check_coordination_data(tmp_path, options)  # without records there is nothing to lose
    (tmp_path / "brokers/1/data/demo-0").mkdir()
    (tmp_path / f"brokers/1/data/demo-0/{0:020d}.log").touch()
    if refusal is None:
        check_coordination_data(tmp_path, options)
        return
    with pytest.raises(ClusterError) as raised:
        check_coordination_data(tmp_path, options)
    assert raised.value.code == Code.CONFLICT
    assert refusal in raised.value.why
