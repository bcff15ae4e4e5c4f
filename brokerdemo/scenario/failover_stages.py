"""The stages into which tables and pictures divide a failover."""

from typing import Final

from brokerdemo.observe.fault_report import LABELS, FaultReport
from brokerdemo.observe.statements import measurements

_REPORTED: Final = ("detected", "controller", "reassigned", "serving")
STAGES: Final = (*(LABELS.get(stage, stage) for stage in _REPORTED), "writable")
"""Each stage is named after the moment that ends it."""
type Stages = dict[str, float]
"""How many milliseconds each of `STAGES` has taken."""


def stages_of(fault: FaultReport) -> Stages | None:
    """Return the stages of a fault's failover, or None if it has caused none."""
    reported = [fault["stages_ms"].get(stage) for stage in _REPORTED]
    ends_ms = [end_ms for end_ms in reported if end_ms is not None]
    if len(ends_ms) < len(_REPORTED):
        return None
    writable_ms = measurements.end_ms(fault["moments"]) if "moments" in fault else None
    stages, began_ms = {}, 0.0
    for stage, end_ms in zip(STAGES, [*ends_ms, writable_ms or 0], strict=True):
        stages[stage] = max(0, end_ms - began_ms)
        began_ms += stages[stage]
    return stages
