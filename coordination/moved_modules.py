"""Keeps the old names of released modules importable after their contents have moved.

Both `import` and `pkgutil` consult the finder of each entry in a package's `__path__`. So the package gets one extra
entry, which is not a real directory and whose finder knows the old names. The new module is imported only on demand.
"""

import sys
from collections.abc import Iterator, Mapping
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType


def keep_importable(package: str, earlier_names: Mapping[str, str]) -> None:
    """Make old submodule names of `package` import the modules that replaced them.

    `earlier_names` maps the full name of each current module to its old names in `package`, separated by spaces.
    """
    search_path = sys.modules[package].__path__
    entry = f"{search_path[0]}/<moved>"
    search_path.append(entry)
    present = {f"{package}.{name}": module for module, names in earlier_names.items() for name in names.split()}
    sys.path_importer_cache[entry] = _Importer(present)


class _Importer:
    """A path entry finder and loader that resolves old module names to the current modules."""

    def __init__(self, present: Mapping[str, str]) -> None:
        self._present = present

    def iter_modules(self, prefix: str = "") -> Iterator[tuple[str, bool]]:
        return ((prefix + name.rpartition(".")[2], False) for name in self._present)

    def find_spec(self, fullname: str, target: ModuleType | None = None) -> ModuleSpec | None:
        return ModuleSpec(fullname, self) if fullname in self._present else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create a default module, which `exec_module` then replaces."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(self._present[module.__name__])
