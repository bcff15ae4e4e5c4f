"""Compares TLS and x509 on this server and Apache ZooKeeper: which clients may connect, and with which identities."""

import datetime
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import pkcs12
from cryptography.x509.oid import NameOID

from coordination.testing import apache, server
from coordination.testing.raw_client import RawClient
from coordination.wire import opcodes, replies, requests
from coordination.wire.opcodes import PERM_ALL
from coordination.wire.records import Acl

pytestmark = pytest.mark.peers

CN, ORG, UNIT, COUNTRY = (
    NameOID.COMMON_NAME,
    NameOID.ORGANIZATION_NAME,
    NameOID.ORGANIZATIONAL_UNIT_NAME,
    NameOID.COUNTRY_NAME,
)
NAMES: list[list[tuple[x509.ObjectIdentifier, str]]] = [
    [(CN, "alice")],
    [(COUNTRY, "DE"), (ORG, "Acme"), (UNIT, "R&D"), (CN, "alice")],
    [(CN, 'a,b+c"d\\e<f>g;h#i=j')],
    [(CN, "#lead"), (ORG, "  spaces  ")],
    [(CN, "Jürgen 漢"), (ORG, "in  side")],
    [(NameOID.DOMAIN_COMPONENT, "org"), (NameOID.USER_ID, "u"), (NameOID.STREET_ADDRESS, "1 Road")],
    [(NameOID.EMAIL_ADDRESS, "a@b"), (NameOID.SERIAL_NUMBER, "7"), (NameOID.SURNAME, "s"), (CN, "x")],
    [(NameOID.LOCALITY_NAME, "l"), (NameOID.STATE_OR_PROVINCE_NAME, "st"), (CN, "tab\there")],
]


class Authority:
    """A certificate authority, with its certificates as files."""

    def __init__(self, directory: Path, name: str) -> None:
        self.directory = directory
        self.name = x509.Name([x509.NameAttribute(CN, name)])
        self.key = rsa.generate_private_key(65537, 2048)
        self.certificate = self._sign(self.name, self.key, True)
        self.path = directory / f"{name}.pem"
        self.path.write_bytes(self.certificate.public_bytes(serialization.Encoding.PEM))

    def _sign(self, name: x509.Name, key: rsa.RSAPrivateKey, ca: bool) -> x509.Certificate:
        now = datetime.datetime.now(datetime.UTC)
        names = [x509.DNSName("localhost")]
        return (
            x509.CertificateBuilder()
            .subject_name(name)
            .issuer_name(self.name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(days=1))
            .not_valid_after(now + datetime.timedelta(days=1))
            .add_extension(x509.BasicConstraints(ca=ca, path_length=None), critical=True)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .sign(self.key, hashes.SHA256())
        )

    def issue(self, file: str, *names: tuple[x509.ObjectIdentifier, str]) -> Path:
        """Write a PKCS#8 key and its certificate to one PEM file, and to a PKCS#12 file with the password `sesame`."""
        key = rsa.generate_private_key(65537, 2048)
        certificate = self._sign(x509.Name([x509.NameAttribute(oid, value) for oid, value in names]), key, False)
        encoding, plain = serialization.Encoding.PEM, serialization.NoEncryption()
        path = self.directory / f"{file}.pem"
        path.write_bytes(
            key.private_bytes(encoding, serialization.PrivateFormat.PKCS8, plain) + certificate.public_bytes(encoding)
        )
        locked = serialization.BestAvailableEncryption(b"sesame")
        path.with_suffix(".p12").write_bytes(
            pkcs12.serialize_key_and_certificates(b"key", key, certificate, [self.certificate], locked)
        )
        return path


