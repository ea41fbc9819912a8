"""The namespaces of a warehouse: directories with a marker file."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NoReturn

from pyiceberg.catalog import PropertiesUpdateSummary
from pyiceberg.exceptions import (
    NamespaceAlreadyExistsError,
    NamespaceNotEmptyError,
    NoSuchNamespaceError,
)
from pyiceberg.typedef import EMPTY_DICT, Identifier, Properties

from holdfast import Volume
from holdfast.errors import (
    AlreadyExists,
    Busy,
    ConditionFailed,
    HoldfastError,
    NotFound,
    PermissionDenied,
    Unsupported,
)
from holdfast_gateways.tables import entries
from holdfast_gateways.tables.corrections import BaseCatalog
from holdfast_gateways.tables.entries import Marker, directory_of, marker_of, read_entry

ATTEMPTS_MAX = 20
"""The most attempts at a compare-and-swap. Each failure means that another writer has succeeded."""


class Namespaces(BaseCatalog):
    """The base of `Warehouse`. Its public methods are those of pyiceberg's `Catalog`."""

    def __init__(self, volume: Volume) -> None:
        super().__init__(volume.name)
        self.volume = volume

    def create_namespace(
        self, namespace: str | Identifier, properties: Properties = EMPTY_DICT
    ) -> None:
        levels = self.identifier_to_tuple(namespace)
        marker = Marker(properties=properties).encode()
        try:
            with self._inside(levels[:-1], may_be_root=True):
                self.volume.put(marker_of(levels), marker, if_absent=True)
        except AlreadyExists:
            name = ".".join(levels)
            raise NamespaceAlreadyExistsError(f"Namespace already exists: {name}") from None

    def load_namespace_properties(self, namespace: str | Identifier) -> Properties:
        return self._marker(self.identifier_to_tuple(namespace))[0].properties

    def update_namespace_properties(
        self,
        namespace: str | Identifier,
        removals: set[str] | None = None,
        updates: Properties = EMPTY_DICT,
    ) -> PropertiesUpdateSummary:
        levels = self.identifier_to_tuple(namespace)
        for _ in range(ATTEMPTS_MAX):
            marker, etag = self._marker(levels)
            summary, new = self.changed_properties(marker.properties, removals, updates)
            with suppress(ConditionFailed, NotFound):
                self.volume.put(marker_of(levels), Marker(properties=new).encode(), if_match=etag)
                return summary
        raise Busy("too many writers are changing the namespace's properties: try again")

    def drop_namespace(self, namespace: str | Identifier) -> None:
        levels = self.identifier_to_tuple(namespace)
        marker, _ = self._marker(levels)
        if self._is_empty(levels):
            self.volume.delete(marker_of(levels), missing_ok=True)
            if self._is_empty(levels):
                return
            # Restore the marker, because a table or namespace was created meanwhile.
            self.volume.put(marker_of(levels), marker.encode())
        raise NamespaceNotEmptyError(f"Namespace {'.'.join(levels)} is not empty")

    def list_namespaces(self, namespace: str | Identifier = ()) -> list[Identifier]:
        if levels := self.identifier_to_tuple(namespace):
            self._marker(levels)
        return self._namespaces_in(levels)

    def list_tables(self, namespace: str | Identifier) -> list[Identifier]:
        levels = self.identifier_to_tuple(namespace)
        self._marker(levels)
        return self._children(levels, entries.POINTER_SUFFIX)

    def visible_tables(self, name: Identifier) -> Iterator[Identifier]:
        """Finds the outermost namespace above `name` that the key may list, and yields all the
        tables below it."""
        for depth in range(len(name)):
            with suppress(PermissionDenied):
                pending = self.list_namespaces(name[:depth])
                break
        else:
            return
        yield from self.list_tables(name[:depth]) if depth else ()
        while pending:
            with suppress(NoSuchNamespaceError):
                yield from self.list_tables(namespace := pending.pop())
                pending += self.list_namespaces(namespace)

    def list_views(self, namespace: str | Identifier) -> list[Identifier]:
        return []

    def view_exists(self, identifier: str | Identifier) -> bool:
        return False

    def _no_views(self, *arguments: Any, **options: Any) -> NoReturn:
        raise Unsupported("the catalog does not store views")

    load_view = register_view = drop_view = _no_views

    @contextmanager
    def _inside(self, levels: Identifier, may_be_root: bool = False) -> Iterator[None]:
        """Wraps the creation of an entry in a namespace, which may race with the namespace's drop.

        Both operations check again after their write. At least one of them sees the other's write
        and restores the namespace's marker, so no table is left in a namespace that does not exist.
        """
        if may_be_root and not levels:
            yield
            return
        marker, _ = self._marker(levels)
        yield
        with suppress(HoldfastError):  # The entry exists now, so the call must not fail.
            if not self.volume.exists(marker_of(levels)):
                self.volume.put(marker_of(levels), marker.encode())

    def _marker(self, levels: Identifier) -> tuple[Marker, str]:
        found = read_entry(self.volume, marker_of(levels), Marker) if levels else None
        if found is None:
            raise NoSuchNamespaceError(f"Namespace does not exist: {'.'.join(levels)}")
        return found

    def _is_empty(self, levels: Identifier) -> bool:
        return not (self._children(levels, entries.POINTER_SUFFIX) or self._namespaces_in(levels))

    def _namespaces_in(self, levels: Identifier) -> list[Identifier]:
        directories = self._children(levels, "/")
        markers = self.volume.batch.stat(map(marker_of, directories), return_exceptions=True)
        pairs = zip(directories, markers, strict=True)
        return [levels for levels, marker in pairs if entries.was_found(marker)]

    def _children(self, levels: Identifier, suffix: str) -> list[Identifier]:
        directory = directory_of(levels)
        paths = (entry.path for entry in self.volume.list(directory))
        names = (path[len(directory) : -len(suffix)] for path in paths if path.endswith(suffix))
        return [(*levels, name) for name in names if entries.is_name(name)]
