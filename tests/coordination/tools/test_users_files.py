"""Tests that the tools read scripts, passwords and member lists in the encodings that editors produce."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from coordination.tools.shell.verb import VerbError
from coordination.tools.shell.verbs_write import _members_in

from .conftest import Run

encodings = pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])


@encodings
def test_a_script_with_comments(cli: Run, top: str, encoding: str) -> None:
    script = f"#!/usr/bin/env coordination cli\r\nset {top} #\xfc\r\n  # set {top} no\r\nget {top}"
    ran = cli(stdin=script.encode(encoding))
    assert (ran.code, ran.err, ran.out.splitlines()[-1]) == (0, "", "#\xfc")


@encodings
def test_the_digest_of_a_file(run: Run, encoding: str) -> None:
    assert run("digest", "-", stdin="super:test\r\n".encode(encoding)).out == "super:D/InIHSb7yEEbrWz8b9l71RjZJU=\n"


@encodings
def test_reconfig_skips_no_member_of_its_file(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "members"
    file.write_text("server.1=a:1:2;3\r\n# old\r\ntickTime=1\r\nserver.2 : b:1:2;3", encoding)
    assert _members_in(str(file)) == "server.1=a:1:2;3,server.2=b:1:2;3"
    file.write_text("server.1=a:1:2;3\nServer.2=b:1:2;3", encoding)
    with pytest.raises(VerbError, match=r"members:2: Server\.2 is not"):
        _members_in(str(file))


@pytest.mark.parametrize("command", [("cli", "ls", "/"), ("counter", "/a"), ("4lw", "ruok")])
@pytest.mark.parametrize("option", ["--tls-ca", "--tls-cert"])
@pytest.mark.parametrize("content", [None, "", "text"])
def test_an_unusable_certificate_is_named(run: Run, tmp_path: Path, command, option: str, content) -> None:
    if content is not None:
        (tmp_path / "mine.pem").write_text(content)
    ran = run(command[0], option, tmp_path / "mine.pem", *command[1:])
    assert ran.code
    assert "mine.pem: " in ran.err


@pytest.mark.processes
def test_a_path_that_the_locale_cannot_represent_is_refused(tmp_path: Path) -> None:
    (tmp_path / "zoo.cfg").write_text(f"dataDir={tmp_path}/zürich\n", "utf-8")
    command = [sys.executable, "-m", "coordination", "serve", "--check", tmp_path / "zoo.cfg"]
    ascii_locale = os.environ | {"LC_ALL": "C", "PYTHONUTF8": "0"}
    ran = subprocess.run(command, env=ascii_locale, capture_output=True, text=True)
    assert (ran.returncode, "PYTHONUTF8=1" in ran.stderr) == (2, True)
