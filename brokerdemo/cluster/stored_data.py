"""Checks, before `up` starts any process, that the znodes which describe the stored records still exist.

Topics are defined by znodes, so with an empty coordination service the logs would belong to no topic. A broker also
refuses such a service (`broker/membership/data_directory.py`), but by then new coordination data has already been
created.
"""

import shlex
from pathlib import Path

from brokerdemo.broker.membership.data_directory import holds_records
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.errors import ClusterError, Code


def check_coordination_data(data_root: Path, options: UpOptions) -> None:
    """Raise ClusterError (CONFLICT) if brokers have records but the embedded servers would start without znodes."""
    if options.connect is not None or not any(map(holds_records, data_root.glob("brokers/*/data"))):
        return
    directory = data_root / "coordination"
    is_standalone = _has_znodes(directory)
    members = {int(path.name) for path in directory.glob("[0-9]") if _has_znodes(path)}
    if options.coordination == 1:
        fits = is_standalone
    else:
        # A quorum of empty members could elect one of them, and the others would then discard their znodes.
        fits = len(set(range(1, options.coordination + 1)) - members) <= options.coordination // 2
    if fits:
        return
    if is_standalone:
        why, do = "they belong to a cluster with one coordination server", "the same command without --coordination"
    elif len(members) > 1 and options.coordination != len(members):
        why = f"they belong to a cluster with {len(members)} coordination servers, including observers"
        do = "the same command with the --coordination and --observers of that cluster"
    else:
        why = f"the topics that they belong to are missing from {directory}"
        records = shlex.quote(str(data_root / "brokers"))
        do = f"restore that directory, or use the --connect of that cluster\nor to lose the records: delete {records}"
    raise ClusterError(
        Code.CONFLICT, f"this start would discard the records in {data_root}; nothing was changed", why, do
    )


def _has_znodes(directory: Path) -> bool:
    return any(directory.glob("version-2/log.*")) or any(directory.glob("version-2/snapshot.*"))
