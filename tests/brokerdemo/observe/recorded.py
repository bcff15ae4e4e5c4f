"""Event logs for the tests of the model and its displays: recorded ones in `golden/`, and invented ones."""

import json
from pathlib import Path
from typing import Any

from brokerdemo.dashboard.recording import Recording
from brokerdemo.observe import waterfall
from brokerdemo.observe.incident import incident_of
from brokerdemo.observe.model.cluster_model import ClusterModel, roles_of
from brokerdemo.observe.timeline import summary_of, timeline_of, verbose_timeline_of
from tests.brokerdemo.observe.catalogue import problems

GOLDEN = Path(__file__).parent / "golden"
MS = 1_000_000
START_MS = 100_000
"""The monotonic time at which the time of a `Log` is 0."""
TIMEOUT_MS = 1_500
COUNTED = {"counts_acks": True}
EVERYBODY = [1, 2, 3, 4, "coordination", "clients"]


def load(name: str) -> list[dict[str, Any]]:
    """Return a recorded log. It begins at its fault, and its times are shifted to start at 1 s."""
    return [json.loads(line) for line in (GOLDEN / f"{name}.ndjson").read_text().splitlines()]


def command_of(model: ClusterModel, name: str) -> list[Any]:
    """Return the report of a stop, or those of the faults that were injected together with this one."""
    if name in model.stops:
        return [model.stop_report(model.stop(name))]
    fault = model.fault(name)
    return [model.report(model.fault(name)) for name in fault.injected.get("injected_with", [fault.id])]


def text_of(model: ClusterModel, name: str, *, brief: bool = False, verbose: bool = False) -> str:
    """Return what `timeline` prints for a fault or a stop, or with `brief`, what its command prints."""
    command, incident = command_of(model, name), incident_of(model, model.member(name), verbose=verbose)
    select = summary_of if brief else verbose_timeline_of if verbose else timeline_of
    return "\n".join(waterfall.render(select(command, incident), width=80))


class Followed:
    """A model that follows one fault from its `fault_injected` event. Other attributes are those of that fault."""

    def __init__(self, injected: dict[str, Any], *events: dict[str, Any]) -> None:
        self.model = ClusterModel([injected, *events])
        self._fault = self.model.fault(injected["fault"])

    def feed(self, event: dict[str, Any]) -> bool:
        return self.model.apply(event).advanced is not None

    def report(self) -> Any:
        return self.model.report(self._fault)

    def text(self, **options: bool) -> str:
        return text_of(self.model, self._fault.id, **options)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._fault, name)


