"""What programs of released versions rely on, beyond the names that they use."""

from typing import Any

import pytest


def test_a_setting_that_brokers_reject_comes_back_with_their_reasons(brokers: Any) -> None:
    with pytest.warns(UserWarning, match="reassign.delay.ms=soon"):
        rejected = brokers.configure("cluster", {"reassign.delay.ms": "soon"}).rejected
    assert sorted((one["broker"], one["key"], one["value"]) for one in rejected) == [
        (broker, "reassign.delay.ms", "soon") for broker in range(1, 6)
    ]
    assert all(one["reason"] for one in rejected)
    brokers.configure("cluster", {"reassign.delay.ms": "5000"})
