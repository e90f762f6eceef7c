"""Keeps `from chaos.breakable.cluster import BreakableCluster` working, as release 0.5.0 has it."""

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType

ALIASES = {"chaos.breakable": "chaos.testing", "chaos.breakable.cluster": "chaos.testing.breakable"}


class AliasFinder(MetaPathFinder, Loader):
    """An import hook that resolves each old module name in `ALIASES` to the current module."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        return ModuleSpec(fullname, self) if fullname in ALIASES else None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(ALIASES[module.__name__])
