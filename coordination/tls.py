"""Builds SSLContexts for servers and clients from ZooKeeper's `ssl.*` settings.

ZooKeeper counterparts: X509Util, ClientX509Util.

* Unsupported settings, such as revocation checks and Java key stores, are rejected rather than ignored.
* A private key from a PKCS#12 file is never written to disk unencrypted, and no error message contains a password.
* The protocol is TLS 1.3 unless the settings enable 1.2. Renegotiation and compression are disabled.
"""

import os
import ssl
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
lazy from tempfile import NamedTemporaryFile

lazy from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, PrivateFormat, pkcs12

from coordination.properties import items_of
from coordination.secret import Secret
from coordination.text_files import TextFileError, read_bytes, without_bom

NEED, WANT, NONE = "need", "want", "none"
_VERIFY = {NEED: ssl.CERT_REQUIRED, WANT: ssl.CERT_OPTIONAL, NONE: ssl.CERT_NONE}
_VERSIONS = {"TLSv1.2": ssl.TLSVersion.TLSv1_2, "TLSv1.3": ssl.TLSVersion.TLSv1_3}
TLS_13_SUITES = frozenset(
    f"TLS_{name}_SHA{size}"
    for name, size in (
        ("AES_128_GCM", 256),
        ("AES_256_GCM", 384),
        ("CHACHA20_POLY1305", 256),
        ("AES_128_CCM", 256),
        ("AES_128_CCM_8", 256),
    )
)
DEFAULT_PROTOCOLS = ("TLSv1.3",)  # as in ZooKeeper 3.9 on a recent Java (X509Util.defaultTlsProtocol)
PEM, PKCS12, JKS = "PEM", "PKCS12", "JKS"

_STORE_KEYS = ("location", "type", "password", "passwordPath")
KEYS = frozenset(
    (
        *(f"ssl.{store}.{key}" for store in ("keyStore", "trustStore") for key in _STORE_KEYS),
        "ssl.keyStore.keyLocation",
        "ssl.clientAuth",
        "ssl.clientHostnameVerification",
        "ssl.hostnameVerification",
        "ssl.protocol",
        "ssl.enabledProtocols",
        "ssl.ciphersuites",
        "ssl.crl",
        "ssl.ocsp",
        "ssl.context.supplier.class",
        "ssl.authProvider",
    )
)
"""The keys that `settings_from` reads."""


class TlsError(ValueError):
    """The TLS settings are invalid. The message gives the reason and suggests a fix."""


@dataclass(frozen=True, slots=True)
class TlsSettings:
    key_store: Path | None = None
    key_store_type: str = ""
    key_store_password: Secret | None = None
    private_key: Path | None = None
    """A separate private key file, for a PEM key store that contains only the certificate."""
    trust_store: Path | None = None
    trust_store_type: str = ""
    trust_store_password: Secret | None = None
    client_auth: str = NEED
    verify_host: bool = True
    """On outgoing connections, require the peer's certificate to match its host name."""
    verify_client_host: bool = False
    protocols: tuple[str, ...] = DEFAULT_PROTOCOLS
    ciphers: tuple[str, ...] = ()

    @property
    def files(self) -> tuple[Path, ...]:
        """The key store, private key and trust store files that are configured."""
        return tuple(each for each in (self.key_store, self.private_key, self.trust_store) if each is not None)


def settings_from(values: Mapping[str, str]) -> TlsSettings:
    """Parse the `ssl.*` settings, given without their `zookeeper.` prefix. Raise `TlsError` if one is invalid."""
    for key, why in (
        ("ssl.crl", "this server does not check revocation lists"),
        ("ssl.ocsp", "this server does not check revocation by OCSP"),
    ):
        if _true(values, key, "false"):
            raise TlsError(f"{key}=true: {why}. Set it to false")
    if values.get("ssl.context.supplier.class"):
        raise TlsError("ssl.context.supplier.class: this server loads no classes. Remove the line")
    if values.get("ssl.authProvider", "x509") != "x509":
        raise TlsError(f"ssl.authProvider={values['ssl.authProvider']}: this server has x509 only. Remove the line")
    client_auth = values.get("ssl.clientAuth", NEED).strip().lower() or NEED
    if client_auth not in _VERIFY:
        raise TlsError(f"ssl.clientAuth={client_auth}: use one of {', '.join(_VERIFY)}")
    key = "ssl.enabledProtocols" if values.get("ssl.enabledProtocols") else "ssl.protocol"
    protocols = items_of(values.get(key, ""))
    unsupported = [each for each in protocols if each not in _VERSIONS]
    if unsupported:
        raise TlsError(f"{key}: {', '.join(unsupported)} is not supported. Use {' or '.join(_VERSIONS)} or both")
    verify_host = _true(values, "ssl.hostnameVerification", "true")
    return TlsSettings(
        key_store=_path(values, "ssl.keyStore.location"),
        key_store_type=values.get("ssl.keyStore.type", "").upper(),
        key_store_password=_password(values, "ssl.keyStore"),
        private_key=_path(values, "ssl.keyStore.keyLocation"),
        trust_store=_path(values, "ssl.trustStore.location"),
        trust_store_type=values.get("ssl.trustStore.type", "").upper(),
        trust_store_password=_password(values, "ssl.trustStore"),
        client_auth=client_auth,
        verify_host=verify_host,
        verify_client_host=verify_host and _true(values, "ssl.clientHostnameVerification", "false"),
        protocols=protocols or (tuple(_VERSIONS) if values.get("ssl.ciphersuites") else DEFAULT_PROTOCOLS),
        ciphers=items_of(values.get("ssl.ciphersuites", "")),
    )


