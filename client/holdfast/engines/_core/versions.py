"""The versions of each engine that the integrations support, checked when one is imported."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from dataclasses import dataclass
from importlib import import_module
from typing import Any


def release_of(version: str) -> tuple[int, ...]:
    """Returns the leading numbers of `version`, or () for a build without a number."""
    found = re.match(r"\d+(\.\d+)+", version)
    return () if found is None else tuple(map(int, found.group().split(".")))


@dataclass(frozen=True, slots=True)
class Versions:
    """A range of engine releases. A bound such as (0, 36) includes every release 0.36.x."""

    engine: str
    """The engine's display name. In lower case, it is the name of the engine's package."""
    oldest: tuple[int, ...]
    newest: tuple[int, ...]

    def covers(self, version: str) -> bool:
        """Whether `version` is in the range; true for a build that has no number."""
        release = release_of(version)
        return not release or (
            self.oldest <= release and release[: len(self.newest)] <= self.newest
        )

    def on_request(self, package: str, name: str, module: str) -> Callable[[str], Any]:
        """Like the function `on_request`, but reports an unsupported version of the engine."""
        find = on_request(package, name, module)

        def checked(asked: str) -> Any:
            if asked != name:
                return find(asked)
            version = str(getattr(import_module(self.engine.lower()), "__version__", "dev"))
            # A source build may have any version number, so an unknown one is still tried.
            if self.covers(version):
                return find(asked)
            oldest, newest = (".".join(map(str, bound)) for bound in (self.oldest, self.newest))
            advice = f"Holdfast supports {self.engine} {oldest} to {newest}, and this is {version}"
            try:
                loaded = find(asked)
            except ImportError as error:
                raise ImportError(f"{advice}: install a supported version ({error})") from error
            log = logging.getLogger(f"{self.engine.lower()}.holdfast")
            log.warning("%s, which was not tested", advice)
            return loaded

        return checked


VLLM = Versions("vLLM", (0, 32), (0, 36))
LMCACHE = Versions("LMCache", (0, 5, 6), (0, 5, 7))
SGLANG = Versions("SGLang", (0, 5, 23), (1, 0))


def on_request(package: str, name: str, module: str) -> Callable[[str], Any]:
    """Returns a `__getattr__` for `package` that imports `name` from `module` at first use.

    `module` imports the engine, which the rest of the package does not need.
    """

    def find(asked: str) -> Any:
        if asked == name:
            return getattr(import_module(module), name)
        raise AttributeError(f"module {package!r} has no attribute {asked!r}")

    return find
