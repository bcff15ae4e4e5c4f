"""An in-memory stand-in for Apache Kafka, below the connection pool, for tests under trio's mock clock.

It keeps the behaviour that matters to an operator: a dead broker stays in the metadata until its session expires, a
controlled shutdown hands over the leaderships first, a broker takes seconds to start, and with ZooKeeper only the
controller accepts admin requests.
"""

import uuid
from dataclasses import dataclass, field
from types import SimpleNamespace as Message

import trio

from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.kafka.api import API_VERSIONS, configs, group_membership, groups, metadata, reassignments, topics
from brokerdemo.kafka.api.configs import ConfigResource, ConfigSource
from brokerdemo.kafka.client.connection import ConnectionEnded, Connections
from brokerdemo.kafka.errors import ErrorCode

SESSION_S, START_S = 4, 2
DEFAULTS = {
    "broker.session.timeout.ms": f"{SESSION_S}000",
    "min.insync.replicas": "1",
    "log.retention.ms": "604800000",
    "retention.ms": "604800000",
}
PROPAGATION_S = 0.3
"""How long a deleted topic or a replaced setting remains visible."""
_OF_CONTROLLER = {
    topics.CREATE_TOPICS.key: "topics",
    topics.DELETE_TOPICS.key: "responses",
    topics.CREATE_PARTITIONS.key: "results",
}


@dataclass
class Partition:
    replicas: list[int]
    leader: int
    isr: list[int]
    epoch: int = 0


@dataclass
class Node:
    state: str = "running"
    starts: int = 0
    is_listed: bool = True
    lost_s: float = 0
    exits_s: float = 0
    """Until when the old process exists after it has closed its port."""
    boots_s: float = 0
    starting: trio.CancelScope | None = None


@dataclass
class Group:
    """A group with at most one member, which is all that the lock of a drill needs."""

    kind: str = "classic"
    protocol_type: str = ""
    protocol: str = ""
    member: Message | None = None
    session_s: float = 0
    heard_s: float = 0
    coordinator_epoch: int = 0


@dataclass
class FakeConnection:
    kafka: FakeKafka
    broker: int
    starts: int
    is_closed: bool = False
    hangs: bool = False
    is_busy: bool = False
    versions: dict = field(default_factory=dict)
    client_id: str = ""

    @property
    def ended(self):
        node = self.kafka.nodes[self.broker]
        return self.is_closed or node.state == "dead" or node.starts != self.starts

    def awaits(self, api):
        return False

    async def close(self):
        self.is_closed = True

    async def request(self, api, body, newest=None, *, timeout_s=None):
        await trio.sleep(0.001)
        while self.kafka.nodes[self.broker].state == "paused":
            self.hangs = True
            await trio.sleep(0.2)
        self.hangs = False
        if self.ended:
            raise ConnectionEnded
        self.kafka.client_id = self.client_id
        return self.kafka.respond(self.broker, api, body)


