"""The causes of a broker's exit, and the check that prevents one of them."""

import errno
import resource
import shutil
from types import SimpleNamespace

import pytest

from brokerdemo.cluster.processes import exits, host
from brokerdemo.common.errors import ClusterError, errno_name


@pytest.mark.parametrize(
    ("exited", "failed", "free", "cause", "why"),
    [
        ({"code": 7}, {"errno": "EMFILE", "reason": "?"}, 10**9, "open_files", "ulimit -n was"),
        ({"code": 7}, {"errno": "ENOSPC", "reason": "?"}, 10**9, "full_disk", "the disk was full"),
        ({"code": 1}, None, 0, "full_disk", "the disk was full"),
        ({"code": 7}, {"errno": "EIO", "reason": "No space left"}, 10**9, "disk", "No space left"),
        ({"signal": "SIGSEGV"}, None, 0, "signal", "ended by SIGSEGV"),
        ({"code": 0}, None, 0, "signal", "a request to shut down"),
        ({"code": 4}, None, 10**9, "error", "error: the id is taken"),
    ],
)
def test_the_cause_of_an_exit_follows_from_facts(exited, failed, free, cause, why, tmp_path, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=free))
    (log := tmp_path / "stderr").write_text("error: the id is taken\n")
    explained = exits.explained(exited, failed, tmp_path, log)
    assert (explained["cause"], why in explained["why"]) == (cause, True)


def test_a_log_line_that_was_cut_short_is_not_quoted(tmp_path):
    (log := tmp_path / "log").write_text('{"event": "started"}\n{"event": "broker_gi')
    assert host.log_tail(log) == "started"


def test_the_errno_of_a_wrapped_error_is_found():
    wrapper = ValueError()
    wrapper.__context__ = OSError(errno.EMFILE, "")
    assert (errno_name(wrapper), errno_name(ValueError())) == ("EMFILE", None)


def test_the_check_of_open_files_counts_the_replicas(monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda _limit: (256, 256))
    assert host.check_open_files(3, 100)
    with pytest.raises(ClusterError) as raised:
        host.check_open_files(3, 300)
    assert "with 3 brokers of 300 replicas each, each process needs up to 452" in raised.value.why
