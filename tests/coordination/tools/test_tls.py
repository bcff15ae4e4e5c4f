"""Tests for the shell and `4lw` over TLS."""

import argparse
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme

from coordination.connect_string import parse
from coordination.tools.commands import add_tls_options, tls_context
from coordination.tools.shell.zkcli_client import Client
from tests.coordination.client.conftest import secure_server

from .conftest import Run


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    return trustme.CA()


@pytest.fixture
def secure(authority: trustme.CA, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[str]:
    """The address of a TLS server. The fixture's optional parameter sets `ssl.clientAuth`."""
    with secure_server(tmp_path, authority, getattr(request, "param", "none")) as server:
        yield server.connect


@pytest.fixture
def trusted(tmp_path: Path) -> Path:
    return tmp_path / "authority.pem"


@pytest.mark.processes
def test_a_session_over_tls(secure: str, trusted: Path) -> None:
    context = ssl.create_default_context(cafile=str(trusted))
    with Client(parse(secure), tls=context).start() as client:
        # The value is larger than a TLS record and than the socket buffer.
        value = bytes(range(256)) * 3000
        client.create("/a", value)
        assert client.get("/a")[0] == value
        for number in range(200):
            client.create(f"/a/{number}", b"")
        assert len(client.child_names("/a")) == 200


@pytest.mark.processes
def test_the_shell_over_tls(run: Run, secure: str, trusted: Path) -> None:
    assert run("cli", "-c", secure, "--tls-ca", trusted, "ls", "/zookeeper").out == "[config, quota]\n"
    assert run("4lw", "ruok", secure, "--tls-ca", trusted).out == "imok\n"


@pytest.mark.processes
def test_a_server_that_is_not_trusted(run: Run, secure: str, tmp_path: Path) -> None:
    other = tmp_path / "other.pem"
    trustme.CA().cert_pem.write_to_path(str(other))
    ran = run("cli", "-c", secure, "--tls-ca", other, "--connect-timeout", "500ms", "ls", "/")
    assert ran.code == 5
    assert "TLS: CERTIFICATE_VERIFY_FAILED" in ran.err


def test_a_missing_ca_file(run: Run) -> None:
    ran = run("cli", "-c", "127.0.0.1:1", "--tls-ca", "/nowhere.pem", "ls", "/")
    assert ran.code == 2
    assert "No such file" in ran.err


@pytest.mark.processes
@pytest.mark.parametrize("secure", ["need"], indirect=True)
def test_a_server_that_requires_a_client_certificate(
    run: Run, secure: str, trusted: Path, authority: trustme.CA, tmp_path: Path
) -> None:
    own = tmp_path / "own.pem"
    authority.issue_cert("client").private_key_and_cert_chain_pem.write_to_path(str(own))
    assert run("4lw", "ruok", secure, "--tls-ca", trusted).code != 0
    assert run("4lw", "ruok", secure, "--tls-ca", trusted, "--tls-cert", own).out == "imok\n"
    settings = tmp_path / "client.cfg"
    settings.write_text(
        "zookeeper.client.secure=true\n"
        "zookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty\n"
        f"zookeeper.ssl.keyStore.location={own}\nzookeeper.ssl.trustStore.location={trusted}\n"
    )
    assert run("cli", "-server", secure, "-client-configuration", settings, "ls", "/zookeeper").code == 0
    settings.write_text("zookeeper.client.secure=true\n")
    ran = run("cli", "-server", secure, "-client-configuration", settings, "ls", "/")
    assert (ran.code, "zookeeper.ssl.trustStore.location" in ran.err) == (2, True)


@pytest.mark.processes
@pytest.mark.parametrize("secure", ["need"], indirect=True)
def test_tls_key_names_a_separate_key_file(
    run: Run, secure: str, trusted: Path, authority: trustme.CA, tmp_path: Path
) -> None:
    identity = authority.issue_cert("client.example")
    certificate, key = tmp_path / "only-certificate.pem", tmp_path / "only-key.pem"
    identity.cert_chain_pems[0].write_to_path(str(certificate))
    identity.private_key_pem.write_to_path(str(key))
    command = ("4lw", "ruok", secure, "--tls-ca", trusted, "--tls-cert", certificate)
    assert "with its private key in the same file" in run(*command).err
    assert run(*command, "--tls-key", key).out == "imok\n"


@pytest.mark.parametrize(("option", "checks_hostname"), [("--tls", True), ("--tls --tls-no-hostname", False)])
def test_tls_no_hostname_disables_only_the_host_name_check(option: str, checks_hostname: bool) -> None:
    parser = argparse.ArgumentParser()
    add_tls_options(parser)
    context = tls_context(parser.parse_args(option.split()))
    assert context is not None
    assert (context.check_hostname, context.verify_mode) == (checks_hostname, ssl.CERT_REQUIRED)
