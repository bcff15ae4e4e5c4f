"""The scope of a setting: the cluster, a broker, a topic or a group."""

from brokerdemo.broker import znodes
from brokerdemo.broker.settings.model import BROKER, CLUSTER, GROUP, TOPIC
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.suggestions import suggest

_BROKER_ID_MAX = (1 << 31) - 1


class Scope(str):
    """A valid scope: `cluster`, `broker:3`, `topic:orders` or `group:shop`. Other text raises ClusterError (USAGE)."""

    def __init__(self, text: str) -> None:
        self.kind, _, self.name = text.partition(":")
        self.broker = znodes.parse_id(self.name) if self.kind == BROKER else None
        if text == CLUSTER:
            self.znode = znodes.CONFIG_CLUSTER
        elif self.broker is not None and self.broker <= _BROKER_ID_MAX:
            self.znode = znodes.broker_config_path(self.broker)
        elif self.kind == GROUP and self.name:
            self.znode = znodes.group_config_path(self.name)
        elif self.kind == TOPIC and self.name:
            try:
                znodes.check_topic_name(self.name)
            except ValueError as error:
                raise ClusterError(Code.USAGE, str(error), "", suggest("config", "get", "topic:demo")) from None
            self.znode = znodes.topic_config_path(self.name)
        else:
            why = "a scope is cluster, broker:3, topic:demo or group:shop"
            raise ClusterError(Code.USAGE, f"{text!r} is not a scope", why, suggest("config", "get", "cluster"))
