"""The setup and the feed command with a scripted cluster, and the experiment that shows runs to be isolated."""

import re
from collections import defaultdict
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import count
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.errors import Code, cause
from brokerdemo.testing.explore.planning.destination import parse_point
from brokerdemo.testing.explore.planning.plan import Plan
from brokerdemo.testing.explore.running import execution
from brokerdemo.testing.explore.running.execution import Execution, SetupError, Subject
from brokerdemo.testing.explore.scheduling.controls import Controls
from brokerdemo.testing.explore.scheduling.runner_pool import HeadStart
from brokerdemo.testing.explore.verdicts.clean_runs import CleanRuns
from brokerdemo.testing.explore.verdicts.evidence import evidence_of
from brokerdemo.testing.explore.zookeeper.server import Server
from brokerdemo.testing.harness.programs.feed import Feed
from brokerdemo.testing.harness.programs.service_spec import ServiceSpec
from tests.brokerdemo.testing.explore.scripted_kafka import ScriptedKafka
from tests.brokerdemo.testing.explore.simulated_service import REJECTED, Service, healthy
from tests.brokerdemo.testing.explore.simulated_shapes import NUMBERS, OFFERED, learned, ship


class KafkaForCommands(ScriptedKafka):
    def begin_history(self):
        pass

    def access_without_faults(self, nursery):
        return "127.0.0.1:2", {}


