"""Lets a package import each of its exported names only when that name is first used."""

from __future__ import annotations

# Import this module now, because Python refuses to import it after the main thread has ended. A
# lazy export that needs it might first be used that late.
import concurrent.futures.thread  # noqa: F401
import sys
from collections.abc import Callable
from importlib import import_module
from importlib.util import find_spec

import lazy_loader

from holdfast_kvstore.runtime.fork_gate import ForkGate

_IMPORTS = ForkGate(fork_s_max=30.0)
"""Delays forks during an import, because the child would wait forever for the import's lock."""
_IMPORTS.register()


def lazy_exports(
    package: str, file: str
) -> tuple[Callable[[str], object], Callable[[], list[str]], list[str]]:
    """Returns the `__getattr__`, `__dir__` and `__all__` for the names in the stub beside `file`.

    The package's modules are attributes too.
    """
    load_export, _, names = lazy_loader.attach_stub(package, file)

    @_IMPORTS.inside()
    def load(name: str) -> object:
        if name in names:
            return load_export(name)
        if name.isidentifier() and not name.startswith("__") and find_spec(f"{package}.{name}"):
            return import_module(f"{package}.{name}")
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    return load, lambda: sorted({*vars(sys.modules[package]), *names}), names