def _true(values: Mapping[str, str], key: str, default: str) -> bool:
    text = values.get(key, default).strip().lower()
    if text not in ("true", "false"):
        raise TlsError(f"{key}={values[key]} is neither true nor false. Correct it, or leave the line out")
    return text == "true"


def _path(values: Mapping[str, str], key: str) -> Path | None:
    text = values.get(key, "").strip()
    return Path(text) if text else None


def _password(values: Mapping[str, str], store: str) -> Secret | None:
    """Return a store's password: the content of the `<store>.passwordPath` file, or else `<store>.password`."""
    path = values.get(f"{store}.passwordPath", "").strip()
    if path:
        try:
            return Secret(without_bom(read_bytes(path)).strip())
        except TextFileError as error:
            raise TlsError(
                f"{store}.passwordPath={path}: {error.reason}. Correct the path, or give .password"
            ) from None
    text = values.get(f"{store}.password", "")
    return Secret(text.encode()) if text else None


# --- the context


def server_context(settings: TlsSettings) -> ssl.SSLContext:
    """Create the context for accepting TLS connections. Raise `TlsError` if a setting or file is invalid."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.options |= ssl.OP_CIPHER_SERVER_PREFERENCE
    context.verify_mode = _VERIFY[settings.client_auth]
    _configure(context, settings)
    return context


def client_context(settings: TlsSettings) -> ssl.SSLContext:
    """Create the context for outgoing TLS connections. Raise `TlsError` if a setting or file is invalid.

    The key store is optional, because a tool may have no certificate of its own.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = settings.verify_host
    _configure(context, settings)
    return context


def _configure(context: ssl.SSLContext, settings: TlsSettings) -> None:
    protocols = _set_ciphers(context, settings) if settings.ciphers else settings.protocols
    versions = sorted(_VERSIONS[each] for each in protocols)
    context.minimum_version, context.maximum_version = versions[0], versions[-1]
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_COMPRESSION
    # As in Java, trust every certificate in the trust store, even one that is not a root CA.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if settings.key_store is not None or context.protocol == ssl.PROTOCOL_TLS_SERVER:
        _load_key(context, settings)
    if context.verify_mode != ssl.CERT_NONE:
        _load_trust(context, settings)


def _set_ciphers(context: ssl.SSLContext, settings: TlsSettings) -> list[str]:
    """Select the cipher suites by their Java names. Return the enabled protocols that have a suite, as Java does."""
    newer = [name for name in settings.ciphers if name in TLS_13_SUITES]
    older = []
    for name in settings.ciphers:
        if name in newer:
            continue
        try:
            context.set_ciphers(_openssl_name(name))
        except ssl.SSLError:
            raise TlsError(f"ssl.ciphersuites: {name} is not supported. Choose others, or remove the line") from None
        older.append(_openssl_name(name))
    if older:
        context.set_ciphers(":".join(older))
    if newer:
        context.set_ciphersuites(":".join(newer))
    if protocols := [each for each in settings.protocols if (newer if each == "TLSv1.3" else older)]:
        return protocols
    raise TlsError(f"ssl.ciphersuites has no suite of {settings.protocols[0]}. Add one, or set ssl.enabledProtocols")


def _openssl_name(java: str) -> str:
    """Convert a name like TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 to ECDHE-RSA-AES128-GCM-SHA256."""
    keys, _, cipher = java.removeprefix("TLS_").partition("_WITH_")
    cipher = cipher.replace("AES_128", "AES128").replace("AES_256", "AES256").replace("_CBC", "")
    cipher = cipher.replace("CHACHA20_POLY1305_SHA256", "CHACHA20_POLY1305")
    return f"{'' if keys == 'RSA' else keys + '_'}{cipher}".replace("_", "-")


def _load_key(context: ssl.SSLContext, settings: TlsSettings) -> None:
    if settings.key_store is None:
        raise TlsError("secureClientPort is set and ssl.keyStore.location is not: name a PEM or PKCS#12 file there")
    where = f"ssl.keyStore.location={settings.key_store}"
    with _key_in_pem(settings.key_store, settings, where) as (path, pem_password):
        try:
            context.load_cert_chain(path, settings.private_key, password=lambda: pem_password)
        except ssl.SSLError as error:
            if error.reason in ("BAD_DECRYPT", "BAD_PASSWORD_READ") or "PEM lib" in str(error):
                why = "no private key with its certificate in it, or ssl.keyStore.password does not open it"
            else:
                why = f"{error.reason}"
            raise TlsError(f"{where}: {why}. It must hold the key and the certificate, in PEM or PKCS#12") from None
        except OSError as error:
            raise TlsError(f"ssl.keyStore.keyLocation={settings.private_key}: {error.strerror}. Correct it") from None


