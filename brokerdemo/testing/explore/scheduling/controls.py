"""Makes the clean (fault-free) runs of a program, and the control experiments that test what they seem to show.

Each observation below has two possible explanations, and its control tells them apart:

* Some inputs have no output. The program may be a filter, or it may write late. The control is a clean run that waits
  until no more output comes.
* The check passes. The program may have done its work, or the check may always pass. The control runs the check without
  ever starting the program.
* The program exits with 0 during a fault. It may have crashed, or it may be a batch job that exits whenever it has no
  input. The control is a clean run that leaves it idle.
* The output differs after a fault. The fault may be the cause, or the output may vary anyway. The controls are further
  clean runs.
* The runs have a setup or a feed command. Each run may have its own state, or they may share a database table. The
  control overlaps two clean runs with a check that has no program.
* The runs write the same file outside their directories. It may be a log, or state that the next run reads. The control
  is a clean run that comes after the others.
* The check fails without a fault. The program may be wrong, or its run may have ended too soon. The control is a clean
  run with a long wait.
* The program fails without a fault. It may be broken, or it may be disturbed by a parallel run or by our
  $ZOOKEEPER_CONNECT. The control is a clean run that is made alone, or without that variable.
"""

import os
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from itertools import count

import trio

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.testing.explore.planning.plan import Kind
from brokerdemo.testing.explore.running.execution import SetupError
from brokerdemo.testing.explore.scheduling.capacity import cpu_seconds
from brokerdemo.testing.explore.scheduling.runner_pool import HeadStart, Runner, RunnerPool
from brokerdemo.testing.explore.state.run import Run
from brokerdemo.testing.explore.state.run_states import RunState
from brokerdemo.testing.explore.verdicts.clean_run_problems import problem_of
from brokerdemo.testing.explore.verdicts.clean_runs import CleanRuns
from brokerdemo.testing.explore.verdicts.confirmation import SHORT_FAILURES, VOID_RUNS_MAX
from brokerdemo.testing.explore.verdicts.evidence import is_void, may_depend_on_timing
from brokerdemo.testing.explore.verdicts.long_waits import control_grace, longer_grace
from brokerdemo.testing.explore.zookeeper.instances import CONNECT_VARIABLE
from brokerdemo.testing.harness.programs.program import CONNECT_VARIABLES

EXTRA_CLEAN_RUNS_MAX = 2
"""How many clean runs may be added to the first two. `batch_ends` has four ways to split the input, one for each."""
ISOLATION_RUNNERS = 3
"""The runners that `are_runs_isolated` needs: two for clean runs, and one for a check without the program."""


