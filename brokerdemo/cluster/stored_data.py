"""Checks, before `up` starts any process, that a start on existing data gives up none of its records or protection."""

import shlex
from pathlib import Path

from brokerdemo.broker.membership.data_directory import holds_records
from brokerdemo.cluster import stored_options
from brokerdemo.cluster.state_dir import OPTIONS_FILE
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.plurals import plural


def check(data_root: Path, options: UpOptions) -> None:
    """Raise ClusterError if the options would open the data without its TLS, login, service, znodes or brokers."""
    stored = stored_options.read(data_root)
    for name, value in (("tls", options.tls), ("sasl", options.sasl), ("connect", options.connect)):
        if not value and stored.get(name) not in (None, "", "false"):
            what = f"this start would open the data in {data_root} without its --{name}; nothing was changed"
            do = f"add --{name}\nor to give it up: delete its line in {data_root / OPTIONS_FILE}"
            raise ClusterError(Code.USAGE, what, "the stored option is overridden with an empty or false value", do)
    setting = stored_options.initial_settings(options, stored).get("session.timeout.ms")
    if setting and str(options.session_timeout_ms) not in (setting, stored.get("session-timeout")):
        what, why = "the session timeout cannot be applied", f"the data has the setting session.timeout.ms={setting}"
        raise ClusterError(Code.USAGE, what, why, f"--set session.timeout.ms={options.session_timeout_ms}")
    check_coordination_data(data_root, options)
    brokers = stored_brokers(data_root)
    if absent := sorted(set(brokers) - set(options.ids)):
        ids = ",".join(map(str, dict.fromkeys([*brokers, *options.ids])))
        what = f"this start would leave out {plural(len(absent), 'broker')} of {data_root}; nothing was changed"
        why = f"the data has broker {', '.join(map(str, absent))}, and only `remove` takes a broker out of a cluster"
        raise ClusterError(Code.USAGE, what, why, f"the same command with --broker-ids {ids}, and without -n")


def stored_brokers(data_root: Path) -> list[int]:
    """Return the ids of the brokers that have data. The directory of a removed one may still have a user's files."""
    names = (owner.parent.parent.name for owner in data_root.glob("brokers/*/data/owner"))
    return sorted(int(name) for name in names if name.isdecimal())


def check_coordination_data(data_root: Path, options: UpOptions) -> None:
    """Raise ClusterError (CONFLICT) if brokers have records but the embedded servers would start without znodes.

    Topics are defined by znodes, so with an empty coordination service the logs would belong to no topic. A broker also
    refuses such a service (`broker/membership/data_directory.py`), but by then new coordination data has already been
    created.
    """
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
