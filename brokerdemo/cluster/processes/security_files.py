"""Files for the brokers' secure ports: a certificate made for this cluster, users, and ready settings for clients.

They lie in a directory that only this user may read. The private key of the authority is never written: each start of a
cluster makes a new one.
"""

import os
import shutil
import socket
from collections.abc import Sequence
from pathlib import Path

from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.errors import ClusterError, Code
from brokerdemo.settings.startup import CERTIFICATE, USERS

CA = "ca.pem"
CLIENT = "client.properties"
JAVA_CLIENT = "java-client.properties"
_MECHANISM = "SCRAM-SHA-256"


def make(directory: Path, names: Sequence[str], options: UpOptions) -> None:
    """Write what the brokers read. ClusterError 7 without the package that makes certificates."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(mode=0o700, parents=True)
    if options.sasl:
        _write(directory / USERS, options.sasl.replace(",", "\n") + "\n")
    if options.tls:
        try:
            import trustme
        except ModuleNotFoundError:
            raise ClusterError(
                Code.ENVIRONMENT, "there is no package that makes certificates", "", "pip install 'brokerdemo[tls]'"
            ) from None
        authority = trustme.CA(organization_name="brokerdemo")
        own = dict.fromkeys(name for name in [*names, "localhost", "127.0.0.1", "::1"] if name not in ("0.0.0.0", "::"))
        try:
            certificate = authority.issue_cert(*own | {socket.gethostname(): None})
        except ValueError:  # the machine's name is not a DNS name, as `anna_laptop`; clients are not told to use it
            try:
                certificate = authority.issue_cert(*own)
            except ValueError:
                what, why = f"a certificate cannot have the name {names[-1]}", "it may have letters, digits, - and dots"
                raise ClusterError(Code.USAGE, what, why, "--advertise with another name or an IP address") from None
        _write(directory / CERTIFICATE, certificate.private_key_and_cert_chain_pem.bytes().decode())
        _write(directory / CA, authority.cert_pem.bytes().decode())


def write_client_settings(directory: Path, addresses: Sequence[str], options: UpOptions) -> str:
    """Write the settings of librdkafka's and of Java's clients; the name of the protocol."""
    protocol = ("SASL_" if options.sasl else "") + ("SSL" if options.tls else "PLAINTEXT")
    common = {"bootstrap.servers": ",".join(addresses), "security.protocol": protocol}
    own, java = dict(common), dict(common)
    if options.tls:
        own["ssl.ca.location"] = os.fspath(directory / CA)
        java |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": os.fspath(directory / CA)}
    if options.sasl:
        user, _, password = options.sasl.split(",")[0].partition(":")
        own |= {"sasl.mechanism": _MECHANISM, "sasl.username": user, "sasl.password": password}
        module = "org.apache.kafka.common.security.scram.ScramLoginModule"
        quoted = password.replace("\\", "\\\\").replace('"', '\\"')
        java["sasl.mechanism"] = _MECHANISM
        # Java reads a backslash twice: in the file of properties, and in the quoted password.
        config = f'{module} required username="{user}" password="{quoted}";'
        java["sasl.jaas.config"] = config.replace("\\", "\\\\")
    for name, settings in ((CLIENT, own), (JAVA_CLIENT, java)):
        _write(directory / name, "".join(f"{key}={value}\n" for key, value in settings.items()))
    return protocol


def read_client_settings(directory: Path) -> dict[str, str]:
    """The settings of librdkafka's clients; empty for a cluster without secure ports."""
    try:
        lines = (directory / CLIENT).read_text().splitlines()
    except FileNotFoundError:
        return {}
    return dict(line.split("=", 1) for line in lines)


def _write(path: Path, content: str) -> None:
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w", encoding="utf-8") as file:
        file.write(content)
