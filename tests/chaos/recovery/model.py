"""What a site must hold, and the rules that compare it with what was read. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Set
from dataclasses import dataclass, field

from holdfast_proto.recovery_pb2 import LostFile
from tests.chaos.checker import Finding

Item = tuple[str, str | int]
"""A volume or snapshot and a path, or `topic/partition` and an offset."""
Contents = Mapping[Item, bytes | None]
"""None stands for an item that exists and cannot be read."""
Identifier = tuple[str, str, str | int]
"""Its kind, the volume or partition within which it must be unique, and its value."""


@dataclass
class Model:
    """One writer repeats each change until it is acknowledged, so the model is exact."""

    trees: dict[str, dict[str, bytes]] = field(default_factory=dict)
    """The files of each volume and of each `volume@snapshot`."""
    records: dict[Item, bytes] = field(default_factory=dict)

    def copy(self) -> Model:
        return Model({name: dict(tree) for name, tree in self.trees.items()}, dict(self.records))

    def of_volumes(self, names: Set[str]) -> Model:
        """What the replicas of these volumes must hold."""
        trees = self.trees.items()
        return Model({name: dict(it) for name, it in trees if name.partition("@")[0] in names})

    def contents(self) -> dict[Item, bytes]:
        trees = self.trees.items()
        files: dict[Item, bytes] = {(name, at): tree[at] for name, tree in trees for at in tree}
        return files | self.records


def compare(model: Model, found: Contents, named: Set[Item] = frozenset()) -> Iterator[Finding]:
    """Exactly the items that the cluster has `named` as lost may be unreadable."""
    expected = model.contents()
    for item in sorted({*expected, *found, *named}, key=str):
        kind = "record" if isinstance(item[1], int) else "file"
        if item in expected and item not in found:
            yield f"lost_{kind}", f"{item} is missing"
        elif item in found and item not in expected:
            yield f"deleted_{kind}", f"{item} exists, but was deleted or never written"
        elif item not in found:
            yield "wrongly_named", f"{item} is named as lost, but does not exist"
        elif found[item] is None:
            if item not in named:
                yield "unnamed_loss", f"{item} cannot be read, and is not named as lost"
        elif found[item] != expected[item]:
            yield "wrong_bytes", f"{item} has other bytes than were written"
        elif item in named:
            yield "wrongly_named", f"{item} is named as lost, but can be read"


def named_items(lost: Iterable[LostFile], model: Model) -> set[Item]:
    """A run of offsets may span the gap that a restore leaves, so it stands for its records."""
    named: set[Item] = set()
    for entry in lost:
        if not entry.topic:
            named.add((entry.volume, entry.path))
            continue
        log, run = f"{entry.topic}/{entry.partition}", range(entry.first_offset, entry.end_offset)
        records = {
            (name, offset) for name, offset in model.records if name == log and offset in run
        }
        named |= records or {(log, entry.first_offset)}
    return named


def reused(
    before: Set[Identifier], restored: Set[Identifier], after: Set[Identifier]
) -> Iterator[Finding]:
    """Takes the identifiers in use before a restore, right after it, and after further changes."""
    for kind, scope, value in sorted((after - restored) & before, key=str):
        yield "reused_identifier", f"the {kind} {value} of {scope} was issued again"
