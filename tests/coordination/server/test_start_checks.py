"""`serve --check` refuses the files with which a server cannot start, and can run beside the old server."""

import socket
from itertools import islice
from pathlib import Path

import pytest

from coordination.cli import main
from coordination.ports import unused_ports

MEMBER = "dataDir=member\ninitLimit=5\nsyncLimit=2\nserver.2=127.0.0.1:{d}:{e}\n"
ADMIN = "admin.enableServer=true\nadmin.serverPort="


@pytest.fixture(autouse=True)
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("file", "member/myid", "odd/version-2", "both/version-2/log.1", "damaged/version-2/currentEpoch"):
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text("x" if name.endswith("Epoch") else "1")
    Path("damaged/myid").write_text("1")


def check(text: str, *options: str) -> int:
    ports = dict(zip("abcde", islice(unused_ports("127.0.0.1"), 5), strict=True))
    Path("zoo.cfg").write_text(f"dataDir=data\nclientPort={{a}}\n{text}\n".format(**ports))
    return main(["serve", "--check", "zoo.cfg", *options])


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("dataDir=file", "cannot use the data directory file"),
        ("dataLogDir=file/logs", "cannot use the data directory file/logs"),
        ("dataDir=odd", "cannot use the data directory odd"),
        ("dataDir=both\ndataLogDir=logs", "belongs in dataLogDir"),
        ("dataDir=C:\\temp", "would be taken literally"),
        ("log.dir=file/logs", "cannot be opened"),
        ("log.file=member", "is a directory"),
        ("audit.enable=true\nauditlog.file=file/audit", "cannot be opened"),
        ("clientPortAddress=a..b", "is not a host name"),
        (ADMIN + "{a}", "both clients and admin server"),
        (ADMIN + "{b}\nadmin.tokenFile=missing", "admin.tokenFile=missing cannot be read"),
        (MEMBER + "server.1=localhost:{a}:{c}", "both clients and other members"),
        (MEMBER + "server.1=127.0.0.1:{d}:{c}", "both have the address"),
        (MEMBER + "server.1=127.0.0.1:{b}:{c}\ndataDir=damaged", "not an epoch"),
    ],
)
def test_check_refuses_what_cannot_start(text: str, reason: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert check(text) == 2
    assert reason in capsys.readouterr().err


def test_check_passes_while_the_old_server_has_the_port_and_writes_nothing() -> None:
    with socket.create_server(("127.0.0.1", 0)) as old:
        assert check(f"clientPort={old.getsockname()[1]}\nlog.dir=logs") == 0
    assert not any(map(Path.exists, (Path("data"), Path("logs"))))


def test_a_member_finds_its_id_in_the_directory_of_the_option() -> None:
    assert check(MEMBER + "server.1=127.0.0.1:{b}:{c}\ndataDir=elsewhere", "--data", "member") == 0
