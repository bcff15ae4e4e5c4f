"""Server configurations for tests."""

from typing import Any

from coordination.server.server_config import Config, build

ENSEMBLE = {"dataDir": "/x", "clientPort": "2181", "initLimit": "10", "syncLimit": "5"}
REMOTE = ENSEMBLE | {f"server.{n}": f"zk{n}.example.org:2888:3888" for n in (1, 2, 3)}


def configure(zoo_cfg: dict[str, str], **options: Any) -> Config:
    return build(zoo_cfg, {}, options, my_id="1")


IN_MEMORY: dict[str, Any] = {"in_memory": True}
