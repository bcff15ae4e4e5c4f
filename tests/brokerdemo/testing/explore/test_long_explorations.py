"""The options of `explore`, its progress, and resuming it, without a cluster."""

import json
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest

from brokerdemo.cli.explore_options import Options, new_exploration, resumed_exploration, save_progress
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.testing.explore.planning.destination import parse_point
from brokerdemo.testing.explore.reports import report
from brokerdemo.testing.explore.reports.description import described
from brokerdemo.testing.explore.scheduling.progress import ProgressEstimator
from brokerdemo.testing.explore.verdicts.outcomes import Results
from brokerdemo.testing.judge.verdict import Evidence
from tests.brokerdemo.testing.explore.simulated_pool import calibrated, sink
from tests.brokerdemo.testing.explore.simulated_shapes import failed_at_held_write

OPTIONS = Options(command="./sink", topic=["orders"], feed_from=["orders.txt"], destination="127.0.0.1:1", check="true")


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    Path("orders.txt").write_text("order {n}\n")


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"destination": "5432"}, "must be HOST:PORT"),
        ({"destination": "postgresql://anna:secret@127.0.0.1:5432"}, "must be HOST:PORT"),
        ({"destination": "127.0.0.1:0"}, "from 1 to 65535"),
        ({"destination": "", "at": ["Destination:after:drop"]}, "there is none"),
        ({"at": ["Destination:after:expel"]}, "not a fault of a destination"),
        ({"at": ["Destination:before:CONNECTION_REFUSED"]}, "needs a duration"),
        ({"setup": "psql -c 'drop"}, "not closed"),
        ({"feed_command": " "}, "it is empty"),
        ({"feed_command": "cat", "feed": "0"}, "at least one record"),
        ({"feed_command": "cat", "odd_input": True}, "odd input cannot be fed"),
    ],
)
def test_a_wrong_option_is_a_usage_error(changes, text):
    with pytest.raises(ClusterError, match=text) as raised:
        new_exploration(replace(OPTIONS, **changes))
    assert raised.value.code == Code.USAGE
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize("has_destination", [True, False])
async def test_a_sink_without_a_destination_is_told_what_was_not_tried(has_destination):
    exploration, _ = await calibrated(sink, has_check=True)
    exploration.subject = replace(
        exploration.subject, plan=replace(exploration.subject.plan, has_destination=has_destination)
    )
    not_tried = report.as_json(exploration)["not_tried"]
    assert ("a slow or failing destination (--destination)" in not_tried) is not has_destination


@pytest.fixture
def interrupted():
    exploration, failure = new_exploration(OPTIONS), described(failed_at_held_write())
    exploration.points, exploration.outcomes = [failure.point, parse_point("OffsetCommit:after:drop")], [failure]
    save_progress(exploration, OPTIONS)
    return exploration


@pytest.mark.parametrize("given", [OPTIONS, Options(), Options(jobs="2")])
def test_a_resumed_exploration_has_its_options_and_finished_points(interrupted, given, monkeypatch):
    if not given.command:
        monkeypatch.chdir("home")
    resumed, options = resumed_exploration(given, str(interrupted.directory))
    assert options == replace(OPTIONS, jobs=given.jobs)
    assert resumed.subject == interrupted.subject
    assert resumed.outcomes == interrupted.outcomes
    assert resumed.remaining == interrupted.points[1:]
    assert report.page(resumed) == report.page(interrupted)
    assert (interrupted.directory / "progress.json").stat().st_mode & 0o077 == 0