@contextmanager
def both(tmp_path: Path, settings: dict[str, str], properties: dict[str, str]) -> Iterator[list[int]]:
    """Start both servers with a secure port each, and yield these ports."""
    reason = apache.why_unavailable()
    if reason:
        pytest.skip(reason)
    ports = apache.free_ports(2)
    ours = {**settings, "secureClientPort": str(ports[0])}
    (tmp_path / "zoo.cfg").write_text("".join(f"{key}={value}\n" for key, value in ours.items()))
    (tmp_path / "props").write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
    options = ["--config", str(tmp_path / "zoo.cfg"), "--props", str(tmp_path / "props")]
    theirs = {
        **settings,
        "secureClientPort": str(ports[1]),
        "serverCnxnFactory": "org.apache.zookeeper.server.NettyServerCnxnFactory",
    }
    flags = [f"-D{key}={value}" for key, value in properties.items()]
    with ExitStack() as stack:
        stack.enter_context(server.serve(options=options))
        stack.enter_context(apache.standalone(settings=theirs, jvm=[*apache.QUICK_JVM, *flags]))
        yield ports


def client_context(trust: Path, identity: Path | None, version: ssl.TLSVersion) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(trust)
    context.minimum_version = context.maximum_version = version
    if identity is not None:
        context.load_cert_chain(identity)
    return context


def identities(port: int, context: ssl.SSLContext) -> tuple[list[tuple[str, str]], list[int]] | str:
    """Return the client's identities, and the error codes from creating and reading znodes with x509 ACLs.

    One ACL names the client's own subject, and the other a different one.
    """
    try:
        with RawClient(port, host="localhost", tls=context) as client:
            infos = client.call(requests.WhoAmI(0)).decode(replies.identities)
            mine = next((user for scheme, user in infos if scheme == "x509"), "CN=nobody")
            codes = []
            for path, name in (("/mine", mine), ("/other", "CN=other")):
                acl = (Acl(PERM_ALL, "x509", name),)
                codes += client.error_codes(requests.Create(0, opcodes.CREATE, path, b"", acl, opcodes.EPHEMERAL))
                codes += client.error_codes(requests.GetData(0, path, False))
            return sorted(infos), codes
    except OSError, ssl.SSLError:
        return "refused"


@pytest.mark.parametrize("client_auth", ["need", "want", "none"])
def test_both_servers_admit_the_same_clients_with_the_same_identities(tmp_path: Path, client_auth: str) -> None:
    ours, theirs = Authority(tmp_path, "authority"), Authority(tmp_path, "stranger")
    settings = {
        "ssl.keyStore.location": str(ours.issue("server", (CN, "localhost"))),
        "ssl.trustStore.location": str(ours.path),
        "ssl.clientAuth": client_auth,
    }
    if client_auth == "need":
        settings["ssl.enabledProtocols"] = "TLSv1.2,TLSv1.3"
    clients: dict[str, Path | None] = {"nobody": None, "stranger": theirs.issue("strange", (CN, "alice"))}
    clients |= {str(names): ours.issue(f"client-{number}", *names) for number, names in enumerate(NAMES)}
    super_user = {"zookeeper.X509AuthenticationProvider.superUser": "CN=alice"}
    with both(tmp_path, settings, super_user) as ports:
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            for who, identity in clients.items():
                context = client_context(ours.path, identity, version)
                mine, real = (identities(port, context) for port in ports)
                assert mine == real, who
                if client_auth == "need":
                    assert (mine == "refused") == (who in ("nobody", "stranger"))


def test_pkcs12_stores_of_java(tmp_path: Path) -> None:
    """Both servers can read the same file."""
    ours = Authority(tmp_path, "authority")
    store = ours.issue("server", (CN, "localhost")).with_suffix(".p12")
    identity = ours.issue("client", (CN, "alice"))
    settings = {
        "ssl.keyStore.location": str(store),
        "ssl.keyStore.password": "sesame",
        "ssl.trustStore.location": str(ours.path),
    }
    with both(tmp_path, settings, {}) as ports:
        context = client_context(ours.path, identity, ssl.TLSVersion.TLSv1_3)
        mine, real = (identities(port, context) for port in ports)
        assert mine == real
        assert mine != "refused"