class Log:
    """The log of an invented cluster: brokers 1 to 4, of which 4 is the controller, and t/0 on brokers 1, 2 and 3.

    Each method appends the events of one step, `ms` milliseconds after the cluster has become steady.
    """

    def __init__(self, *, load: bool = False, brokers: int = 4) -> None:
        self.events: list[dict[str, Any]] = []
        self.model, self._load = ClusterModel(), load
        self.add(-9_000, "cluster_starting", cluster="c", wall_time="", connect="", session_timeout_ms=TIMEOUT_MS)
        self.add(-9_000, "coordination_started", connect="", mode="embedded")
        for broker in range(1, brokers + 1):
            self.start(-9_000, broker)
        self.add(-8_000, "controller_elected", brokers, controller_epoch=1)
        replicas = [["t", 0, [1, 2, 3]]]
        self.add(-8_000, "assignment_written", brokers, controller_epoch=1, partitions=["t/0"], replicas=replicas)
        self.elect(-8_000, 1, [1, 2, 3])
        self.add(-7_000, "cluster_ready", ms=1)

    def add(self, at_ms: float, event: str, speaker: int | None = None, /, **fields: Any) -> None:
        source = {"source": "supervisor"} if speaker is None else {"source": f"broker {speaker}", "broker": speaker}
        added = {"event": event, "t_ns": t_ns(at_ms), "seq": len(self.events) + 1, **source, **fields}
        assert problems(added) == []
        self.events.append(added)
        self.model.apply(added)

    def start(self, ms: float, broker: int) -> None:
        self.add(ms, "process_started", process=f"broker {broker}", broker=broker, pid=len(self.events))
        self.register(ms + 1, broker)

    def register(self, ms: float, broker: int) -> None:
        self.add(ms, "broker_registered", broker, zxid=len(self.events), incarnation="", host="h", port=broker)

    def inject(self, ms: float, kind: str, *targets: int | str, **fields: Any) -> None:
        ids = self.model.new_fault_ids(len(targets))
        signal = {"kill": {"signal": "KILL"}, "pause": {"signal": "STOP"}}.get(kind, {})
        link = {"direction": "both"} if "peers" in fields else {}
        roles = [roles_of(target, targets, self.model.state, has_prober=False) for target in targets]
        for name, target, its_roles in zip(ids, targets, roles, strict=True):
            usual = {"session_timeout_ms": TIMEOUT_MS, "checks_partitions": True, **signal, **link, **its_roles}
            together = {"injected_with": ids} if len(ids) > 1 else {}
            self.add(ms, "fault_injected", fault=name, kind=kind, target=target, **usual | together | fields)

    def heal(self, ms: float, fault: str) -> None:
        injected = self.model.fault(fault).injected
        self.add(ms, "fault_healed", fault=fault, kind=injected["kind"], target=injected["target"])

    def lose(self, ms: float, broker: int, by: str = "certificate") -> None:
        self.add(ms, "broker_lost", self.model.state.controller.broker, broker=broker, by=by)

    def elect(self, ms: float, leader: int, isr: list[int]) -> None:
        """Have the controller write a new state of t/0. Its replicas start 10 ms later."""
        known = self.model.state.partitions.get(("t", 0))
        where = {"topic": "t", "partition": 0, "leader_epoch": known.leader_epoch + 1}
        controller, changes = self.model.state.controller, [["t", 0, leader, known.leader_epoch + 1]]
        self.add(ms, "assignment_written", controller.broker, controller_epoch=1, partitions=["t/0"], changes=changes)
        if leader < 0:
            self.add(ms, "partition_offline", controller.broker, controller_epoch=1, isr=isr, **where)
            return
        self.add(ms, "isr_changed", controller.broker, controller_epoch=1, isr=isr, leader=leader, **where)
        for follower in set(isr) - {leader}:
            self.add(ms + 10, "follower_started", follower, leader=leader, **where)
        self.add(ms + 10, "leader_started", leader, **where)

    def set_isr(self, ms: float, isr: list[int]) -> None:
        """Have the leader of t/0 change its ISR."""
        known = self.model.state.partitions["t", 0]
        self.add(ms, "isr_changed", known.leader, topic="t", partition=0, leader_epoch=known.leader_epoch, isr=isr)

    def fail_over(self, ms: float, broker: int, leader: int, isr: list[int]) -> None:
        """Kill a broker. That is detected after 10 ms, and a new leader serves after 30 ms."""
        self.inject(ms, "kill", broker)
        self.lose(ms + 10, broker)
        self.elect(ms + 20, leader, isr)

    def stall(self, since_ms: float) -> None:
        self.add(since_ms + 1_000, "writes_stalled", topic="t", partition=0, since_ns=t_ns(since_ms))

    def resume_writes(self, ms: float) -> None:
        since_ns = next(event["since_ns"] for event in reversed(self.events) if event["event"] == "writes_stalled")
        self.add(ms, "writes_resumed", topic="t", partition=0, longest_ms=(t_ns(ms) - since_ns) / MS)

    def check(self, ms: float) -> None:
        fields = dict(self.model.check(t_ns(ms), len(self.events)))
        self.add(ms, fields.pop("event"), probed=self._load, **fields)

    def report(self, fault: str = "last") -> Any:
        """Return the report of a fault, from a model that has only the recording."""
        model = ClusterModel(json.loads(json.dumps(self.events)))
        return model.report(model.fault(fault))

    def moments(self, fault: str = "last") -> tuple[float | None, float | None]:
        moments = self.report(fault)["moments"]
        return moments["writable_ms"], moments["replicated_ms"]

    def text(self, fault: str = "last", **options: bool) -> str:
        return text_of(self.model, fault, **options)

    def summary(self, fault: str = "f1") -> Any:
        values = Recording(self.events).values
        return values.get(f"incident {fault}", {}) | values[f"fault {fault}"]

    def captions(self, fault: str = "f1") -> str:
        steps = Recording(self.events).replay(fault)["steps"]
        return "\n".join(f"{step['title']} {step['detail']}" for step in steps if step["title"])


def t_ns(ms: float) -> int:
    return round((START_MS + ms) * MS)


def results(log, fault="last", **options):
    return " ".join(log.text(fault, **options).rpartition("\n\n")[2].split())


def waited(gap):
    """Return the fields of a producer's sample that describe its longest wait."""
    gap = gap and {"counts_from": "creation", **gap}
    return {"longest_gap": gap} | ({"delays": {gap["fault"]: {"wait": gap, "silence": None}}} if gap else {})


def checked(unavailable_ms, **fields):
    """Return the fields of a `records_checked` event."""
    counts = dict.fromkeys(("acked", "lost", "unreadable", "duplicates"), 0)
    return counts | {"unavailable_ms": unavailable_ms, "longest_gap_ms": unavailable_ms, "waiting_ms": None} | fields


def sample(log, ms, groups=(), **gaps):
    producers = {name: {"records_per_s": 1, "errors": {}, **waited(gap)} for name, gap in gaps.items()}
    group = {"coordinator": 1, "protocol": "classic", "state": "Stable", "topics": [], "members": [], "offsets": {}}
    log.add(ms, "brokers_sampled", logs=[], groups=dict.fromkeys(groups, group), producers=producers)


def killed_leader(log=None):
    log = log or Log()
    log.inject(0, "kill", 1, **COUNTED)
    log.lose(10, 1)
    log.elect(20, 2, [2, 3])
    log.check(80)
    return log
