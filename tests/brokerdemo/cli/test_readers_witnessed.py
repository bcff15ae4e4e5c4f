"""The stalls in a report, beside those that stock consumers measure. `bench/readers.py` has more kinds of fault."""

import pytest

from bench.readers import GROUPS, KINDS, new_lab

pytestmark = pytest.mark.long


@pytest.mark.parametrize("kind", ["cut_from_leader", "open_transaction", "kill_consumer"])
def test_each_group_gets_the_stall_that_its_consumers_have_measured(kind: str) -> None:
    with new_lab() as lab:
        compared = lab.compare(KINDS[kind])
        text = " ".join(lab.run("timeline", lab.latest).split())
    assert [each for each in compared if not each.agrees or each.measured_ms < 1_000] == []
    assert all(f"group {group} read nothing of orders/" in text for group in GROUPS), text
    assert "CAUGHT UP" in text
