"""The versions of each engine that the integrations support, checked when one is imported."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from dataclasses import dataclass
from importlib import import_module
from typing import Any


def release_of(version: str) -> tuple[int, ...]:
    """Returns the numbers that `version` begins with; none for a build that has no number."""
    found = re.match(r"\d+(\.\d+)+", version)
    return () if found is None else tuple(map(int, found.group().split(".")))


@dataclass(frozen=True, slots=True)
class Versions:
    """A range of releases. A bound covers every release that begins with its numbers."""

    engine: str
    """As people write it. In lower case it is the name of the engine's package."""
    oldest: tuple[int, ...]
    newest: tuple[int, ...]

    def covers(self, version: str) -> bool:
        """Whether `version` is in the range; true for a build that has no number."""
        release = release_of(version)
        return not release or (
            self.oldest <= release and release[: len(self.newest)] <= self.newest
        )

    def on_request(self, package: str, name: str, module: str) -> Callable[[str], Any]:
        """As `on_request`, with an error or a warning that names the supported versions."""
        find = on_request(package, name, module)

        def checked(asked: str) -> Any:
            if asked != name:
                return find(asked)
            version = str(getattr(import_module(self.engine.lower()), "__version__", "dev"))
            # A build from source may carry any number, so the number alone refuses nothing.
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
    """The `__getattr__` of `package`, which has `name` from `module`.

    That imports the engine's own modules; who wants the rest of the package only does without.
    """

    def find(asked: str) -> Any:
        if asked == name:
            return getattr(import_module(module), name)
        raise AttributeError(f"module {package!r} has no attribute {asked!r}")

    return find
