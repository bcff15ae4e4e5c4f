"""A service instance, and its JSON as Curator's x-discovery writes it, so that Java programs and ours see each other.

The JSON was compared with Curator 5.7.1 (`tests/peers`). Curator writes with Jackson, whose type information shows in
the payload: a list is `["java.util.ArrayList", [...]]`, and an object may have a key `@class`.
"""

import json
import re
from dataclasses import dataclass, field
from enum import Enum
from typing import Any
from uuid import uuid4

JAVA_INT_MAX = 2**31 - 1


class ServiceType(Enum):
    """DYNAMIC instances vanish with the session of the program that registered them. The others stay until they are
    unregistered; a discovery server may delete STATIC ones that were not registered again for a while.
    """

    DYNAMIC = "DYNAMIC"
    STATIC = "STATIC"
    PERMANENT = "PERMANENT"
    DYNAMIC_SEQUENTIAL = "DYNAMIC_SEQUENTIAL"

    @property
    def is_dynamic(self) -> bool:
        return self in (ServiceType.DYNAMIC, ServiceType.DYNAMIC_SEQUENTIAL)


@dataclass(frozen=True)
class ServiceInstance:
    """One place where a service runs. `payload` is anything that JSON can say.

    `uri_spec` is a template such as `{scheme}://{address}:{port}/api`, filled in by `build_uri`.
    """

    name: str
    address: str
    port: int | None = None
    ssl_port: int | None = None
    id: str = field(default_factory=lambda: str(uuid4()))
    payload: Any = None
    registration_time_utc: int = 0  # ms since 1970; set by `ServiceDiscovery.register` if it is 0
    service_type: ServiceType = ServiceType.DYNAMIC
    uri_spec: str | None = None
    enabled: bool = True

    def build_uri(self, **variables: object) -> str:
        """The URI of this instance; `variables` add to the fields of the template and override them."""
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
    """The value of the instance's znode. Curator leaves out `enabled` by default, because old readers reject it; here
    it is written if it is false.
    """
    record = {**fields_of(instance), "payload": _typed(instance.payload)}
    if instance.uri_spec is not None:
        parts = [{"value": text, "variable": is_variable} for text, is_variable in _parts(instance.uri_spec)]
        record["uriSpec"] = {"parts": parts}
    if not instance.enabled:
        record["enabled"] = False
    return json.dumps(record, separators=(",", ":"), ensure_ascii=False).encode()


def decode(value: bytes) -> ServiceInstance:
    """Raises ValueError for what is no service instance."""
    try:
        record = json.loads(value)
        uri_spec = record.get("uriSpec")
        if uri_spec is not None:
            parts = uri_spec["parts"]
            record["uriSpec"] = "".join(f"{{{part['value']}}}" if part["variable"] else part["value"] for part in parts)
        return from_fields({**record, "payload": _untyped(record.get("payload"))})
    except (AttributeError, LookupError, TypeError, RecursionError) as error:
        raise ValueError(f"this is no service instance: {error!r}") from None


def fields_of(instance: ServiceInstance) -> dict[str, Any]:
    """The fields under Curator's names and in its order."""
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
    """The opposite of `fields_of`. Raises ValueError, with the field that is missing or wrong."""
    for name in ("name", "id"):
        if not isinstance(record.get(name), str) or not record[name] or "/" in record[name]:
            raise ValueError(f"the field {name} of a service instance is a text without / that is not empty")
    for name in ("address", "uriSpec"):
        if not isinstance(record.get(name), str | None):
            raise ValueError(f"the field {name} of a service instance is a text")
    for name in ("port", "sslPort", "registrationTimeUTC"):
        if not isinstance(record.get(name), int | None):
            raise ValueError(f"the field {name} of a service instance is a whole number")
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


def check_ports(instance: ServiceInstance) -> ServiceInstance:
    """Return an instance that is to be registered. Raise ValueError if one of its numbers is out of range."""
    for port in (instance.port, instance.ssl_port):
        if port is not None and not 0 < port < 65536:
            raise ValueError(f"{port} is not a port; a port is 1 to 65535")
    if abs(instance.registration_time_utc) >= 1 << 63:
        raise ValueError("registrationTimeUTC is too large; it is the time in ms since 1970")
    return instance


def _parts(uri_spec: str) -> list[tuple[str, bool]]:
    """(text, whether it names a variable), in order."""
    found = re.findall(r"\{([^{}]*)\}|([^{}]+)", uri_spec)
    if "".join(text or f"{{{name}}}" for name, text in found) != uri_spec:
        raise ValueError(f"the braces of the URI template {uri_spec!r} do not match")
    return [(text, False) if text else (name.strip(), True) for name, text in found]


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
