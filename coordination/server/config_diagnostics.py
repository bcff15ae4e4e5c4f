"""What the server reports about its settings: those in effect, unknown and ignored keys, and warnings.

A line that cannot have the effect that its author means is rejected here: a misspelled key, or a misread value.
"""

import re
from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass, field

from coordination import tls
from coordination.auth import authentication
from coordination.properties import ConfigError, ConfigReader
from coordination.server import ignored_config_keys
from coordination.server.ensemble_config import EnsembleSettings

KEYS_NAMED_MAX = 100
"""How many keys or warnings of one kind are printed and logged."""
_SECRETS = ("password", "digest", "secret", "token")
_NO_SECRETS = ("connection_throttle_tokens", "digest.enabled", "admin.tokenFile")
_COMMENT = re.compile(r"\s#")
_PATHS = ("dataDir", "dataLogDir", "log.dir", "log.file", "auditlog.file")
_NO_PATH = re.compile(r"""^[~"'$]|^[A-Za-z]:|\$\{|[\x00-\x1f]""")
"""Finds what a shell would expand, a drive of Windows, or the result of an escape such as the one in `C:\\temp`."""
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
) -> Diagnostics:
    """Return the diagnostics of the `merged` settings. `reader` must have read all those that the server uses.

    Raises `ConfigError`.
    """
    applied = {*reader.read, *tls.KEYS, *authentication.KEYS, *ignored_config_keys.REFUSED}
    used = dict(reader.effective)  # the check of the ignored keys reads further ones
    ignored_config_keys.check_ignored(reader, merged)
    unknown = sorted(key for key in merged if key not in reader.read and not ignored_config_keys.is_known(key))
    for key in unknown[:KEYS_NAMED_MAX]:
        near = ignored_config_keys.nearest(key, reader.read)
        if near in applied or key.startswith("ssl."):
            raise ConfigError(
                f"{key} is unknown. " + (f"Did you mean {near}?" if near else "Correct it, or remove it.")
            )
    ensemble_keys: frozenset[str] = frozenset()
    warnings: list[str] = []
    if ensemble is not None:
        if not {"clientPort", "secureClientPort"} & merged.keys():
            warnings.append("clientPort is not set: clients are served on 2181, where Apache ZooKeeper serves none")
        ensemble_keys = ignored_config_keys.of_members(merged)
    without_effect = filter(ignored_config_keys.has_no_effect, merged.keys() - ensemble_keys)
    ignored = sorted(key for key in without_effect if not authentication.knows(key))
    unused = {*unknown, *ignored}
    named = {key.removeprefix("zookeeper."): value for key, value in properties.items()}
    _check_values({key: value for key, value in (named | dict(zoo_cfg)).items() if key in applied})
    return Diagnostics(
        text="".join(f"{key}={_masked(key, value, unused)}\n" for key, value in zoo_cfg.items()),
        properties={key: _masked(key, value, unused) for key, value in properties.items()},
        unknown_keys=tuple(unknown),
        effective={key: value if key in _NO_SECRETS else _masked(key, value) for key, value in used.items()},
        keys_without_effect=tuple(ignored),
        warnings=(*warnings, *_warnings(merged, ensemble_keys, zoo_cfg, named)),
    )


def _check_values(written: Mapping[str, str]) -> None:
    """Raise `ConfigError` for a value in a file that would be read in another way than it is meant."""
    for key, value in written.items():
        if _COMMENT.search(value) and _masked(key, value) == value:
            raise ConfigError(f"{key}={value}: the # belongs to the value. A comment needs a line of its own.")
        if key in _PATHS and _NO_PATH.search(value):
            raise ConfigError(f"{key}={value!r} would be taken literally. Write a plain path, such as /var/lib/zk.")
    if (value := written.get("skipACL", "no")) != "yes" and value.lower() not in ("no", "false"):
        raise ConfigError(f"skipACL={value}: as in Apache ZooKeeper, only skipACL=yes turns ACLs off. Use yes or no.")


def _warnings(
    merged: Mapping[str, str],
    ensemble_keys: Container[str],
    zoo_cfg: Mapping[str, str],
    properties: Mapping[str, str],
) -> Iterator[str]:
    """Yield a warning for each setting that works in another way here, with the same results for clients."""
    yield from ignored_config_keys.explanations({key: merged[key] for key in merged if key not in ensemble_keys})
    for key, value in properties.items():
        if zoo_cfg.get(key, value) != value and not key.startswith(PROPERTY_WINS):
            yield f"{key} of the properties has no effect, because zoo.cfg has another value, which wins"
    if merged.get("snapshot.compression.method", "").lower() == "snappy":
        yield "snapshot.compression.method=snappy: snappy is only read, snapshots are written with gzip"


def _masked(key: str, value: str, unused: Container[str] = ()) -> str:
    """Return a value for display. The names of our own secrets are known, but an `unused` key may hold anything."""
    is_secret = any(each in key.lower() for each in _SECRETS)
    return "***" if is_secret or key.removeprefix("zookeeper.") in unused else value
