"""`certify` and `explore` can give their brokers racks, without which no consumer fetches from a follower."""

from typing import Any

import pytest

from brokerdemo.cli import program_options
from brokerdemo.common.errors import ClusterError, Code
from tests.brokerdemo.cli.conftest import Cli


@pytest.mark.parametrize("command", ["certify", "explore"])
def test_the_cluster_gets_the_racks(cli: Cli, command: str, monkeypatch: pytest.MonkeyPatch) -> None:
    racks, cluster_options = [], program_options.cluster_options

    def stop_before_the_start(*arguments: Any, **keywords: Any) -> None:
        racks.append(cluster_options(*arguments, **keywords).racks)
        raise ClusterError(Code.CONFLICT, "no cluster is needed", "", "")

    monkeypatch.setattr(program_options, "cluster_options", stop_before_the_start)
    cli(f"{command} true --racks a,b,c")
    assert racks == [("a", "b", "c")]