@pytest.mark.processes
def test_each_option_of_a_service_is_restored_from_its_stored_name(interrupted):
    stored = {"reads": ["orders"], "writes": ["invoices"], "id": ["key"], "group": "shop", "once": True, "filter": True}
    stored |= {"decode": "cat", "encode": "cat", "header": ["a=b"], "check": "false"}
    path = interrupted.directory / "progress.json"
    progress = json.loads(path.read_text())
    assert {*stored, "id_field", "feed_command", "key_delimiter", "accept"} <= progress["options"].keys()
    progress["options"] |= stored
    path.write_text(json.dumps(progress))
    service = resumed_exploration(Options(), str(path.parent))[0].subject.service
    assert (service.reads, service.writes, service.group, service.check) == (
        ("orders",),
        ("invoices",),
        "shop",
        "false",
    )
    assert (service.once, service.filters, service.decode, service.encode) == (True, True, "cat", "cat")
    assert service.id_of is not None
    assert service.feed.headers == (("a", b"b"),)


def test_settings_that_an_earlier_release_has_saved_with_their_comment_are_the_same(interrupted):
    save_progress(interrupted, replace(OPTIONS, set="KAFKA_BROKER_ID: 1  # the only one"))
    resumed, _ = resumed_exploration(replace(OPTIONS, set="KAFKA_BROKER_ID: 1 "), str(interrupted.directory))
    assert resumed.outcomes == interrupted.outcomes


@pytest.mark.parametrize(
    ("given", "file", "content", "text"),
    [
        (replace(OPTIONS, command="./other"), "", "", "the command is not as in"),
        (replace(OPTIONS, check=""), "", "", "--check is not as in"),
        (Options(once=True), "", "", "--once is not as in"),
        (Options(), "../../../orders.txt", "other {n}", "orders.txt has changed"),
        (Options(), "progress.json", "{", "is damaged"),
        (Options(), "progress.json", json.dumps({"schema": "another/2"}), "another version"),
    ],
)
def test_an_exploration_is_not_resumed_if_something_has_changed(interrupted, given, file, content, text):
    if file:
        (interrupted.directory / file).write_text(content)
    with pytest.raises(ClusterError, match=text):
        resumed_exploration(given, str(interrupted.directory))


@pytest.mark.parametrize(("saved", "in_file"), [("4", "4"), ("", "4"), ("4", "3")])
def test_an_unchanged_command_is_resumed_unless_the_file_has_replaced_its_kafka_version(interrupted, saved, in_file):
    save_progress(interrupted, replace(OPTIONS, kafka_version=saved))
    Path("brokerdemo.toml").write_text(f"kafka-version = {in_file}")
    with pytest.raises(ClusterError, match="the Kafka version") if in_file == "3" else nullcontext():
        assert resumed_exploration(OPTIONS, str(interrupted.directory))[1].kafka_version == saved


def test_the_password_of_sasl_is_not_saved(interrupted):
    save_progress(interrupted, replace(OPTIONS, sasl="ada:sesame"))
    assert "sesame" not in (interrupted.directory / "progress.json").read_text()
    with pytest.raises(ClusterError, match="--sasl is missing"):
        resumed_exploration(Options(), str(interrupted.directory))
    resumed, _ = resumed_exploration(Options(sasl="ada:sesame"), str(interrupted.directory))
    assert resumed.cluster.options.sasl == "ada:sesame"


@pytest.mark.parametrize("folder", [".", "missing", "orders.txt"])
def test_only_the_folder_of_an_exploration_can_be_resumed(folder):
    with pytest.raises(ClusterError, match="is not the folder of an exploration"):
        resumed_exploration(Options(), folder)


def test_the_estimate_counts_only_the_points_since_the_start_and_a_log_gets_few_lines():
    results = Results(points=[parse_point(f"Produce#{nth}:after:drop") for nth in range(1, 41)])

    def finish(points):
        survived = Evidence(is_triggered=True, is_finished=True, is_compared=True)
        results.outcomes += [results.outcome(point, survived, None, "") for point in results.remaining[:points]]

    finish(10)
    progress = ProgressEstimator(results, began_s=100, jobs=2)
    assert progress.opening() == "40 points, of which 30 are left to try"
    finish(1)
    assert progress.line_for_log(120) == "11 of 40 points, 0 failed, about 5 min left"
    finish(19)
    assert [progress.line_for_log(now_s) for now_s in (125, 140)] == ["", "30 of 40 points, 0 failed, about 20 s left"]