def _load_trust(context: ssl.SSLContext, settings: TlsSettings) -> None:
    if settings.trust_store is None:
        raise TlsError(
            f"ssl.clientAuth is {settings.client_auth} and ssl.trustStore.location is not set, so client certificates "
            "cannot be verified. Name a file with the certificate authorities, or set ssl.clientAuth=none"
        )
    where = f"ssl.trustStore.location={settings.trust_store}"
    data = _read(settings.trust_store, where)
    if _type_of(data, settings.trust_store_type, where) == PKCS12:
        data = trusted_in_pkcs12(data, settings.trust_store_password, where, "ssl.trustStore.password")
    try:
        context.load_verify_locations(cadata=data.decode("ascii", "ignore"))
    except ssl.SSLError, ValueError:
        raise TlsError(f"{where}: holds no certificates in PEM. Give the authorities' certificates") from None


def _read(path: Path, where: str) -> bytes:
    try:
        return without_bom(read_bytes(path))
    except TextFileError as error:
        raise TlsError(f"{where}: {error.reason}. Correct the path, or its permissions") from None


def _type_of(data: bytes, configured: str, where: str) -> str:
    """Detect whether a store is PEM or PKCS12. Raise `TlsError` for a Java key store, or if `configured` differs."""
    if data[:4] == b"\xfe\xed\xfe\xed":
        detected = JKS
    elif data[:1] == b"\x30":
        detected = PKCS12
    else:
        detected = PEM
    if detected == JKS or configured in (JKS, "BCFKS"):
        raise TlsError(
            f"{where}: a Java key store ({configured or detected}), which this server does not read. Convert it: "
            "keytool -importkeystore -srckeystore OLD.jks -destkeystore NEW.p12 -deststoretype PKCS12"
        )
    if configured and configured != detected:
        raise TlsError(f"{where}: the type given is {configured}, the file looks like {detected}. Correct one of them")
    return detected


@contextmanager
def _key_in_pem(key_store: Path, settings: TlsSettings, where: str) -> Iterator[tuple[str | Path, bytes]]:
    """Yield the path of a PEM file with the key store's key and certificates, and the password of that key.

    A PKCS#12 store is converted to an in-memory or temporary file.
    """
    data, password = _read(key_store, where), settings.key_store_password
    if _type_of(data, settings.key_store_type, where) == PEM:
        yield key_store, password.reveal() if password else b""
        return
    pem, pem_password = key_in_pkcs12(data, password, where, "ssl.keyStore.password")
    if hasattr(os, "memfd_create"):
        file: Any = os.fdopen(os.memfd_create("key-store"), "wb")
        path = f"/proc/self/fd/{file.fileno()}"
    else:  # pragma: no cover - a temporary file that only this user can read, with a random password
        file = NamedTemporaryFile()  # noqa: SIM115
        path = file.name
    with file:
        file.write(pem)
        file.flush()
        yield path, pem_password


def trusted_in_pkcs12(data: bytes, password: Secret | None, where: str, password_key: str) -> bytes:
    """Return the certificates of a PKCS#12 store in PEM. A `TlsError` names the store and its password as given."""
    store = _load_pkcs12(data, password, where, password_key)
    return _as_pem((*store.additional_certs, store.cert))


def key_in_pkcs12(data: bytes, password: Secret | None, where: str, password_key: str) -> tuple[bytes, bytes]:
    """Convert a PKCS#12 key store to PEM. Return the text and the random password that encrypts its key."""
    store = _load_pkcs12(data, password, where, password_key)
    if store.key is None or store.cert is None:
        raise TlsError(f"{where}: holds no private key with its certificate. Export both into it")
    pem_password = os.urandom(24).hex().encode()
    key = store.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(pem_password))
    return key + _as_pem((store.cert, *store.additional_certs)), pem_password


def _load_pkcs12(data: bytes, password: Secret | None, where: str, password_key: str) -> Any:
    try:
        return pkcs12.load_pkcs12(data, (password.reveal() if password else b"") or None)
    except ImportError:
        raise TlsError(
            f"{where}: a PKCS#12 file, and the package cryptography, which reads it, is not installed. "
            "Run pip install cryptography, or convert the file to PEM"
        ) from None
    except ValueError:
        raise TlsError(f"{password_key} does not open {where}, or that file is not PKCS#12") from None


def _as_pem(certificates: Iterable[Any]) -> bytes:
    return b"".join(each.certificate.public_bytes(Encoding.PEM) for each in certificates if each is not None)
