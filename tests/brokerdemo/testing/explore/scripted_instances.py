"""Plays the instances of a ZooKeeper program, the proxy and the execution against the state machine of a run."""

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.testing.explore.planning.plan import Plan
from brokerdemo.testing.explore.state.run_states import Step
from brokerdemo.testing.explore.verdicts.clean_runs import CleanRuns
from brokerdemo.testing.explore.verdicts.evidence import evidence_of
from brokerdemo.testing.explore.zookeeper.tree import Znode
from brokerdemo.testing.harness.zookeeper.history import Call, Operation, Session
from brokerdemo.testing.harness.zookeeper.points import parse_point


class Script:
    """One run. `play` takes lines such as `2 create /master ephemeral -> NodeExists`, for instance 2."""

    def __init__(self, clean, point=None, sample=None):
        self.clean, self.now_ns, self.znodes, self.sessions = clean, 1000 * NS_PER_S, {}, {}
        self.run = clean.new_run(point and parse_point(point), sample)
        self.zookeeper, self.history = self.run.zookeeper, self.run.zookeeper.history
        self.wait(0)

    def play(self, script):
        for line in filter(None, map(str.strip, script.split(";"))):
            self.now_ns += 1000
            who, *words = line.split()
            if who == "wait":
                self.wait(float(words[0]))
            elif hasattr(self, f"_{words[0]}"):
                getattr(self, f"_{words[0]}")(f"instance {who}", *words[1:])
            else:
                self._request(f"instance {who}", " ".join(words))
        return self

    def wait(self, seconds=100):
        """Carry out the steps of the run for at most this long, and return how long it took."""
        began_ns = self.now_ns
        while (step := self.run.next_step(self.now_ns)) is not Step.END:
            if step is Step.START:
                for name in list(self.run.to_start):
                    self.run.started(name, self.now_ns)
            elif step is Step.INSPECT:
                self.read_results()
                self.run.inspected(self.now_ns)
            elif self.now_ns >= began_ns + seconds * NS_PER_S:
                break
            else:
                self.now_ns += NS_PER_S // 10
        return round((self.now_ns - began_ns) / NS_PER_S)

    def read_results(self):
        live = self.history.sessions
        self.zookeeper.tree = [
            Znode(path, "", bool(owner)) for path, owner in self.znodes.items() if owner in (0, *live)
        ]
        self.run.compare([], self.now_ns)

    def end(self):
        self.wait()
        self.read_results()
        self.zookeeper.stopped(self.now_ns)
        return self

    @property
    def evidence(self):
        return evidence_of(self.run, is_compared=True)

    def _request(self, name, text):
        request, _, error = text.partition(" -> ")
        verb, path, *flags = request.split()
        if name not in self.sessions:
            self._connects(name)
            self.now_ns += 1000
        path, _, value = path.partition("=")
        operation = Operation(verb, path, value=value.encode(), **dict.fromkeys(flags, True))
        call = self.last_call = Call(name, self.sessions[name], [operation], error)
        self.zookeeper.requested(call, self.now_ns)
        self.history.sent(call)
        if verb == "create" and not error:
            operation.path += f"{len(self.history.steps):010}" if operation.sequence else ""
            self.history._apply(call, operation, operation.path)
            self.znodes[operation.path] = call.session if operation.ephemeral else 0
        elif verb == "delete" and not error:
            self.znodes.pop(path, None)
        self.zookeeper.replied(call, self.now_ns)
        if name == "instance 1":
            self.zookeeper.times_ns[call] = self.now_ns

    def _connects(self, name):
        session = self.sessions.setdefault(name, self.now_ns)
        self.history.sessions[session] = Session(name, 0, b"")
        self.zookeeper.connected.add(session)
        self.zookeeper.session_connected(name, self.now_ns)

    def _abandons(self, name):
        self.zookeeper.connected.discard(self.sessions.pop(name))

    def _fault(self, name):
        self.zookeeper.triggered(self.last_call, self.now_ns)
        if self.run.point.is_lasting:
            del self.history.sessions[self.sessions.pop(name)]
        self.zookeeper.fault.resumed_ns = self.now_ns if self.run.point.action == "pause_client" else 0
        self.zookeeper.fault_ended(self.now_ns)

    def _writes(self, _name):
        self.zookeeper.progressed("file", self.now_ns)

    def _exits(self, name, code="0"):
        self.run.ended(name, int(code), self.now_ns)
        self.history.sessions.pop(self.sessions.pop(name, 0), None)


def clean_runs(script, instances=1, **plan):
    """Return two clean runs. In the second, the instances 1 and 2 swap their parts."""
    clean, runs = CleanRuns(Plan(within_ns=15 * NS_PER_S, instances=instances, **plan)), []
    for sample in range(2):
        lines = [line.strip() for line in script.split(";")]
        if sample and instances > 1:
            lines = [{"1": "2", "2": "1"}.get(line[0], line[0]) + line[1:] for line in lines]
        while not clean.learn(run := Script(clean, sample=sample).play(";".join(lines)).end().run):
            pass
        runs.append(run)
    clean.add(*runs)
    return clean
