"""Lets a package import each of its exported names only when that name is first used."""

from __future__ import annotations

# Import this module now, because Python refuses to import it after the main thread has ended. A
# lazy export that needs it might first be used that late.
import concurrent.futures.thread  # noqa: F401
import sys
from collections.abc import Callable, Mapping
from importlib import import_module
from importlib.util import find_spec, resolve_name

from holdfast_kvstore.runtime.fork_gate import ForkGate

_IMPORTS = ForkGate(fork_s_max=30.0)
"""Delays forks during an import, because the child would wait forever for the import's lock."""
_IMPORTS.register()


def lazy_exports(
    package: str, exports: Mapping[str, str]
) -> tuple[Callable[[str], object], Callable[[], list[str]]]:
    """Returns the `__getattr__` and `__dir__` of a package. Its modules are attributes too.

    Args:
        package: The package's name.
        exports: For each module, the names to take from it, separated by spaces.
    """
    sources = {name: module for module, names in exports.items() for name in names.split()}
    namespace = vars(sys.modules[package])

    @_IMPORTS.inside()
    def load(name: str) -> object:
        if name in sources:
            # Like a `from` statement, this also imports a name that is a module.
            source = __import__(resolve_name(sources[name], package), fromlist=[name])
            namespace[name] = getattr(source, name)
            return namespace[name]
        if name.isidentifier() and not name.startswith("__") and find_spec(f"{package}.{name}"):
            return import_module(f"{package}.{name}")
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    return load, lambda: sorted({*namespace, *namespace["__all__"]})
