"""`ServiceInstance`, and its JSON encoding, which matches Curator's x-discovery so that Java clients can share it.

The encoding was compared with Curator 5.7.1 (`tests/peers`). Curator uses Jackson, which adds type information to the
payload: a list becomes `["java.util.ArrayList", [...]]`, and an object may have an `@class` key.
"""

import json
import re
from dataclasses import dataclass, field
from enum import Enum
from typing import Any
from uuid import uuid4

from coordination.properties import JAVA_INT_MAX, PORT_MAX

JSON_DEPTH_MAX = 400  # leaves room for the recursion of whatever prints or copies a payload


class ServiceType(Enum):
    """Determines how long a registration lasts.

    Attributes:
        DYNAMIC: Removed when the session of the registering client ends.
        STATIC: Outlives the session. A discovery HTTP server removes it unless it is re-registered periodically.
        PERMANENT: Remains until it is unregistered.
        DYNAMIC_SEQUENTIAL: Like DYNAMIC, with a sequence number appended to the znode's name.
    """

    DYNAMIC = "DYNAMIC"
    STATIC = "STATIC"
    PERMANENT = "PERMANENT"
    DYNAMIC_SEQUENTIAL = "DYNAMIC_SEQUENTIAL"

    @property
    def is_dynamic(self) -> bool:
        """True if the registration ends with the session."""
        return self in (ServiceType.DYNAMIC, ServiceType.DYNAMIC_SEQUENTIAL)


@dataclass(frozen=True)
class ServiceInstance:
    """One running instance of a service.

    Attributes:
        name: The service name.
        address: The host name or IP address.
        port: The plaintext port, if any.
        ssl_port: The TLS port, if any.
        id: Identifies the instance within the service. The default is a random UUID.
        payload: Any JSON-serializable value.
        registration_time_utc: Milliseconds since the Unix epoch. If it is 0, `ServiceDiscovery.register` fills it in.
        service_type: How long the registration lasts.
        uri_spec: A template for `build_uri`, such as `{scheme}://{address}:{port}/api`.
        enabled: If false, `ServiceProvider` and the DNS server skip the instance.
    """

    name: str
    address: str
    port: int | None = None
    ssl_port: int | None = None
    id: str = field(default_factory=lambda: str(uuid4()))
    payload: Any = None
    registration_time_utc: int = 0
    service_type: ServiceType = ServiceType.DYNAMIC
    uri_spec: str | None = None
    enabled: bool = True

    def build_uri(self, **variables: object) -> str:
        """Return `uri_spec` with its placeholders filled in.

        The built-in placeholders are `scheme`, `name`, `id`, `address`, `port`, `ssl-port`, `registration-time-utc` and
        `service-type`. Write `{[}` and `{]}` for literal braces. A placeholder without a value is left empty.

        Args:
            **variables: Values for additional placeholders. They override the built-in ones.

        Raises:
            ValueError: The template has unbalanced braces.
        """
        known = {
            "scheme": "http" if self.ssl_port is None else "https",
            "name": self.name,
            "id": self.id,
            "address": self.address,
            "port": self.port,
            "ssl-port": self.ssl_port,
            "registration-time-utc": self.registration_time_utc,
            "service-type": self.service_type.value.lower(),
            "[": "{",
            "]": "}",
            **variables,
        }
        values = [known.get(text) if is_variable else text for text, is_variable in _parts(self.uri_spec or "")]
        return "".join(str(value) for value in values if value is not None)


def encode(instance: ServiceInstance) -> bytes:
    """Serialize an instance to the value of its znode.

    `enabled` is written only if it is false. Curator omits it by default, because old readers reject it.
    """
    record = {**fields_of(instance), "payload": _typed(instance.payload)}
    if instance.uri_spec is not None:
        parts = [{"value": text, "variable": is_variable} for text, is_variable in _parts(instance.uri_spec)]
        record["uriSpec"] = {"parts": parts}
    if not instance.enabled:
        record["enabled"] = False
    return json.dumps(record, separators=(",", ":"), ensure_ascii=False).encode()


