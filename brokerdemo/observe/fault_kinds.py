"""The names of `brokerdemo.faults` under which the supervisor, the commands and the harness import them."""

from brokerdemo.common.process_names import process_name as process_name
from brokerdemo.common.process_names import processes_are as processes_are
from brokerdemo.common.process_names import processes_name as processes_name
lazy from brokerdemo.faults.active import are_cut as are_cut
lazy from brokerdemo.faults.active import lasting_fault as lasting_fault
lazy from brokerdemo.faults.active import without_further_parts as without_further_parts
lazy from brokerdemo.faults.kinds import KINDS as KINDS
lazy from brokerdemo.faults.kinds import kind_of as kind_of
lazy from brokerdemo.observe.model.injections import details_of as details_of

LOSE_DISK, POWER_CUT = "lose-disk", "power-cut"


def damage_of(*, lose_disk: bool, power_cut: bool) -> str | None:
    """Return the `damage` field for a kill with these options. A lost disk takes precedence over a power cut."""
    return LOSE_DISK if lose_disk else POWER_CUT if power_cut else None
