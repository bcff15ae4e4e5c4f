"""Bugs that the simulation must find. `--breakage NAME` applies one to the product's source as it is imported."""

import sys
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType
from typing import NamedTuple


class Breakage(NamedTuple):
    """Replacements in the source of one module, each of a text that occurs exactly once."""

    module: str
    replacements: dict[str, str]

    def apply_to(self, source: str) -> str:
        for old, new in self.replacements.items():
            assert source.count(old) == 1, f"{self.module} must contain this once: {old}"
            source = source.replace(old, new)
        return source

    def install(self) -> None:
        """Make the next import of the module load the broken source."""
        breakage = self

        class Loader(SourceFileLoader):
            def get_code(self, name: str) -> CodeType:
                return compile(breakage.apply_to(self.get_source(name)), self.path, "exec")

        class Finder:
            def find_spec(self, name: str, path: list[str] | None, _target: object = None) -> ModuleSpec | None:
                if name != breakage.module:
                    return None
                spec = PathFinder.find_spec(name, path)
                spec.loader = Loader(name, spec.origin)
                return spec

        sys.meta_path.insert(0, Finder())


BREAKAGES = {
    "commits-without-followers": Breakage(
        "brokerdemo.replication.partition", {"for member in self.maximal_isr:": "for member in ():"}
    ),
    "adopts-unwritten-isr": Breakage(
        "brokerdemo.replication.partition",
        {
            " and self._pending.change is change:": ":",
            "= change.state,": "= self._pending.change.state,",
        },
    ),
    "loses-log-end-report": Breakage("brokerdemo.replication.partition", {"(new_registration or self": "(self"}),
    "acknowledges-while-fenced": Breakage(
        "brokerdemo.broker.replica_manager", {"error is ErrorCode.NONE and not self.may_serve()": "False"}
    ),
    "lifts-fence-on-stale-reply": Breakage(
        "brokerdemo.broker.fence", {"if fence.now_s() - asked_s <= fence.limit_s:": "if True:"}
    ),
    "never-rechecks-isr-write": Breakage(
        "brokerdemo.broker.isr_writer",
        {"        replica.partition.isr_not_written(write.change)\n": "        return\n"},
    ),
    "misses-recreated-topic": Breakage(
        "brokerdemo.broker.metadata_watch",
        {"cached is not None and cached.topic_id != topic_id_bytes(topic.topic_id)": "False"},
    ),
    "counts-failed-marker": Breakage(
        "brokerdemo.broker.transaction_coordinator_service", {"if one.error_code in MARKED:": "if True:"}
    ),
}
