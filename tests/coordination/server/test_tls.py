"""Settings for TLS, the secure port and authentication: the valid combinations, and the errors for invalid ones."""

import runpy
import ssl
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

import coordination.tls
from coordination import tls
from coordination.auth.acl import generate_digest
from coordination.secret import Secret
from coordination.server.server_config import Config, build
from coordination.tls import TlsError, server_context

from .conftest import tls_settings


@pytest.mark.parametrize(
    "values",
    [
        {},
        {"keyStore_location": "FILE/cert.pem", "keyStore_keyLocation": "FILE/key.pem"},
        {"keyStore_location": "FILE/server.p12", "keyStore_password": "sesame"},
        {"keyStore_location": "FILE/server.p12", "keyStore_passwordPath": "FILE/password", "keyStore_type": "pkcs12"},
        {"keyStore_location": "FILE/locked.pem", "keyStore_password": "sesame", "keyStore_type": "PEM"},
        {"trustStore_location": "FILE/ca.p12", "trustStore_password": "sesame"},
        {"trustStore_location": "", "clientAuth": "none"},
        {"clientAuth": "WANT", "enabledProtocols": "TLSv1.3"},
        {"ciphersuites": "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"},
        {"protocol": "TLSv1.2", "ciphersuites": "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_AES_128_GCM_SHA256"},
        {"crl": "false", "ocsp": "false"},
    ],
)
def test_valid_settings(stores: Path, values: dict[str, str]) -> None:
    context = server_context(tls_settings(stores, **values))
    assert context.minimum_version >= ssl.TLSVersion.TLSv1_2
    assert context.options & ssl.OP_NO_RENEGOTIATION


@pytest.mark.parametrize(
    ("values", "said"),
    [
        ({"keyStore_location": ""}, "ssl.keyStore.location is not"),
        ({"keyStore_location": "FILE/absent.pem"}, "No such file"),
        ({"keyStore_location": "FILE/ca.pem"}, "no private key"),
        ({"keyStore_location": "FILE/empty.pem"}, "no private key"),
        ({"keyStore_location": "FILE/locked.pem"}, "ssl.keyStore.password"),
        ({"keyStore_location": "FILE/locked.pem", "keyStore_password": "wrong"}, "ssl.keyStore.password"),
        ({"keyStore_location": "FILE/server.p12", "keyStore_password": "wrong"}, "ssl.keyStore.password"),
        ({"keyStore_location": "FILE/server.p12", "keyStore_passwordPath": "FILE/absent"}, "ssl.keyStore.passwordPath"),
        ({"keyStore_location": "FILE/ca.p12", "keyStore_password": "sesame"}, "no private key"),
        ({"keyStore_location": "FILE/old.jks"}, "keytool -importkeystore"),
        ({"keyStore_type": "JKS"}, "keytool -importkeystore"),
        ({"keyStore_type": "PKCS12"}, "the file looks like PEM"),
        ({"keyStore_location": "FILE/cert.pem", "keyStore_keyLocation": "FILE/absent"}, "ssl.keyStore.keyLocation"),
        ({"trustStore_location": ""}, "ssl.trustStore.location is not set"),
        ({"trustStore_location": "FILE/empty.pem"}, "no certificates"),
        ({"trustStore_location": "FILE/old.jks"}, "keytool"),
        ({"trustStore_location": "FILE/ca.p12", "trustStore_password": "wrong"}, "ssl.trustStore.password"),
        ({"clientAuth": "maybe"}, "need, want, none"),
        ({"enabledProtocols": "TLSv1.1,TLSv1.2"}, "TLSv1.1"),
        ({"ciphersuites": "TLS_RSA_WITH_NONSENSE"}, "ssl.ciphersuites"),
        ({"ciphersuites": "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,NONE"}, "NONE is not supported"),
        ({"protocol": "TLSv1.3", "ciphersuites": "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"}, "has no suite of TLSv1.3"),
        ({"clientHostnameVerification": "yes"}, "neither true nor false"),
        ({"crl": "yes"}, "neither true nor false"),
        ({"crl": "true"}, "ssl.crl=true"),
        ({"ocsp": "true"}, "ssl.ocsp=true"),
        ({"context_supplier_class": "com.example.Mine"}, "loads no classes"),
    ],
)
def test_invalid_settings_are_rejected_by_name(stores: Path, values: dict[str, str], said: str) -> None:
    with pytest.raises(TlsError) as refused:
        server_context(tls_settings(stores, **values))
    assert said in str(refused.value)
    assert "sesame" not in str(refused.value)
    assert "wrong" not in str(refused.value).replace("wrong.", "")


