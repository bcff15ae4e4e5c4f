"""The settings that brokers have rejected, and the values that they use instead, for `status` and `config get`."""

from collections.abc import Container, Mapping
from typing import Any

from brokerdemo.broker import znodes
from brokerdemo.cluster.replies import RejectedSetting
from brokerdemo.common.event_types import ConfigApplied, ConfigRejected, ControllerElected, ProcessStarted

SettingsEvent = ConfigRejected | ConfigApplied | ProcessStarted | ControllerElected
"""The events that begin or end a rejection."""
_SETTINGS, _REQUESTS = "/config/", "/admin/"


class RejectedSettings:
    """Tracks the settings that brokers have rejected.

    A rejected setting stays listed until that broker reports the next version of the znode or is restarted. An invalid
    znode outside /config stays listed as long as it is invalid, even if the controller changes. A rejected request
    under /admin is not listed, because its client receives the error.
    """

    def __init__(self) -> None:
        self._by: dict[tuple[int, str], dict[str, ConfigRejected]] = {}
        """The rejections by broker and znode, then by the name of the setting."""
        self._applied: dict[int, dict[str, dict[str, Any]]] = {}
        """The values in force by broker, znode and name. A broker that has restarted knows no last valid value."""

    def listen(self, event: SettingsEvent) -> None:
        match event["event"]:
            case "config_rejected" if not event["znode"].startswith(_REQUESTS):
                where = (event["broker"], event["znode"])
                if where not in self._by or self._version_of(where) != event.get("mzxid"):
                    self._by[where] = {}
                self._by[where][str(event["key"])] = event
            case "config_applied":
                # A broker rejects single settings of a version first and then reports that version as applied.
                where, version = (event["broker"], event["znode"]), event.get("mzxid")
                if where in self._by and (version is None or self._version_of(where) != version):
                    del self._by[where]
                self._note_applied(event)
            case "process_started" if "broker" in event:
                self._applied.pop(event["broker"], None)
                self._by = {
                    (broker, znode): keys for (broker, znode), keys in self._by.items() if broker != event["broker"]
                }
            case "controller_elected":
                # The new controller has read and rewritten the epoch.
                self._by = {
                    (broker, znode): keys for (broker, znode), keys in self._by.items() if znode != znodes.MASTER_EPOCH
                }

    def _version_of(self, where: tuple[int, str]) -> int | None:
        """Return the mzxid of the znode to which a broker's rejections refer. It is the same for all of them."""
        return next(iter(self._by[where].values())).get("mzxid")

    def _note_applied(self, event: ConfigApplied) -> None:
        of_broker = self._applied.setdefault(event["broker"], {})
        merged = of_broker.pop(event["znode"], {}) | event.get("changed", {})
        if values := {name: value for name, value in merged.items() if value is not None}:
            of_broker[event["znode"]] = values

    def kept_values(self, broker: int, znode: str) -> Mapping[str, Any] | None:
        """Return the values that a broker uses for a znode of which it has rejected a part, and otherwise None."""
        return self._applied.get(broker, {}).get(znode, {}) if (broker, znode) in self._by else None

    def now(self, unreadable: Container[str] | None) -> list[RejectedSetting]:
        """Return the current rejections. `unreadable` has the paths of the invalid znodes, or is None if unknown."""
        return [
            {"broker": broker, "znode": znode, "key": event["key"], "value": event["value"], "reason": event["reason"]}
            for (broker, znode), keys in self._by.items()
            for event in keys.values()
            if unreadable is None or znode.startswith(_SETTINGS) or znode == znodes.MASTER_EPOCH or znode in unreadable
        ]
