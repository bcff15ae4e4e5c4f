"""Explains why a clean (fault-free) run cannot serve as a sample: what happened, its output, and what to do."""

from typing import NamedTuple

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.testing.explore.state.run import Run
from brokerdemo.testing.explore.state.run_states import RunState


class _Problem(NamedTuple):
    what: str
    output: str
    do: str


def problem_of(run: Run) -> ClusterError | None:
    """Return the error that makes a clean run unusable, or None if it is usable.

    The rules go from causes to their effects. For example, a program that has crashed fails its check too.
    """
    for rule in (
        _crashed,
        _refused_input,
        _sent_no_request,
        _is_starting,
        _did_not_finish,
        _bypassed_destination,
        _failed_check,
    ):
        if problem := rule(run):
            why = f"{problem.output}\n{where_it_ran(run)}"
            return ClusterError(Code.SCENARIO_BROKEN, problem.what, why, problem.do)
    return None


def where_it_ran(run: Run) -> str:
    """Return where to look after a command has failed, and why it may have missed a file of the user's project."""
    hint = "runs begin in an empty directory: name a file of your project by its path, or begin with 'cd . && '"
    return f"see {run.directory}\n{hint}"


def _crashed(run: Run) -> _Problem | None:
    """Report a program that has exited with an error."""
    if not run.crashes:
        return None
    what = f"the program ended with exit code {run.crashes[0].code} without any fault"
    return _Problem(
        what, _program_output(run), "correct the error that its last lines show; output.txt has all of them"
    )


def _refused_input(run: Run) -> _Problem | None:
    """Report a feed command that kept failing, such as a `curl` to a port on which the program does not listen."""
    if not run.kafka.input.is_offering:
        return None
    offers = run.kafka.input.offers
    what = f"input {len(offers.accepted) + 1} was not accepted without any fault,{_waited(run)}"
    output = _with_program_output(offers.refusal or "the feed command had not ended", run)
    do = "--feed-command gets a record on stdin and must exit with 0; let a service listen on $BROKERDEMO_PORT"
    if run.timeout and not offers.accepted:
        do += f"; if it is still starting, give it more time with {_more_time(run)}"
    return _Problem(what, output, do)


def _sent_no_request(run: Run) -> _Problem | None:
    """Report a program that has reached neither our brokers nor our ZooKeeper server."""
    if run.kafka.history.requests or run.zookeeper.is_used:
        return None
    do = "give it the address with {bootstrap} or $KAFKA_BOOTSTRAP_SERVERS, {zookeeper} or $ZOOKEEPER_CONNECT"
    if run.timeout:
        do = f"if it is still starting, give it more time with {_more_time(run)}; otherwise {do}"
    return _Problem(f"the program sent no request{_waited(run)}", _program_output(run), do)


def _is_starting(run: Run) -> _Problem | None:
    """Report a service that has reached the brokers, but has not begun its work in time."""
    history = run.kafka.history
    has_begun = bool(
        history.reads.groups or history.progress.positions or history.writes.batches or run.zookeeper.is_used
    )
    if not run.is_stuck or has_begun:
        return None
    what = f"the program was still starting: it had connected, but not joined a group, fetched or written{_waited(run)}"
    return _Problem(what, _program_output(run), f"give it more time with {_more_time(run)}")


def _more_time(run: Run) -> str:
    """Return the option that doubles the time for which a run has waited in vain."""
    assert run.timeout is not None
    return f"--within {2 * (run.timeout.waited_ns // NS_PER_S)}s"


def _did_not_finish(run: Run) -> _Problem | None:
    """Report a program that has timed out, for example because it waits for a topic that gets no input."""
    if not run.is_stuck:
        return None
    if topics := run.kafka.input.topics:
        # A feed command may write to several topics. `min` only picks the same one of them every time.
        what = f"the program did not read all of {min(topics)} without any fault,{_waited(run)}"
        do = "name its input with --reads, or allow more time with --within"
    else:
        what = f"the program did not end without any fault,{_waited(run)}"
        do = (
            "give a service input with --reads TOPIC, or allow more time with --within; "
            "test an endless producer with brokerdemo certify"
        )
    return _Problem(what, _program_output(run), do)


def _bypassed_destination(run: Run) -> _Problem | None:
    """Report a program that does not use the proxy of `--destination`, so that no fault there could hit it."""
    if not run.plan.has_destination or run.destination.requests:
        return None
    do = "let it connect to {destination} or $BROKERDEMO_DESTINATION, which is HOST:PORT"
    return _Problem("the program sent nothing to the proxy of --destination", _program_output(run), do)


def _failed_check(run: Run) -> _Problem | None:
    """Report a check that has failed. If the run had a long wait, say how long that was."""
    if not run.check_failure:
        return None
    do = "the check has to exit with 0 if all is well"
    grace = run.kafka.grace
    if run.state is RunState.FINISHED and grace.period.always_ns:
        do += f"; the program had been idle for {grace.final_idle_ns // NS_PER_S} s, and --within allows more"
    return _Problem("the check failed without any fault", _with_program_output(run.check_failure, run), do)


def _waited(run: Run) -> str:
    """Return a text such as ` in 60 s` if the run has timed out, and otherwise an empty string."""
    return f" in {run.timeout.waited_ns // NS_PER_S} s" if run.timeout else ""


def _program_output(run: Run) -> str:
    return run.last_output or "it printed nothing"


def _with_program_output(text: str, run: Run) -> str:
    return f"{text}\nthe program printed:\n{run.last_output}" if run.last_output else text
