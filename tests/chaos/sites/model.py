"""What a reader must see of a volume that has one writer. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple


class RuleError(Exception):
    """Ends a round. Its arguments are the rule and a message."""


class Version(NamedTuple):
    data: bytes
    metadata: Mapping[str, str]
    tags: Mapping[str, str]
    xattrs: Mapping[str, bytes]


Content = dict[str, tuple[Version | None, ...]]
"""The versions of each path, newest first. None is a delete marker."""


@dataclass
class VolumeModel:
    name: str
    home: str
    replica: str
    cache: str
    """These three are the roles of the sites between faults."""
    is_versioned: bool = True
    shared_with: set[str] = field(default_factory=set)
    content: Content = field(default_factory=dict)
    snapshots: dict[str, Content] = field(default_factory=dict)
    """Oldest first."""
    properties: dict[str, str] = field(default_factory=dict)
    quota_files: int = 0

    @property
    def readers(self) -> list[str]:
        return [self.home, *sorted(self.shared_with)]

    def store(self, path: str, version: Version | None) -> None:
        """Records a put, or with None a delete."""
        older = self.content.pop(path, ())
        if self.is_versioned:
            self.content[path] = (version, *older)
        elif version:
            self.content[path] = (version,)

    def replace(self, path: str, index: int, *new: Version) -> None:
        """Changes one version in place, or removes it."""
        versions = self.content[path]
        self.content[path] = (*versions[:index], *new, *versions[index + 1 :])

    def view(self) -> dict[str, Any]:
        return {
            "live": content_view(self.content),
            "snapshot order": list(self.snapshots),
            "snapshots": {name: content_view(each) for name, each in self.snapshots.items()},
            "settings": (self.is_versioned, self.properties, self.quota_files),
        }


def files(content: Content) -> dict[str, bytes]:
    return {path: versions[0].data for path, versions in content.items() if versions[0]}


def content_view(content: Content) -> dict[str, Any]:
    return {"files": files(content), "versions": content}


def require(condition: object, rule: str, message: str) -> None:
    if not condition:
        raise RuleError(rule, message)


def require_equal(seen: Any, expected: Any, rule: str, where: str) -> None:
    """Names the innermost part that differs."""
    if seen == expected:
        return
    if isinstance(seen, dict) and isinstance(expected, dict):
        for key in expected | seen:
            parts = seen.get(key, "absent"), expected.get(key, "absent")
            require_equal(*parts, rule, f"{where} / {key}")
    if isinstance(seen, tuple) and isinstance(expected, tuple):
        require_equal(len(seen), len(expected), rule, f"{where} / length")
        for index, key in enumerate(getattr(seen, "_fields", range(len(seen)))):
            require_equal(seen[index], expected[index], rule, f"{where} / {key}")
    raise RuleError(rule, f"{where} is {seen!r:.500}, and should be {expected!r:.500}")
