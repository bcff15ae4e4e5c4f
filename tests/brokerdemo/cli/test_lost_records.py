"""An operation that gives up records names their partitions and offsets."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.brokerdemo.cli.conftest import Cli, stop_all_clusters

pytestmark = pytest.mark.processes


@pytest.fixture(autouse=True)
def no_cluster_is_left(home: Path) -> Iterator[None]:
    yield
    stop_all_clusters()


def test_an_unclean_election_and_a_deleted_disk_name_the_offsets(cli: Cli) -> None:
    assert cli("up -d -n 2 --load 0 --base-port auto --topic demo:1:2 --session-timeout 20s").code == 0
    assert cli("config set cluster min.insync.replicas=1").code == 0
    assert cli("produce demo", b"a\nb\n").code == 0
    assert cli("kill 2").code == 0
    assert cli("produce demo", b"c\nd\ne\n").code == 0
    assert [cli(line).code for line in ("kill 1", "restart 2")] == [5, 5]

    preferred = " ".join(cli("elect demo").err.split())
    assert "demo/0 has no leader. broker 1 is not live" in preferred

    elected = cli("elect --unclean demo", COLUMNS="200")
    assert "demo/0 offsets 2 to 4" in elected.err
    (given_up,) = cli("timeline --json").json["given_up"]
    assert (given_up["partition"], given_up["first"], given_up["last"]) == ("demo/0", 2, 4)
    assert "\n3 acknowledged records of demo/0 are lost (acks=all)\n" in cli("timeline").out

    assert cli("remove 1").code == 0
    assert "demo/0 offsets 0 to 1" in cli("restart 2 --clean", COLUMNS="200").err


@pytest.mark.long
def test_an_unclean_election_that_fails_in_part_names_what_it_has_done(cli: Cli) -> None:
    assert cli("up -d -n 2 --load 0 --base-port auto --topic demo:1:2 --topic solo:2:1 --session-timeout 20s").code == 0
    assert [cli(line).code for line in ("kill 2", "kill 1", "restart 2")] == [0, 5, 5]
    elected = cli("elect --unclean demo solo --within 3s")
    assert (elected.code, elected.lines) == (4, ["demo/0  has a leader again"])
    assert "has no leader" in elected.err