@pytest.fixture
def execute(tmp_path, monkeypatch):
    """Run commands that leave their observations in the file `log`, and return its lines."""
    numbers = count()
    for name in ("BROKERDEMO_RUN", "BROKERDEMO_PORT", "BROKERDEMO_DESTINATION"):
        monkeypatch.delenv(name, raising=False)

    async def execute(command, inputs=(), feed_command="", check="", service=None, **options):
        options["service"] = replace(service or ServiceSpec(), deliver=feed_command, check=check)
        plan = Plan(within_ns=NS_PER_S // 10, inputs=inputs, has_feed_command=bool(inputs))
        subject, run = Subject(command=command, plan=plan, **options), CleanRuns(plan).new_run(None, 2)
        run.directory = tmp_path / f"run-{next(numbers)}"
        (run.directory / "work").mkdir(parents=True)
        async with trio.open_nursery() as nursery:
            execution = Execution(run, (), subject, KafkaForCommands(run), Server(), trio.CapacityLimiter(1), nursery)
            if subject.setup:
                await execution.set_up()
            await execution.execute()
            nursery.cancel_scope.cancel()
        execute.run = run
        return (run.directory / "work/log").read_text().splitlines()

    return execute


SHOW = "echo $BROKERDEMO_RUN $BROKERDEMO_PORT $BROKERDEMO_DESTINATION {destination} >> log"


@pytest.mark.processes
async def test_all_commands_share_the_name_and_the_port_and_only_the_program_gets_the_proxy(execute):
    options = {"setup": SHOW, "feed_command": SHOW, "check": SHOW, "destination": ("127.0.0.1", 1)}
    setup, feed, program, check = (line.split() for line in await execute(SHOW, OFFERED[:1], **options))
    assert setup == feed == check == [*program[:2], "127.0.0.1:1", "127.0.0.1:1"]
    assert program[2] == program[3] != "127.0.0.1:1"
    assert re.fullmatch("[a-z][a-z0-9_]{,20}", program[0])
    assert {*(await execute(SHOW))[0].split()}.isdisjoint(program)


@pytest.mark.processes
async def test_variables_of_the_user_and_a_literal_placeholder_stay_as_they_are(execute, monkeypatch):
    for name in ("RUN", "PORT", "DESTINATION"):
        monkeypatch.setenv(f"BROKERDEMO_{name}", name.lower())
    assert await execute(SHOW) == ["run port destination {destination}"]


@pytest.mark.processes
async def test_the_setup_and_the_feed_command_get_copies_of_the_files_that_they_name(execute, tmp_path):
    for name in ("first.txt", "second.txt"):
        (tmp_path / name).write_text(f"{name}\n")
    options = {"setup": "mv first.txt log", "feed_command": "cat second.txt >> log; rm second.txt", "origin": tmp_path}
    assert await execute("true", OFFERED[:1], **options) == ["first.txt", "second.txt"]
    assert (tmp_path / "first.txt").exists()
    assert (tmp_path / "second.txt").exists()


@pytest.mark.processes
@pytest.mark.parametrize(("setup", "lines"), [("", ["old", "100001"]), (": > app.log", ["100001"])])
async def test_the_program_and_the_check_read_the_file_that_the_feed_command_writes(execute, tmp_path, setup, lines):
    (tmp_path / "app.log").write_text("old\n")
    options = {"setup": setup, "feed_command": "cat >> app.log", "check": "cat app.log >> log", "origin": tmp_path}
    assert await execute("cat app.log >> log", OFFERED[:1], **options) == 2 * lines
    assert (tmp_path / "app.log").read_text() == "old\n"


@pytest.mark.processes
async def test_a_record_is_offered_until_it_is_accepted(execute):
    feed = Feed(((b"anna", b"order {n}"),))
    offer = "cat >> log; test -e up"
    program = "touch up; until grep -q 100002 log; do sleep 0.02; done"
    lines = await execute(program, OFFERED[:2], feed_command=offer, service=ServiceSpec(feed=feed, key_delimiter=":"))
    assert set(lines[:-1]) == {"anna:order 100001"}
    assert len(lines) > 2
    assert lines[-1] == "anna:order 100002"


@pytest.mark.processes
@pytest.mark.parametrize(
    ("options", "code", "text"),
    [
        ({"setup": "echo no such table; exit 3"}, Code.SCENARIO_BROKEN, "the setup failed\n  no such table"),
        ({"setup": "sleep 600"}, Code.SCENARIO_BROKEN, "the setup had not ended"),
        ({"feed_command": "no-such-command $X", "inputs": OFFERED}, Code.USAGE, "no-such-command"),
        ({"feed_command": "no-such-command", "inputs": OFFERED}, Code.USAGE, "no-such-command"),
    ],
)
async def test_a_command_that_cannot_do_its_work_is_an_error(execute, monkeypatch, options, code, text):
    if "sleep" in options.get("setup", ""):
        monkeypatch.setattr(execution, "CHECK_WITHIN_S", 0)
    else:
        monkeypatch.setattr(execution, "CHECK_WITHIN_S", 600)
    with pytest.raises(ExceptionGroup) as raised:
        await execute("sleep 600", **options)
    assert cause(raised.value).code == code
    assert text in str(cause(raised.value))


@pytest.mark.processes
@pytest.mark.parametrize(("has_kept_them", "failures"), [(True, ["stuck"]), (False, ["lost"])])
async def test_a_restart_shows_whether_an_idle_source_has_lost_its_missing_records(tmp_path, has_kept_them, failures):
    clean, _ = learned(Service, ship, has_setup=True)
    clean.plan = replace(clean.plan, within_ns=NS_PER_S // 2)
    run = clean.new_run(parse_point(REJECTED))
    run.directory = tmp_path
    (tmp_path / "work").mkdir()

    class Kafka(ScriptedKafka):
        async def read_records(self):
            if has_kept_them and "started again" in run.notes[-1][1] and len(self.segments["lines"]) == 1:
                self.write("lines", *NUMBERS[6:])
            await super().read_records()

    kafka, subject = Kafka(run), Subject(command="sleep 600", plan=clean.plan)
    run.note("begins", 0)
    kafka.write("lines", *NUMBERS[:6])
    kafka.trigger_fault(REJECTED)
    async with trio.open_nursery() as nursery:
        await Execution(run, clean.references, subject, kafka, Server(), trio.CapacityLimiter(1), nursery).execute()
        nursery.cancel_scope.cancel()
    assert evidence_of(run, is_compared=True).failures == failures


class PoolWithDatabase:
    """Simulates runs whose program fills a table that the setup empties and the check reads."""

    def __init__(self, clean, state):
        self.runners, self._clean, self._state, self._tables = [None] * 3, clean, state, defaultdict(bool)

    @asynccontextmanager
    async def prepared(self, runner, run, references):
        table = "orders" if self._state == "one table" else run
        if self._state == "locked" and self._tables:
            await trio.sleep_forever()
        if self._state == "setup fails" and self._tables:
            raise SetupError(Code.SCENARIO_BROKEN, "the setup failed")
        if self._state == "setup drops all tables":
            self._tables.clear()
        self._tables[table] = False

        async def check():
            run.check_failure = "" if self._tables[table] else "no rows"

        async def execute(before_end):
            service = Service(self._clean, run=run)
            service.join()
            service.work(skip=[3] if self._state == "one input" and any(self._tables.values()) else [])
            self._tables[table] = True
            await before_end()
            service.compare()
            await check()

        yield SimpleNamespace(execute=execute, check_without_program=check)


@pytest.mark.parametrize(
    ("state", "reason"),
    [
        ("isolated", ""),
        ("one table", "the check of a run without the program passed"),
        ("setup drops all tables", "a clean run failed"),
        ("one input", "wrote other records"),
        ("setup fails", "the setup failed"),
        ("locked", "did not finish"),
    ],
)
async def test_runs_with_a_setup_are_parallel_only_if_they_share_no_state(autojump_clock, state, reason):
    clean, notes = healthy(has_check=True, has_setup=True), []
    assert await Controls(PoolWithDatabase(clean, state), clean, notes).are_runs_isolated() == (not reason)
    assert [reason in note for note in notes] == ([True] if reason else [])


async def test_the_time_for_the_setups_of_other_runs_does_not_count_against_the_test_of_isolation(
    autojump_clock, nursery
):
    clean, others, setting_up = healthy(has_check=True, has_setup=True), HeadStart(runs=5), trio.Lock()

    async def set_up_other_run():
        async with setting_up:
            await trio.sleep(clean.plan.within_ns / NS_PER_S / 2)
        others.set_up.release()

    class QueueingPool(PoolWithDatabase):
        @asynccontextmanager
        async def prepared(self, *arguments):
            async with setting_up:
                pass
            async with super().prepared(*arguments) as execution:
                yield execution

    for _ in range(others.runs):
        nursery.start_soon(set_up_other_run)
    await trio.testing.wait_all_tasks_blocked()
    assert await Controls(QueueingPool(clean, "isolated"), clean, []).are_runs_isolated_beside(others)
