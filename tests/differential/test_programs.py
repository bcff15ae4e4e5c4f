"""Random request programs get the same replies from the coordination server and from Apache ZooKeeper."""

import os
from collections.abc import Sequence

import pytest

from coordination.wire.requests import SetAcl

from .lockstep import Pair, Send, Step, shrunk
from .programs import Maker

TOP = "/p0"


def test_no_program_sets_an_acl_on_a_shared_znode() -> None:
    paths = {
        request.path
        for seed in range(200)
        for step in Maker(seed, TOP).program()
        if isinstance(step, Send)
        for request in step.requests
        if isinstance(request, SetAcl)
    }
    assert TOP in paths
    shared = {path for path in paths if path and path.startswith("/") and TOP not in path}
    assert shared <= {"//"}  # an invalid path


FIRST, _, COUNT = os.environ.get("BROKERDEMO_DIFFERENTIAL", "0:60").partition(":")


@pytest.mark.parametrize("seed", range(int(FIRST), int(FIRST) + int(COUNT or 1)))
def test_both_servers_send_the_same_replies(pair: Pair, seed: int) -> None:
    """Random programs of several clients get the same replies from both servers.

    Set BROKERDEMO_DIFFERENTIAL=first:count, such as 1000:500, to run other seeds.
    """

    def program(top: str) -> Sequence[Step]:
        return Maker(seed, top).program()

    difference = pair.first_difference(program)
    if difference is None:
        return
    steps = len(program(""))
    small = shrunk(
        difference, steps, lambda kept: pair.first_difference(lambda top: [program(top)[step] for step in kept])
    )
    pytest.fail(f"seed {seed}: answers differ\n{small}", pytrace=False)