class FakeKafka:
    """Three brokers. Without `voters`, the cluster runs with ZooKeeper."""

    bootstrap = "kafka:1,kafka:2,kafka:3"

    def __init__(self, nursery, monkeypatch, voters=(1, 2, 3)):
        self.nodes = {broker: Node() for broker in (1, 2, 3)}
        self.voters, self.controller = voters, voters[0] if voters else 3
        self.topics, self.topic_ids, self.settings, self.moves = {}, {}, {}, []
        self.groups = {}
        self.is_loading_groups = False
        self.client_id = ""
        """The sender of the request that is being answered."""
        self.hidden_topics = set()
        """The topics whose settings the client may not describe."""
        self.unlisted_topics = set()
        """The topics that the client may not describe at all."""
        self.topic_operations = metadata.ON_TOPIC
        self.denied = set()
        """What else the client may not do: "quorum", "topics", "settings", "alter", "elect", "groups" or "join"."""
        self.dead_voters = {}
        """When each separate controller has died."""
        self.start_s, self.linger_s, self.boot_s = START_S, 0, 1
        """How long a start takes, a process outlives its port, and a new process needs to reach the controllers."""
        self.is_behind_proxy = False
        self.bounced = []
        """The brokers that a command has stopped while they were starting."""
        self.most_down = 0
        """The largest number of brokers that were down at the same time."""
        self._nursery = nursery

        async def connect(pool, address):
            await trio.sleep(0.001)
            node = self.nodes[address[1]]
            while self.is_behind_proxy and node.state == "dead":  # noqa: ASYNC110 - the proxy retries its backend
                await trio.sleep(0.2)
            while address not in pool._versions and node.state == "paused":  # noqa: ASYNC110 - ApiVersions waits
                await trio.sleep(0.2)
            if node.state == "dead":
                raise ConnectionEnded("connection refused")
            versions = pool._versions[address] = {metadata.DESCRIBE_QUORUM.key: 0} if self.voters else {}
            return FakeConnection(self, address[1], node.starts, versions=versions, client_id=pool._client_id)

        monkeypatch.setattr(Connections, "_new_connection", connect)

    def add_topic(self, name, *assignment, **settings):
        self.topics[name] = [Partition(list(replicas), replicas[0], list(replicas)) for replicas in assignment]
        self.topic_ids[name] = uuid.uuid4().bytes
        self.settings[f"topic:{name}"] = {key.replace("_", "."): value for key, value in settings.items()}

    def _partitions(self):
        return [partition for partitions in self.topics.values() for partition in partitions]

    def _later(self, seconds, action):
        async def run():
            await trio.sleep(seconds)
            action()

        self._nursery.start_soon(run)

    # --- what the user's commands do

    def down(self):
        return [broker for broker, node in self.nodes.items() if node.state != "running"]

    def _lose(self, broker, state):
        node = self.nodes[broker]
        if node.state == "dead":
            return
        if node.state == "running":
            node.lost_s = trio.current_time()
        node.state, starts = state, node.starts
        self.most_down = max(self.most_down, len(self.down()))
        self._later(SESSION_S, lambda: node.state != "running" and node.starts == starts and self._fence(broker))

    def _fence(self, broker):
        self.nodes[broker].is_listed = False
        for partition in self._partitions():
            partition.isr = [other for other in partition.isr if other != broker]
            if partition.leader == broker:
                partition.leader, partition.epoch = next(iter(partition.isr), -1), partition.epoch + 1

    def _unfence(self, broker):
        self.nodes[broker].state, self.nodes[broker].is_listed = "running", True
        for partition in self._partitions():
            if broker in partition.replicas and broker not in partition.isr:
                partition.isr.append(broker)
                if partition.leader < 0:
                    partition.leader, partition.epoch = broker, partition.epoch + 1

    def _abort_start(self, broker):
        if starting := self.nodes[broker].starting:
            starting.cancel()
            self.nodes[broker].starting = None
            self.bounced.append(broker)

    async def kill(self, broker):
        self._abort_start(broker)
        self._lose(broker, "dead")

    async def pause(self, broker):
        self._lose(broker, "paused")

    async def resume(self, broker):
        if self.nodes[broker].state == "paused":
            self._unfence(broker)

    async def stop(self, broker):
        """Shut a broker down, and wait until its process has exited."""
        node = self.nodes[broker]
        self._abort_start(broker)
        if node.state != "dead":
            self._fence(broker)
            await trio.sleep(0.5)
            self._lose(broker, "dead")
            node.exits_s = trio.current_time() + 0.3 + self.linger_s
        await trio.sleep_until(node.exits_s)

    async def term(self, broker):
        self._nursery.start_soon(self.stop, broker)

    async def start(self, broker):
        """Start a broker unless it has a process, as `docker start` does."""
        node = self.nodes[broker]

        async def register(starting):
            with starting:
                await trio.sleep(self.start_s)
                while node.is_listed:  # noqa: ASYNC110 - the session of the old process must expire first
                    await trio.sleep(0.2)
                node.starts, node.starting = node.starts + 1, None
                self._unfence(broker)

        if node.state == "dead" and node.starting is None and trio.current_time() >= node.exits_s:
            node.starting, node.boots_s = trio.CancelScope(), trio.current_time() + self.boot_s
            self._nursery.start_soon(register, node.starting)

    async def restart(self, broker):
        await self.stop(broker)
        await self.start(broker)

    async def bounce(self, broker):
        await self.kill(broker)
        await self.start(broker)

    async def sleep(self, seconds):
        await trio.sleep(seconds)

    async def nothing(self, broker):
        pass

    async def execute(self, command):
        """Run a command such as `kill 2`, `kill 2; kill 3`, or `later restart 2`, which returns six seconds early."""
        if command.startswith("later "):
            self._later(6, lambda: self._nursery.start_soon(self.execute, command.removeprefix("later ")))
            return
        for step in command.partition("#")[0].split(";"):
            action, broker = step.split()
            await getattr(self, action)(int(broker))

    # --- requests

    def respond(self, broker, api, request):
        if api.key in _OF_CONTROLLER and not self.voters and broker != self.controller:
            return Message(**{_OF_CONTROLLER[api.key]: [_result(ErrorCode.NOT_CONTROLLER)]})
        return {
            metadata.METADATA.key: self._metadata,
            metadata.DESCRIBE_QUORUM.key: self._quorum,
            metadata.DESCRIBE_LOG_DIRS.key: lambda _: self._log_dirs(broker),
            API_VERSIONS.key: lambda _: _result(
                api_keys=[Message(api_key=metadata.DESCRIBE_LOG_DIRS.key)],
                supported_features=[Message(name="metadata.version", max_version=27)] if self.voters else [],
            ),
            metadata.DESCRIBE_CLUSTER.key: lambda _: _result(
                cluster_authorized_operations=0 if "elect" in self.denied else metadata.ON_CLUSTER
            ),
            topics.CREATE_TOPICS.key: self._create,
            topics.CREATE_PARTITIONS.key: self._add_partitions,
            topics.DELETE_TOPICS.key: self._delete,
            configs.DESCRIBE_CONFIGS.key: self._describe,
            configs.INCREMENTAL_ALTER_CONFIGS.key: self._alter,
            reassignments.ELECT_LEADERS.key: lambda request: self._elect(broker, request),
            reassignments.LIST_PARTITION_REASSIGNMENTS.key: lambda _: _result(topics=self.moves),
            groups.LIST_GROUPS.key: lambda _: self._list_groups(broker),
            groups.DESCRIBE_GROUPS.key: lambda request: self._describe_group(broker, request),
            groups.DELETE_GROUPS.key: self._delete_group,
            group_membership.JOIN_GROUP.key: lambda request: self._join(broker, request),
            group_membership.SYNC_GROUP.key: lambda request: self._sync(broker, request),
            group_membership.HEARTBEAT.key: lambda request: self._heartbeat(broker, request),
            group_membership.LEAVE_GROUP.key: lambda request: self._leave(broker, request),
            group_membership.FIND_COORDINATOR.key: self._find_coordinator,
        }[api.key](request)

    def _log_dirs(self, broker):
        if "quorum" in self.denied:
            return _result(ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
        stored = [
            Message(name=name, partitions=[Message(partition_index=number)])
            for name, partitions in self.topics.items()
            for number, partition in enumerate(partitions)
            if broker in partition.replicas
        ]
        return _result(results=[Message(topics=stored)])

    def _coordinator(self):
        return self.topics[OFFSETS_TOPIC][0].leader if OFFSETS_TOPIC in self.topics else -1

    def _find_coordinator(self, _request):
        assert OFFSETS_TOPIC in self.topics, "this request would create the topic"
        error = ErrorCode.COORDINATOR_NOT_AVAILABLE if (broker := self._coordinator()) < 0 else 0
        error = ErrorCode.GROUP_AUTHORIZATION_FAILED if "groups" in self.denied else error
        return _result(error, coordinators=[], node_id=broker, host="kafka", port=broker)

    def _list_groups(self, broker):
        listed = [
            Message(group_id=name, protocol_type=group.protocol_type, group_state="Stable", group_type=group.kind)
            for name, group in self.groups.items()
        ]
        return _result(groups=listed if broker == self._coordinator() else [])

    def _describe_group(self, broker, request):
        (name,) = request.groups
        error = 0 if broker == self._coordinator() else ErrorCode.NOT_COORDINATOR
        if not error and self.is_loading_groups:
            error = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        described = groups.DescribedGroup(error_code=error, group_id=name)
        if not error and (member := self._member_of(name)):
            described.members, described.group_state = [member], "Stable"
        return Message(groups=[described])

    def _member_of(self, name):
        """Return a group's member unless its session has expired. A new coordinator starts the session anew."""
        if (group := self.groups.get(name)) is None:
            return None
        if (epoch := self.topics[OFFSETS_TOPIC][0].epoch) != group.coordinator_epoch:
            group.coordinator_epoch, group.heard_s = epoch, trio.current_time()
        if trio.current_time() > group.heard_s + group.session_s:
            group.member = None
        return group.member

    def _join(self, broker, request):
        if "join" in self.denied or broker != self._coordinator():
            return _result(ErrorCode.GROUP_AUTHORIZATION_FAILED if "join" in self.denied else ErrorCode.NOT_COORDINATOR)
        (protocol,) = request.protocols
        if self._member_of(request.group_id) and self.groups[request.group_id].protocol != protocol.name:
            return _result(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        member = Message(member_id=uuid.uuid4().hex, client_id=self.client_id)
        self.groups[request.group_id] = Group(
            protocol_type=request.protocol_type,
            protocol=protocol.name,
            member=member,
            session_s=request.session_timeout_ms / 1000,
            heard_s=trio.current_time(),
            coordinator_epoch=self.topics[OFFSETS_TOPIC][0].epoch,
        )
        return _result(member_id=member.member_id, generation_id=1)

    def _sync(self, broker, request):
        is_complete = request.protocol_type and request.protocol_name
        return self._heartbeat(broker, request) if is_complete else _result(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)

    def _heartbeat(self, broker, request):
        if "join" in self.denied:
            return _result(ErrorCode.GROUP_AUTHORIZATION_FAILED)
        if broker != self._coordinator():
            return _result(ErrorCode.NOT_COORDINATOR)
        if self.is_loading_groups:
            return _result()
        if (member := self._member_of(request.group_id)) is None or member.member_id != request.member_id:
            return _result(ErrorCode.UNKNOWN_MEMBER_ID)
        self.groups[request.group_id].heard_s = trio.current_time()
        return _result()

    def _leave(self, broker, request):
        if not (response := self._heartbeat(broker, request)).error_code:
            self.groups[request.group_id].member = None
        return response

    def _delete_group(self, request):
        (name,) = request.groups_names
        if not self._member_of(name):
            self.groups.pop(name, None)
        return Message(results=[_result()])

    def _metadata(self, request):
        def described(name):
            partitions = [
                metadata.MetadataResponsePartition(
                    partition_index=number,
                    leader_id=partition.leader,
                    leader_epoch=partition.epoch,
                    replica_nodes=list(partition.replicas),
                    isr_nodes=list(partition.isr),
                )
                for number, partition in enumerate(self.topics.get(name, ()))
            ]
            error = 0 if partitions else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            if "topics" in self.denied and name.endswith(".brokerdemo"):
                error = ErrorCode.TOPIC_AUTHORIZATION_FAILED
            if name in self.unlisted_topics:
                error, partitions = ErrorCode.TOPIC_AUTHORIZATION_FAILED, []
            return Message(
                name=name,
                topic_id=self.topic_ids.get(name),
                partitions=partitions,
                error_code=error,
                topic_authorized_operations=self.topic_operations,
            )

        listed = [name for name in self.topics if name not in self.unlisted_topics]
        names = listed if request.topics is None else [topic.name for topic in request.topics]
        brokers = [
            Message(node_id=b, host="kafka", port=b, rack=f"r{b}") for b, node in self.nodes.items() if node.is_listed
        ]
        return Message(
            cluster_id="fake",
            brokers=brokers,
            controller_id=self.controller,
            topics=[described(name) for name in names],
        )

    def _quorum(self, _request):
        def state_of(number):
            now_s, node = trio.current_time(), self.nodes.get(number)
            if node is None:
                fetched_s = self.dead_voters.get(number, now_s)
            else:
                fetched_s = (
                    now_s if node.state == "running" or (node.starting and now_s > node.boots_s) else node.lost_s
                )
            ms = int(1e6 + fetched_s * 1000)
            return Message(replica_id=number, last_fetch_timestamp=ms, last_caught_up_timestamp=ms)

        if "quorum" in self.denied:
            return _result(ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
        if 2 * len({*self.voters} - {*self.dead_voters, *self.down()}) <= len(self.voters):
            return _result(ErrorCode.REQUEST_TIMED_OUT)
        voters, observers = [*map(state_of, self.voters)], [*map(state_of, self.nodes.keys() - self.voters)]
        quorum = _result(current_voters=voters, observers=observers, leader_id=self.controller, leader_epoch=1)
        return _result(topics=[Message(partitions=[quorum])])

    def _create(self, request):
        (topic,) = request.topics
        if topic.name in self.topics:
            return Message(topics=[_result(ErrorCode.TOPIC_ALREADY_EXISTS)])
        if request.validate_only:
            return Message(topics=[_result()])
        rf = topic.replication_factor
        self.add_topic(topic.name, *([(p + r) % 3 + 1 for r in range(rf)] for p in range(topic.num_partitions)))
        self.settings[f"topic:{topic.name}"] = {config.name: config.value for config in topic.configs}
        return Message(topics=[_result()])

    def _add_partitions(self, request):
        (topic,) = request.topics
        partitions = self.topics[topic.name]
        added = [Partition([1], 1, [1]) for _ in range(topic.count - len(partitions))]
        self._later(PROPAGATION_S, lambda: partitions.extend(added))
        return Message(results=[_result()])

    def _delete(self, request):
        (name,) = request.topic_names
        self._later(PROPAGATION_S, lambda: (self.topics.pop(name), self.topic_ids.pop(name)))
        return Message(responses=[_result()])

    def _describe(self, request):
        return Message(results=[self._settings_of(resource) for resource in request.resources])

    def _settings_of(self, resource):
        name, scope = resource.resource_name, _scope_of(resource)
        if scope.startswith("topic:") and (name in self.hidden_topics or name not in self.topics):
            is_hidden = name in self.hidden_topics
            error = ErrorCode.TOPIC_AUTHORIZATION_FAILED if is_hidden else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            return _result(error, resource_name=name, configs=[])
        if "settings" in self.denied and not scope.startswith("topic:"):
            return _result(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, resource_name=name, configs=[])
        layers = [(ConfigSource.ALL_BROKERS, self.settings.get("cluster", {}))]
        if name:
            own = ConfigSource.TOPIC if scope.startswith("topic:") else ConfigSource.BROKER
            layers = [(own, self.settings.get(scope, {})), *layers, (ConfigSource.DEFAULT, DEFAULTS)]
        entries = []
        for key in {key for _, settings in layers for key in settings}:
            synonyms = [Message(source=source, value=settings[key]) for source, settings in layers if key in settings]
            is_known = key in DEFAULTS
            entries.append(
                Message(
                    name=key,
                    value=synonyms[0].value if is_known else None,
                    config_source=synonyms[0].source,
                    is_sensitive=not is_known,
                    synonyms=synonyms,
                    documentation="Text." if is_known else None,
                )
            )
        return _result(resource_name=name, configs=entries)

    def _alter(self, request):
        (resource,) = request.resources
        scope, changes = _scope_of(resource), {config.name: config.value for config in resource.configs}

        def apply():
            merged = self.settings.get(scope, {}) | changes
            self.settings[scope] = {key: value for key, value in merged.items() if value is not None}

        if "alter" in self.denied:
            return Message(responses=[_result(ErrorCode.CLUSTER_AUTHORIZATION_FAILED)])
        if not request.validate_only:
            self._later(PROPAGATION_S, apply)
        return Message(responses=[_result()])

    def _elect(self, broker, request):
        error = ErrorCode.NOT_CONTROLLER if not self.voters and broker != self.controller else 0
        if "elect" in self.denied:
            error = ErrorCode.CLUSTER_AUTHORIZATION_FAILED
        results = []
        for topic in request.topic_partitions:
            for partition in (self.topics[topic.topic][number] for number in topic.partitions if not error):
                partition.leader, partition.epoch = partition.replicas[0], partition.epoch + 1
            parts = [_result(error, partition_id=number) for number in topic.partitions]
            results.append(Message(topic=topic.topic, partition_result=parts))
        return _result(replica_election_results=results)


def _scope_of(resource):
    kind = ConfigResource(resource.resource_type).name.lower()
    return f"{kind}:{resource.resource_name}" if resource.resource_name else "cluster"


def _result(error=0, **fields):
    return Message(error_code=error, error_message=None, **fields)