def test_only_the_chosen_suites_are_offered(stores: Path) -> None:
    chosen = {"enabledProtocols": "TLSv1.2,TLSv1.3", "ciphersuites": "TLS_AES_128_GCM_SHA256"}
    context = server_context(tls_settings(stores, **chosen))
    offered = [suite["name"] for suite in context.get_ciphers() if suite["protocol"] == "TLSv1.3"]
    assert (offered, context.minimum_version) == (["TLS_AES_128_GCM_SHA256"], ssl.TLSVersion.TLSv1_3)


def test_the_repr_of_settings_has_no_password(stores: Path) -> None:
    shown = tls_settings(stores, keyStore_password="sesame", trustStore_password="sesame")
    assert shown.key_store_password == Secret(b"sesame")
    assert "sesame" not in repr(shown)


def test_pkcs12_without_the_package_cryptography(stores: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "cryptography.hazmat.primitives.serialization", None)
    tls = SimpleNamespace(**runpy.run_path(coordination.tls.__file__))  # a copy whose lazy imports are unresolved
    with pytest.raises(tls.TlsError, match="pip install cryptography"):
        tls.server_context(tls_settings(stores, keyStore_location="FILE/server.p12", keyStore_password="sesame"))


def test_java_names_of_cipher_suites_are_converted() -> None:
    assert tls._openssl_name("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384") == "ECDHE-RSA-AES256-GCM-SHA384"
    assert tls._openssl_name("TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256") == "ECDHE-RSA-AES128-SHA256"
    assert tls._openssl_name("TLS_RSA_WITH_AES_128_GCM_SHA256") == "AES128-GCM-SHA256"
    assert tls._openssl_name("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256") == "ECDHE-RSA-CHACHA20-POLY1305"


SASL = "org.apache.zookeeper.server.auth.SASLAuthenticationProvider"


def config(zoo_cfg: dict[str, str], properties: dict[str, str] | None = None, **options: object) -> Config:
    return build(zoo_cfg, properties or {}, {"in_memory": True, **options})


def test_without_client_port_there_is_only_the_secure_port() -> None:
    only = config({"secureClientPort": "2281"})
    assert (only.port, only.secure_port) == (None, 2281)
    assert config({"secureClientPort": "2281", "clientPort": "2182"}).port == 2182
    assert config({"secureClientPort": "2281"}, port=2183).port == 2183
    assert config({}).secure_port is None


def test_a_secure_port_enables_x509() -> None:
    assert "x509" in config({"secureClientPort": "2281"}).pipeline.auth.schemes
    assert "x509" not in config({}).pipeline.auth.schemes


def test_every_key_tls_reads_is_known() -> None:
    """`tls.KEYS` matches the keys that `settings_from` reads, as recorded by a spy mapping."""
    asked = set()

    class Values(dict[str, str]):
        def get(self, key: str, default: str = "") -> str:  # type: ignore[override]
            asked.add(key)
            return "true" if key == "ssl.clientHostnameVerification" else default

    tls.settings_from(Values())
    assert asked <= tls.KEYS
    assert {key for key in tls.KEYS if not key.startswith("ssl.context")} <= asked


@pytest.mark.parametrize(
    ("host", "client", "verifies"),
    [
        (None, None, False),
        (None, "true", True),
        ("true", "true", True),
        ("false", "true", False),
        ("true", None, False),
    ],
)
def test_client_hostname_checks(host: str | None, client: str | None, verifies: bool) -> None:
    """Client hostname checks are off by default. As in X509Util, ssl.hostnameVerification=false also disables them."""
    values = {"ssl.hostnameVerification": host, "ssl.clientHostnameVerification": client}
    settings = tls.settings_from({key: value for key, value in values.items() if value is not None})
    assert settings.verify_client_host is verifies


def test_the_repr_of_a_config_has_no_secrets() -> None:
    digest = generate_digest("super:planted")
    shown = repr(
        config(
            {"secureClientPort": "1", "ssl.keyStore.password": "planted-store"},
            {
                "zookeeper.DigestAuthenticationProvider.superDigest": digest,
                "zookeeper.SASLAuthenticationProvider.superPassword": "planted-sasl",
            },
        )
    )
    assert "planted" not in shown
    assert digest not in shown
