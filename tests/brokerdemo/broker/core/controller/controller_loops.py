"""Run the controller loops of several brokers against a simulated ZooKeeper."""

from typing import Any

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.controller.controller_loop import ControllerLoop
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.membership.fence import Fence
from brokerdemo.broker.metadata.metadata_cache import MetadataCache
from brokerdemo.broker.settings.definitions import SETTINGS
from brokerdemo.broker.settings.model import CLUSTER, Value
from brokerdemo.broker.znodes import Config, MasterEpoch, Topic, TopicRequest, Worker

from .simulated_zookeeper import SimulatedZooKeeper

SESSION_TIMEOUT_S = 1.5


class Cluster:
    """Registered brokers that run only their controller loops, against a simulated ZooKeeper."""

    def __init__(self, server: SimulatedZooKeeper, nursery: trio.Nursery) -> None:
        self.server = server
        self.nursery = nursery
        self.events: list[dict[str, Any]] = []
        self.config: dict[str, Value] = {}
        self.live: dict[int, LiveSettings] = {}
        self.loops: dict[int, ControllerLoop] = {}
        self.running: dict[int, tuple[trio.CancelScope, int]] = {}
        admin = [coordination.Create(path) for path in znodes.PERSISTENT_PARENTS]
        admin.append(coordination.Create(znodes.CONFIG_CLUSTER, Config().encode()))
        admin.append(coordination.Create(znodes.MASTER_EPOCH, MasterEpoch(0).encode()))
        server.apply(0, admin)

    def start(self, broker_id: int) -> None:
        client, scope = self.server.client(), trio.CancelScope()
        worker = Worker("h", 9092, "", f"o{broker_id}", f"i{client.session_id}")
        self.server.apply(
            client.session_id, [coordination.Create(znodes.worker_path(broker_id), worker.encode(), ephemeral=True)]
        )
        channel, live = Channel(broker_id), LiveSettings({}, broker_id)
        live.put(znodes.CONFIG_CLUSTER, self.config)
        self.live[broker_id] = live
        channel.listeners.append(lambda event: self.events.append({**event, "at_s": trio.current_time()}))
        controller_loop = self.loops[broker_id] = ControllerLoop(
            client,  # type: ignore[arg-type]
            broker_id=broker_id,
            worker=worker,
            channel=channel,
            fence=Fence(lambda _: None, now_s=trio.current_time),
            live=live,
            metadata=MetadataCache(),
            cached_view=lambda: None,
        )

        async def run() -> None:
            with scope:
                await controller_loop.run()

        self.nursery.start_soon(run)
        self.running[broker_id] = (scope, client.session_id)

    async def kill(self, broker_id: int, detected_after_s: float = 0.01) -> None:
        scope, session_id = self.running.pop(broker_id)
        scope.cancel()
        await trio.sleep(detected_after_s)
        self.server.close(session_id)

    def set_config(self, config: Config) -> None:
        """Change settings, as each broker's watch on /config/cluster would."""
        self.config = SETTINGS.check(CLUSTER, config.config)[0]
        for live in self.live.values():
            live.put(znodes.CONFIG_CLUSTER, self.config)

    def create_topic(self, partitions: int, factor: int) -> None:
        topic = Topic("id", {}, TopicRequest(partitions, factor))
        self.server.apply(0, [coordination.Create(znodes.topic_path("t"), topic.encode())])

    @property
    def controller(self) -> int:
        return znodes.Master.decode(self.server.nodes[znodes.MASTER][0]).broker

    def holders(self) -> set[int]:
        topic = Topic.decode(self.server.nodes[znodes.topic_path("t")][0])
        return {broker for assignment in topic.partitions.values() for broker in assignment.target}