class Controls:
    """Fills `clean` with clean runs, and appends to `notes` what the user should know about them."""

    def __init__(self, pool: RunnerPool, clean: CleanRuns, notes: list[str]) -> None:
        self.cores_per_run = 0.0
        """The CPU time of the first clean runs so far, without their clusters, divided by their duration."""
        self.cluster_cores_per_run = 0.0
        """The CPU time of the clusters of those runs, divided by the same duration."""
        self._pool = pool
        self._clean = clean
        self._notes = notes
        self._samples = count(2)
        """The numbers of further clean runs. The first two are 0 and 1."""
        self._extra_clean_runs = 0
        self._sampling = trio.Lock()
        self._has_tested_idle_exit = False
        """True once `is_batch_job` has begun its clean run, which is made only once."""
        self._run_seconds = 0.0
        """The total duration of the clean runs so far."""
        self._cluster_cpu_s = 0.0
        self._began_cpu_s: float | None = None
        """The CPU time before the first clean runs, or None once they are over."""

    async def establish_baseline(self) -> Run:
        """Make two clean runs and their controls, and return the first. Raises ClusterError if there is no verdict."""
        clean = self._clean
        self._began_cpu_s = cpu_seconds()
        runs = await self._two_clean_runs()
        self._began_cpu_s = None
        if self._may_need_its_own_zookeeper(runs):
            runs = await self._without_zookeeper_variable(runs)
        while await self._has_ended_too_soon(runs):
            runs = await self._two_clean_runs()
        self._add(runs)
        has_late_output = False
        if clean.may_have_late_output:
            has_late_output = await self._has_late_output()
        if has_late_output:
            clean.forget_runs()
            runs = await self._two_clean_runs()
            self._add(runs)
        if clean.shared_files:
            self._add([await self._clean_run(self._pool.runners[0], 0)])
        clean.check_description()
        if clean.plan.has_check:
            control = clean.new_run(None, 0)
            await self._pool.check_without_program(self._pool.runners[0], control)
            clean.baseline = replace(clean.baseline, can_check_fail=bool(control.check_failure))
        self._require_something_to_judge(runs[0])
        return runs[0]

    def _require_something_to_judge(self, run: Run) -> None:
        """Raise ClusterError unless there is a topic that can be compared, a check, or a tree in ZooKeeper."""
        clean = self._clean
        if any(clean.methods.values()) or clean.plan.has_check or clean.zookeeper.tree:
            return
        what = "a loss could not be noticed in this program's output"
        why = "\n".join([*clean.notes, *run.last_output.splitlines()])
        do = "judge its effects with --check COMMAND"
        if not clean.plan.inputs:
            do += ", or give it input with --reads TOPIC"
        raise ClusterError(Code.SCENARIO_BROKEN, what, why, do)

    def _add(self, runs: Sequence[Run]) -> None:
        """Make clean runs the samples. Raises ClusterError if one of them has failed."""
        if problem := self._problem(runs):
            raise problem
        self._clean.add(*runs)

    def _problem(self, runs: Sequence[Run]) -> ClusterError | None:
        """Return the error of the first clean run that has failed, or None."""
        return next(filter(None, map(problem_of, runs)), None)

    async def _two_clean_runs(self) -> list[Run]:
        """Make two clean runs, in parallel if there are two runners.

        A parallel run that crashes or times out is repeated alone, because the other run may have caused that. After a
        crash, all further runs take turns. If the first run is unusable even so, only that run is returned.
        """
        runners, clean = self._pool.runners, self._clean
        parallel: dict[int, Run] = {}

        async def run_sample(sample: int) -> None:
            parallel[sample] = await self._clean_run(runners[sample], sample)

        if len(runners) > 1 and clean.runs_in_parallel:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run_sample, 0)
                nursery.start_soon(run_sample, 1)
        if any(run.crashes for run in parallel.values()):
            parallel.clear()
            clean.runs_in_parallel = False
            clean.zookeeper.failures_with_second_ahead.clear()  # the other run may have caused these too
        runs: list[Run] = []
        for sample in range(2):
            run = parallel.get(sample)
            # A program that has not sent a single request lacks our address, and would only time out again.
            if run is None or (run.is_stuck and run.kafka.history.requests):
                run = await self._clean_run(runners[0], sample)
            runs.append(run)
            if problem_of(run):
                break
        return runs

    async def _clean_run(self, runner: Runner, sample: int) -> Run:
        """Make a clean run, and repeat it while `CleanRuns.learn` finds that the program must be run differently."""
        while True:
            run = await self._valid_run(runner, sample)
            if self._clean.learn(run):
                return run

    async def _valid_run(self, runner: Runner, sample: int, grace_ns: int = 0) -> Run:
        """Make a clean run, and repeat it while it is void. During the first ones, measure the CPU time."""
        for _ in range(VOID_RUNS_MAX):
            run = self._clean.new_run(None, sample, grace_ns)
            await self._pool.execute(runner, run, self._clean.references)
            self._run_seconds += run.seconds
            if self._began_cpu_s is not None:
                self._cluster_cpu_s += run.cluster_cpu_s
                self.cores_per_run = (cpu_seconds() - self._began_cpu_s) / self._run_seconds
                self.cluster_cores_per_run = self._cluster_cpu_s / self._run_seconds
            if not is_void(run):
                break
        return run

    async def _has_ended_too_soon(self, runs: Sequence[Run]) -> bool:
        """Return whether a clean run failed its check because we ended it too soon. If so, make runs wait longer.

        Two controls must show this: the check passes in a run with a long wait, and then fails again in one of up to
        `SHORT_FAILURES` runs with the ordinary wait. Raises ClusterError if the run with the long wait fails too.
        """
        clean, runner = self._clean, self._pool.runners[0]
        failed = next((run for run in runs if problem_of(run)), None)
        if failed is None or not _may_pass_check_after_long_wait(failed):
            return False
        sample = runs.index(failed)
        patient = await self._valid_run(runner, sample, control_grace(failed).always_ns)
        if problem := problem_of(patient):
            raise problem
        for _ in range(SHORT_FAILURES):
            ordinary = await self._valid_run(runner, sample)
            if ordinary.check_failure:
                clean.grace_period = longer_grace(clean.grace_period, failed)
                return True
        return False

    def _may_need_its_own_zookeeper(self, runs: Sequence[Run]) -> bool:
        """Return whether the program may have failed, or done nothing, because we pointed it at our ZooKeeper server.

        We set $ZOOKEEPER_CONNECT to a server with an empty tree. A program that reads its configuration from an
        existing ZooKeeper finds nothing there, and may work if that variable is not set.
        """
        if self._pool.subject.asks_for_zookeeper:
            return False
        if any(map(os.environ.get, CONNECT_VARIABLES)):
            return False  # without our value, the program would inherit the address of somebody's server
        if not any(run.zookeeper.is_used for run in runs):
            return False
        has_done_nothing = not any(run.zookeeper.tree or run.kafka.output.records for run in runs)
        # If there is a check and it has passed, the program has done its work elsewhere, such as in a database.
        return self._problem(runs) is not None or (has_done_nothing and not self._clean.plan.has_check)

    async def _without_zookeeper_variable(self, failed: list[Run]) -> list[Run]:
        """Return clean runs without $ZOOKEEPER_CONNECT if those succeed, and otherwise the `failed` ones."""
        pool, clean = self._pool, self._clean
        subject, learned = pool.subject, (clean.baseline, clean.zookeeper, clean.runs_in_parallel)
        pool.subject = replace(subject, gets_zookeeper_variable=False)
        clean.forget_baseline()
        runs = await self._two_clean_runs()
        if not self._problem(runs):
            self._notes.append(
                f"the program did not work with the empty tree in ${CONNECT_VARIABLE}, so it runs without that "
                "variable, and its ZooKeeper requests are not explored"
            )
            return runs
        pool.subject = subject
        clean.baseline, clean.zookeeper, clean.runs_in_parallel = learned
        if problem := self._problem(failed):
            why = f"{problem.why}\n${CONNECT_VARIABLE} named an empty tree; a run without that variable failed too"
            raise ClusterError(problem.code, problem.what, why, problem.do)
        return failed  # they ended without an error, but left no znode and no record

    async def _has_late_output(self) -> bool:
        """Return whether more output comes if a clean run waits for `--within`, and record how late it comes."""
        run = await self._valid_run(self._pool.runners[0], 0, self._clean.plan.within_ns)
        self._clean.output_delay_ns = run.kafka.grace.output_delay_ns
        return bool(run.kafka.grace.output_delay_ns)

    async def allows_parallel_runs(self) -> bool:
        """Return whether two clean runs pass at once, which suggests that they share no state."""
        runs = []

        async def run_on(runner: Runner) -> None:
            runs.append(await self._valid_run(runner, 0))

        await self._pool.add_runner()
        async with trio.open_nursery() as nursery:
            for runner in self._pool.runners:
                nursery.start_soon(run_on, runner)
        if self._problem(runs):
            del self._pool.runners[1:]
            self._notes.append("two runs of the program disturb each other, so the runs take turns")
            return False
        return True

    async def are_runs_isolated(self) -> bool:
        """Return whether runs with a setup or a feed command can be active at once without sharing their state.

        The test uses the first `ISOLATION_RUNNERS` runners, which must exist.
        """
        reason = await self._test_isolation(HeadStart(runs=0), are_together=False)
        if reason:
            self._notes.append(
                f"the runs take turns, because {reason}; use $BROKERDEMO_RUN and $BROKERDEMO_PORT to keep them apart"
            )
        return not reason

    async def are_runs_isolated_beside(self, others: HeadStart) -> bool:
        """Make the test of `are_runs_isolated` while other runs are active.

        If it passes, the user's database also has room for that many runs. A failure may have either cause.
        """
        # The other runs are ahead, so the second program need not wait for the first to leave its traces. But with a
        # feed command or without input, the programs could divide a shared input evenly between them.
        plan = self._clean.plan
        return not await self._test_isolation(others, are_together=bool(plan.inputs) and not plan.has_feed_command)

    @property
    def _isolation_within_s(self) -> float:
        """The time limit for the test of isolation.

        A setup may wait forever for a lock of another run, and a program for input that another one has taken.
        """
        return 2 * self._run_seconds + self._clean.plan.within_ns / NS_PER_S

    async def _test_isolation(self, others: HeadStart, *, are_together: bool) -> str:
        """Overlap two clean runs and a check, and return what shows that they share state, or an empty string.

        `others` are the runs with a fault that have already begun. Setups take turns, so the time limit restarts
        whenever one of theirs ends. For `are_together`, see `_overlap`.
        """
        runs = [self._clean.new_run(None, 0) for _ in range(2)]
        control = self._clean.new_run(None, 0)
        reason = "two runs at once did not finish"  # unless they do before the timeout
        timeout, others_are_set_up = trio.move_on_after(self._isolation_within_s), trio.Event()

        async def restart_timeout_after_other_setups() -> None:
            for _ in range(others.runs):
                await others.set_up.acquire()
                timeout.relative_deadline = self._isolation_within_s
            others_are_set_up.set()

        try:
            with timeout:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(restart_timeout_after_other_setups)
                    await self._overlap(runs, control, others_are_set_up.wait, are_together=are_together)
                reason = self._sign_of_shared_state(runs, control)
        except* SetupError:
            reason = "the setup failed beside another run"
        return reason

    async def _overlap(
        self, runs: Sequence[Run], control: Run, after_setups: Callable[[], Awaitable[None]], *, are_together: bool
    ) -> None:
        """Overlap two clean runs in the order in which shared state is certain to show.

        1. All setups run first, so that no setup erases the work of another run before it can be noticed.
        2. The second program starts when the first has finished, or with it if `are_together`. It fails if they share
           their input or a port.
        3. The check of `control`, which has no program, runs. It passes if it sees the results of the other two.
        4. One more setup runs, and then the two runs are checked. They fail if that setup has erased their results.
        """
        pool, references = self._pool, self._clean.references
        first_has_finished, second_is_checked = trio.Event(), trio.Event()
        async with (
            pool.prepared(pool.runners[0], runs[0], references) as first,
            pool.prepared(pool.runners[1], runs[1], references) as second,
            pool.prepared(pool.runners[2], control, ()) as without_program,
            trio.open_nursery() as nursery,
        ):

            async def keep_running() -> None:
                first_has_finished.set()
                await second_is_checked.wait()

            async def interfere() -> None:
                await first_has_finished.wait()
                if self._clean.plan.has_check:
                    await without_program.check_without_program()
                async with pool.prepared(pool.runners[2], self._clean.new_run(None, 0), ()):
                    pass  # preparing a run executes its setup, which is all that step 4 needs

            await after_setups()
            nursery.start_soon(first.execute, keep_running)
            if not are_together:
                await first_has_finished.wait()
            await second.execute(before_end=interfere)
            second_is_checked.set()

    def _sign_of_shared_state(self, runs: Sequence[Run], control: Run) -> str:
        """Return a description of what shows that the runs of `_overlap` share state, or an empty string."""
        if self._clean.plan.has_check and not control.check_failure:
            return "the check of a run without the program passed beside two other runs"
        if self._problem(runs):
            return "a clean run failed beside another one"
        for run in runs:
            self._clean.compare(run)
            # Programs that share their input miss records or repeat them. A repeat counts even without `--once`.
            if run.kafka.output.findings.duplicates or not run.kafka.output.is_all_found:
                return "a clean run wrote other records beside another one"
        return ""

    async def is_batch_job(self, runner: Runner, run: Run) -> bool:
        """Return whether the program exits whenever it lacks input, so that its exit in `run` was no crash.

        The first call finds out with a clean run that leaves the program idle for as long as `run` took.
        """
        if not run.may_be_batch_job:
            return False
        async with self._sampling:
            if not self._has_tested_idle_exit:
                self._has_tested_idle_exit = True
                # A program that is idle for longer than `pause_ns_max` counts as stuck.
                grace_ns = min(round(run.seconds * NS_PER_S), run.kafka.pause_ns_max)
                self._clean.learn(await self._valid_run(runner, 0, grace_ns))
                self._clean.add()  # no sample, but what follows from the kind of the program may have changed
        return self._clean.baseline.kind is Kind.BATCH_JOB

    async def compare_with_more_samples(self, runner: Runner, run: Run) -> None:
        """Compare a run with the clean runs again, after making more of them if its differences may be due to timing.

        For example, a program that writes one sum for each batch of input can have the same output in two clean runs by
        chance. A clean run that splits the input differently shows that the sums vary even without a fault.
        """
        if may_depend_on_timing(run):
            async with self._sampling:  # a sample in progress may explain the difference
                self._clean.compare(run)
                while may_depend_on_timing(run) and self._extra_clean_runs < EXTRA_CLEAN_RUNS_MAX:
                    self._extra_clean_runs += 1
                    sample = await self._clean_run(runner, next(self._samples))
                    if not problem_of(sample):
                        self._clean.add(sample)
                    self._clean.compare(run)
        self._clean.compare(run)  # another runner may have added a sample


def _may_pass_check_after_long_wait(run: Run) -> bool:
    """Return whether a clean run may have failed its check only because we ended it while the program was idle."""
    if not run.check_failure or run.state is not RunState.FINISHED:
        return False
    if run.zookeeper.is_used:
        return False  # `ZooKeeperCleanRuns.learn` has already tried a longer wait
    # If the run has already waited as long as a control would, the control could show nothing new.
    return run.kafka.grace.final_idle_ns < control_grace(run).always_ns
