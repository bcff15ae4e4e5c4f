"""What the server reports about its settings: those in effect, unknown and ignored keys, and warnings."""

import re
from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass, field

from coordination.auth import authentication
from coordination.properties import ConfigReader
from coordination.server import ignored_config_keys
from coordination.server.ensemble_config import QUORUM, EnsembleSettings

KEYS_NAMED_MAX = 100
"""How many keys or warnings of one kind are printed and logged."""
_SECRETS = ("password", "digest", "secret", "token")
_NO_SECRETS = ("connection_throttle_tokens", "digest.enabled", "admin.tokenFile")
_COMMENT = re.compile(r"\s#")
PROPERTY_WINS = ("jute.", "znode.")
"""Prefixes of the keys for which a property overrides zoo.cfg.

ZooKeeper does not read these keys from zoo.cfg: it looks up the property `jute.maxbuffer`, for example, whereas the
zoo.cfg key becomes `zookeeper.jute.maxbuffer`.
"""


@dataclass(frozen=True, slots=True)
class Diagnostics:
    """What `serve --check`, the log and the admin commands show of the settings."""

    text: str = ""
    """The text of zoo.cfg, with secrets masked."""
    properties: Mapping[str, str] = field(default_factory=dict)
    """The properties, with secrets masked."""
    unknown_keys: tuple[str, ...] = ()
    effective: Mapping[str, str] = field(default_factory=dict)
    """Every setting in effect, with its value or default. Secrets are masked."""
    did_you_mean: Mapping[str, str] = field(default_factory=dict)
    """Maps each of the first unknown keys to the most similar known key."""
    keys_without_effect: tuple[str, ...] = ()
    """Keys that Apache ZooKeeper knows and this server ignores."""
    warnings: tuple[str, ...] = ()
    """Warnings about settings that do not have the effect that the user probably expects."""


def diagnose(
    reader: ConfigReader,
    merged: Mapping[str, str],
    zoo_cfg: Mapping[str, str],
    properties: Mapping[str, str],
    ensemble: EnsembleSettings | None,
    *,
    port_option: int | None,
) -> Diagnostics:
    """Return the diagnostics of the `merged` settings. `reader` must have read all those that the server uses."""
    used = dict(reader.effective)  # the check of the ignored keys reads further ones
    ignored_config_keys.check_ignored(reader, merged)
    unknown = sorted(key for key in merged if key not in reader.read and not ignored_config_keys.is_known(key))
    nearest = {key: ignored_config_keys.nearest(key, reader.read) for key in unknown[:KEYS_NAMED_MAX]}
    ensemble_keys: frozenset[str] = frozenset()
    warnings: list[str] = []
    if ensemble is not None:
        warnings += _warnings_of_member(ensemble, merged, port_option)
        ensemble_keys = ignored_config_keys.of_members(merged)
    without_effect = filter(ignored_config_keys.has_no_effect, merged.keys() - ensemble_keys)
    ignored = sorted(key for key in without_effect if not authentication.knows(key))
    unused = {*unknown, *ignored}
    named = {key.removeprefix("zookeeper."): value for key, value in properties.items()}
    return Diagnostics(
        text="".join(f"{key}={_masked(key, value, unused)}\n" for key, value in zoo_cfg.items()),
        properties={key: _masked(key, value, unused) for key, value in properties.items()},
        unknown_keys=tuple(unknown),
        effective={key: value if key in _NO_SECRETS else _masked(key, value) for key, value in used.items()},
        did_you_mean={key: name for key, name in nearest.items() if name is not None},
        keys_without_effect=tuple(ignored),
        warnings=(*warnings, *_warnings(merged, ensemble_keys, unused, zoo_cfg, named)),
    )


def _warnings_of_member(
    ensemble: EnsembleSettings, merged: Mapping[str, str], port_option: int | None
) -> Iterator[str]:
    """Yield the warnings that only a member of an ensemble can get."""
    if not {"clientPort", "secureClientPort"} & merged.keys() and port_option is None:
        yield "clientPort is not set: clients are served on 2181, where Apache ZooKeeper serves none"
    own = ensemble.configuration.members[ensemble.my_id]
    role = "observer" if own.observes else "participant"
    if merged.get("peerType", role).lower() != role:
        yield f"peerType={merged['peerType']} has no effect: the line server.{own.id} says {role}"


def _warnings(
    merged: Mapping[str, str],
    ensemble_keys: Container[str],
    unused: Container[str],
    zoo_cfg: Mapping[str, str],
    properties: Mapping[str, str],
) -> Iterator[str]:
    """Yield a warning for each setting that does not have the effect that the user probably expects."""
    yield from ignored_config_keys.explanations({key: merged[key] for key in merged if key not in ensemble_keys})
    if "secureClientPortAddress" in merged and "secureClientPort" not in merged:
        yield "secureClientPortAddress has no effect without secureClientPort"
    if merged.get("skipACL", "no").lower() not in ("no", "false") and merged["skipACL"] != "yes":
        yield f"skipACL={merged['skipACL']} has no effect: as in Apache ZooKeeper, only skipACL=yes turns ACLs off"
    for key, value in zoo_cfg.items():
        if _COMMENT.search(value) and _masked(key, value, unused) == value:
            yield f"{key}={value}: what follows the # belongs to the value. A comment needs a line of its own"
    for key in ("dataDir", "dataLogDir"):
        if zoo_cfg.get(key, "").startswith(("~", '"', "'", "$")):
            yield f"{key}={zoo_cfg[key]} is taken as it is written, as a path relative to the current directory"
    if any(key.startswith(QUORUM) for key in zoo_cfg) and not {"sslQuorum", "portUnification"} & merged.keys():
        yield "ssl.quorum.* have no effect without sslQuorum=true: members connect to each other without TLS"
    for key, value in properties.items():
        if zoo_cfg.get(key, value) != value and not key.startswith(PROPERTY_WINS):
            yield f"{key} of the properties has no effect, because zoo.cfg has another value, which wins"
    if merged.get("snapshot.compression.method", "").lower() == "snappy":
        yield "snapshot.compression.method=snappy: snappy is only read, snapshots are written with gzip"
    if "ssl.ciphersuites" in merged and "TLSv1.2" not in merged.get("ssl.enabledProtocols", ""):
        yield "ssl.ciphersuites has no effect here: it applies only to TLS 1.2, which is disabled"
    elif "ssl.ciphersuites" in merged:
        yield "ssl.ciphersuites applies only to TLS 1.2; all TLS 1.3 suites remain enabled"


def _masked(key: str, value: str, unused: Container[str] = ()) -> str:
    """Return a value for display. The names of our own secrets are known, but an `unused` key may hold anything."""
    is_secret = any(each in key.lower() for each in _SECRETS)
    return "***" if is_secret or key.removeprefix("zookeeper.") in unused else value
