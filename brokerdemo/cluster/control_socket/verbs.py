"""The requests of the control socket, each with the types of its arguments and of its reply.

    report = client.call(verbs.timeline(fault="f3"))

An argument that is omitted or None gets the supervisor's default. When `within_ms` expires, the reply is a TIMED_OUT
error with the partial result in `error.result`. Times in nanoseconds are on the monotonic clock.
"""

# The functions below only declare signatures.
# mypy: disable-error-code="empty-body"

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from brokerdemo.cluster import replies
    from brokerdemo.common.event_types import RecordsChecked
    from brokerdemo.observe.fault_report import FaultReport, IncidentReport, StopReport

type Targets = int | str | Sequence[int | str]
"""A target expression, such as `controller,3`, or a list of them."""
type Since = int | str | None
"""A `seq` for the events after it, 0 for all events in memory, or `last-fault`."""
type Ms = float | None

VERBS: dict[str, tuple[str, ...]] = {}
"""The names of the arguments that each request accepts."""


class Call[Reply]:
    """A request that is ready to be sent."""

    def __init__(self, verb: str, arguments: Mapping[str, Any]) -> None:
        self.verb = verb
        self.arguments = arguments


class Verb[**Arguments, Reply]:
    """A kind of request, declared by a function's signature. Calling it returns the request."""

    def __init__(self, signature: Callable[Arguments, Reply]) -> None:
        self.name = signature.__name__.removesuffix("_")
        VERBS[self.name] = tuple(name for name in signature.__annotations__ if name != "return")

    def __call__(self, *args: Arguments.args, **arguments: Arguments.kwargs) -> Call[Reply]:
        return Call(self.name, arguments)


# This is a table, in which blank lines group the requests. The formatter would put two between all of them.
# fmt: off
@Verb
def ping() -> replies.PingReply: ...
# `drill_lock` waits for and takes, or releases, the lock that allows one drill at a time on an external cluster.
@Verb
def drill_lock(*, held: bool) -> replies.PingReply: ...
# A `brief` status, for a command that needs only addresses, may leave the topics and the rejected settings out.
@Verb
def status(*, brief: bool | None = None) -> replies.Status: ...
@Verb
def targets() -> replies.TargetsReply: ...

# `kill` and `pause` stream each stage as it is reached, as `{"step": {"fault", "target", "stage", "ms"}}`.
@Verb
def kill(
    *, targets: Targets, signal: str = "KILL", wait: bool = True, within_ms: Ms = None, damage: str | None = None,
    outage_ms: int | None = None,
) -> replies.FaultsReply: ...
@Verb
def pause(
    *, targets: Targets, for_ms: int | None = None, wait: bool = False, within_ms: Ms = None
) -> replies.FaultsReply: ...
@Verb
def resume(*, targets: Targets, wait: bool = True, within_ms: Ms = None) -> replies.ResumeReply: ...

# These three reply once the fault is in effect. `peers` are the other ends of the links, by default all processes.
@Verb
def cut(
    *, targets: Targets, peers: Targets | None = None, one_way: bool = False, for_ms: int | None = None
) -> replies.FaultsReply: ...
@Verb
def slow(
    *, targets: Targets, peers: Targets | None = None, one_way: bool = False, for_ms: int | None = None,
    delay_ms: int | None, jitter_ms: int | None = None,
) -> replies.FaultsReply: ...
@Verb
def disk(
    *, targets: Targets, kind: str, delay_ms: int | None = None, for_ms: int | None = None
) -> replies.FaultsReply: ...
@Verb
def on(
    *, at: str, group: str = "", client: str = "", times: int = 1, pid: int | None = None
) -> replies.ActiveFault: ...
@Verb
def strikes(*, rule: str, at_least: int = 0, within_ms: Ms = None) -> replies.FaultsReply: ...
@Verb
def heal(*, faults: Sequence[str] | None = None, broker: int | None = None) -> replies.HealReply: ...

@Verb
def restart(
    *, targets: Targets, rolling: bool = False, clean: bool = False, at_once: bool | None = None, within_ms: Ms = None,
    down_for_ms: int | None = None, new_port: bool | None = None, undo_new_ports: int | None = None,
    is_cleanup: bool | None = None,
) -> replies.RestartReply: ...
@Verb
def add(*, brokers: int = 1, rack: str | None = None, within_ms: Ms = None) -> replies.AddReply: ...
@Verb
def remove(
    *, targets: Targets, drain: bool = False, lose_data: bool | None = None, within_ms: Ms = None
) -> replies.RemoveReply: ...
@Verb
def down(*, force: bool = False, keep_data: bool = False, within_ms: Ms = None) -> replies.DownReply: ...

# `events` streams each event, or each that has one of the `names`, as `{"event": {...}}`. `await` returns the first
# event that has the fields of `event`.
@Verb
def events(*, follow: bool = False, since: Since = None, names: Sequence[str] = ()) -> replies.EventsReply: ...
@Verb
def timeline(*, fault: str = "last") -> FaultReport: ...
@Verb
def incident(*, fault: str = "last", verbose: bool = False) -> IncidentReport: ...
@Verb
def stop_report(*, stop: str = "last", verbose: bool = False) -> StopReport: ...
@Verb
def await_(*, event: Mapping[str, Any], since: Since = None, within_ms: Ms = None) -> replies.AwaitReply: ...
@Verb
def emit(*, event: Mapping[str, Any]) -> replies.EmitReply: ...

# `agenda` lists a return of leaders only if its delay is shorter than `leaders_within_ms`. `obstacle` finds what keeps
# `leaders`, `writes`, in-sync `replicas`, or the end of the `moves` of some partitions from coming within `within_ms`.
@Verb
def agenda(*, leaders_within_ms: float = 0) -> replies.AgendaReply: ...
@Verb
def obstacle(*, to: str, within_ms: Ms = None, partitions: Sequence[str] = ()) -> replies.ObstacleReply: ...

# `config_set` removes a setting whose value is None. Without `check`, it also writes invalid settings.
@Verb
def config_get(*, scope: str = "cluster", key: str | None = None) -> replies.ConfigGetReply: ...
@Verb
def config_set(
    *, scope: str, settings: Mapping[str, str | None], check: bool = True, within_ms: Ms = None
) -> replies.ConfigSetReply: ...
@Verb
def config_watch(*, scope: str = "cluster") -> Mapping[str, Any]: ...

@Verb
def topics_create(
    *, name: str, partitions: int | None = None, rf: int | None = None, configs: Mapping[str, str] | None = None,
    within_ms: Ms = None,
) -> replies.CreatedTopic: ...
@Verb
def topics_list() -> replies.TopicsReply: ...
@Verb
def topics_describe(*, name: str) -> replies.DescribedTopic: ...
@Verb
def topics_delete(*, name: str, within_ms: Ms = None) -> replies.DeletedTopic: ...
@Verb
def topics_rebalance(*, within_ms: Ms = None) -> replies.RebalanceReply: ...

# `load` replies once the first write is acknowledged. A rate of 0 stops the prober.
@Verb
def load(*, rate_per_s: int = 0, topic: str | None = None) -> replies.LoadReply: ...
@Verb
def check(*, since_ns: int | None = None, within_ms: Ms = None) -> RecordsChecked: ...
@Verb
def acks(*, since_ns: int | None = None) -> replies.AcksReply: ...

# The `target` of `traffic` is the producer's `acks` for `start`, and a client id for `kill`, `pause` and `resume`.
@Verb
def sample() -> replies.SampleReply: ...
@Verb
def traffic(*, action: str, target: str = "") -> replies.TrafficReply: ...
