"""Keeps the names of released modules importable after their contents have moved to another module.

Programs import such a name, and some list a package with `pkgutil`. Both ask the finder of each entry of the package's
`__path__`. So the package gets one more entry, which is not a directory, and whose finder knows the earlier names.
The present module is imported only when a program asks for it.
"""

import sys
from collections.abc import Iterator, Mapping
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType


def keep_importable(package: str, earlier_names: Mapping[str, str]) -> None:
    """`earlier_names` has each present module with the names that it had in `package`, separated by spaces."""
    search_path = sys.modules[package].__path__
    entry = f"{search_path[0]}/<moved>"
    search_path.append(entry)
    present = {f"{package}.{name}": module for module, names in earlier_names.items() for name in names.split()}
    sys.path_importer_cache[entry] = _Importer(present)


class _Importer:
    """A path entry finder, and the loader of what it finds."""

    def __init__(self, present: Mapping[str, str]) -> None:
        self._present = present

    def iter_modules(self, prefix: str = "") -> Iterator[tuple[str, bool]]:
        return ((prefix + name.rpartition(".")[2], False) for name in self._present)

    def find_spec(self, fullname: str, target: ModuleType | None = None) -> ModuleSpec | None:
        return ModuleSpec(fullname, self) if fullname in self._present else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Python creates an empty module, which `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(self._present[module.__name__])