def decode(value: bytes) -> ServiceInstance:
    """Parse the value of an instance's znode. Raise ValueError if it is not a valid instance."""
    try:
        record = json.loads(value)
        uri_spec = record.get("uriSpec")
        if uri_spec is not None:
            parts = uri_spec["parts"]
            record["uriSpec"] = "".join(f"{{{part['value']}}}" if part["variable"] else part["value"] for part in parts)
        return from_fields({**record, "payload": _untyped(record.get("payload"))})
    except (AttributeError, LookupError, TypeError, RecursionError) as error:
        raise ValueError(f"not a valid service instance: {error!r}") from None


def fields_of(instance: ServiceInstance) -> dict[str, Any]:
    """Return an instance's fields as a dict, with Curator's field names and order."""
    return {
        "name": instance.name,
        "id": instance.id,
        "address": instance.address,
        "port": instance.port,
        "sslPort": instance.ssl_port,
        "payload": instance.payload,
        "registrationTimeUTC": instance.registration_time_utc,
        "serviceType": instance.service_type.value,
        "uriSpec": instance.uri_spec,
    }


def from_fields(record: dict[str, Any]) -> ServiceInstance:
    """Build an instance from a dict with Curator's field names. Raise ValueError if a field is missing or invalid."""
    for name in ("name", "id"):
        if not isinstance(record.get(name), str) or not record[name] or "/" in record[name]:
            raise ValueError(f"the field {name} of a service instance must be a non-empty string without '/'")
    for name in ("address", "uriSpec"):
        if not isinstance(record.get(name), str | None):
            raise ValueError(f"the field {name} of a service instance must be a string")
    for name in ("port", "sslPort", "registrationTimeUTC"):
        if not isinstance(record.get(name), int | None):
            raise ValueError(f"the field {name} of a service instance must be an integer")
    return ServiceInstance(
        name=record["name"],
        id=record["id"],
        address=record.get("address") or "",
        port=record.get("port"),
        ssl_port=record.get("sslPort"),
        payload=record.get("payload"),
        registration_time_utc=record.get("registrationTimeUTC") or 0,
        service_type=ServiceType(record.get("serviceType") or "DYNAMIC"),
        uri_spec=record.get("uriSpec"),
        enabled=record.get("enabled", True),
    )


def check_json(value: Any) -> Any:
    """Return a parsed JSON value. Raise ValueError if it could not be served as JSON again."""
    level = [value]
    for _ in range(JSON_DEPTH_MAX + 1):
        if not (containers := [each for each in level if isinstance(each, dict | list)]):
            json.dumps(value, allow_nan=False)
            return value
        level = [item for each in containers for item in (each.values() if isinstance(each, dict) else each)]
    raise ValueError(f"JSON is nested deeper than the limit of {JSON_DEPTH_MAX} levels")


def check_ports(instance: ServiceInstance) -> ServiceInstance:
    """Return `instance` unchanged. Raise ValueError if a port or the registration time is out of range."""
    for port in (instance.port, instance.ssl_port):
        if port is not None and not 0 < port <= PORT_MAX:
            raise ValueError(f"{port} is not a port; a port is 1 to 65535")
    if abs(instance.registration_time_utc) >= 1 << 63:
        raise ValueError("registrationTimeUTC is too large; it is the time in ms since 1970")
    return instance


def _parts(uri_spec: str) -> list[tuple[str, bool]]:
    """Split a URI template into (text, is_variable) pairs."""
    matches = re.findall(r"\{([^{}]*)\}|([^{}]+)", uri_spec)
    if "".join(text or f"{{{name}}}" for name, text in matches) != uri_spec:
        raise ValueError(f"the braces of the URI template {uri_spec!r} do not match")
    return [(text, False) if text else (name.strip(), True) for name, text in matches]


def _typed(payload: Any) -> Any:
    if isinstance(payload, list):
        return ["java.util.ArrayList", payload]
    if isinstance(payload, int) and abs(payload) > JAVA_INT_MAX:
        return ["java.lang.Long", payload]
    return payload


def _untyped(payload: Any) -> Any:
    if isinstance(payload, list) and len(payload) == 2 and str(payload[0]).startswith("java."):
        return payload[1]
    return payload
