"""Tests for `ServiceInstance`, whose JSON must match Curator's byte for byte."""

from typing import Any

import pytest

from coordination.discovery.instance import ServiceInstance, ServiceType, decode, encode

# Written by Curator 5.7.1 (JsonInstanceSerializer). tests/peers repeats the comparison with a live Curator.
HEAD = b'{"name":"shop","id":"id-1","address":"10.0.0.1","port":80,"sslPort":null,"payload":'
TAIL = b',"registrationTimeUTC":1500000000000,"serviceType":"DYNAMIC","uriSpec":'
PARTS = (
    b'{"parts":[{"value":"scheme","variable":true},{"value":"://","variable":false},'
    b'{"value":"address","variable":true},{"value":"/x","variable":false}]}'
)
CASES: list[tuple[Any, str | None, bytes]] = [
    (None, None, HEAD + b"null" + TAIL + b"null}"),
    ("täxt", "{scheme}://{address}/x", HEAD + '"täxt"'.encode() + TAIL + PARTS + b"}"),
    (5, None, HEAD + b"5" + TAIL + b"null}"),
    (1 << 40, None, HEAD + b'["java.lang.Long",1099511627776]' + TAIL + b"null}"),
    (["a", 1], None, HEAD + b'["java.util.ArrayList",["a",1]]' + TAIL + b"null}"),
    (
        {"@class": "java.util.LinkedHashMap", "k": 1},
        None,
        HEAD + b'{"@class":"java.util.LinkedHashMap","k":1}' + TAIL + b"null}",
    ),
]


@pytest.mark.parametrize(("payload", "uri_spec", "written"), CASES)
def test_json(payload: Any, uri_spec: str | None, written: bytes) -> None:
    instance = ServiceInstance(
        "shop", "10.0.0.1", 80, id="id-1", payload=payload, registration_time_utc=1500000000000, uri_spec=uri_spec
    )
    assert encode(instance) == written
    assert decode(written) == instance


def test_a_disabled_instance_is_encoded_as_disabled() -> None:
    disabled = ServiceInstance("shop", "a", enabled=False, service_type=ServiceType.STATIC)
    assert decode(encode(disabled)) == disabled
    assert encode(disabled).endswith(b',"enabled":false}')


@pytest.mark.parametrize("value", [b"", b"[]", b"{}", b'{"name":"a/b","id":"1"}', b'{"name":"a","id":"1","port":"80"}'])
def test_invalid_instances_are_rejected(value: bytes) -> None:
    with pytest.raises(ValueError, match=r"."):
        decode(value)


def test_uris() -> None:
    shop = ServiceInstance("shop", "a", 80, uri_spec="{scheme}://{address}:{port}/{ name }/{[}{x}{]}{unknown}")
    assert shop.build_uri(x=5, port=81) == "http://a:81/shop/{5}"
    assert ServiceInstance("shop", "a", ssl_port=1, uri_spec="{scheme}:{ssl-port}").build_uri() == "https:1"
    with pytest.raises(ValueError, match="braces"):
        ServiceInstance("shop", "a", uri_spec="{a").build_uri()
