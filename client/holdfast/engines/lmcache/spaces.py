"""The spaces of one server: one for each model and size of its objects."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from threading import Lock, Thread

from holdfast.engines._core.connection import Connection
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines._identity.fingerprint import FieldValue, Fingerprint
from holdfast.engines.lmcache.object_name import ObjectName
from holdfast.engines.lmcache.span import ObjectSize
from holdfast.errors import HoldfastError
from holdfast_kvstore.runtime.lru import LruCache

LISTING_AGE_S_MAX = 5.0
"""How long the list of spaces is cached. Lookups find unknown object sizes in its names."""
SPACES_MAX = 256
FAMILIES_MAX = 16_384
_SIZES_OF_A_FAMILY_MAX = 4
_MODELS_KEPT = 1_024


@dataclass(frozen=True, slots=True)
class Shelf:
    """The space that stores the objects of one model and size."""

    handle: SpaceHandle
    size: ObjectSize


class Spaces:
    """Tracks which spaces may hold an object.

    LMCache's lookups carry no sizes. All objects of a family (model, rank, group) have one size,
    which this process learns by storing or loading one. Until then, it asks every space of the
    model. To find the spaces that other servers have created, it takes each size in the tenant's
    space names, computes the name that this model's space would have, and checks whether that space
    exists.
    """

    def __init__(
        self,
        connection: Connection,
        fields: Mapping[str, FieldValue],
        changed: Callable[[], object],
    ) -> None:
        """`fields` are the fingerprint's fields other than the model and the size. `changed` is
        called, on any thread, when a space was opened or refused, or a listing has ended."""
        self._connection = connection
        self._fields = fields
        self._changed = changed
        self._lock = Lock()
        self._shelves: dict[tuple[str, int], Shelf] = {}
        self._families: LruCache[str, tuple[int, ...]] = LruCache(FAMILIES_MAX)
        self._listed: frozenset[str] = frozenset()
        self._listed_sizes: dict[str, frozenset[int]] = {}
        """The object sizes in the current list of spaces, cached by model."""
        self._listed_at = float("-inf")
        self._listing = False

    def shelf(self, model: str, object_bytes: int) -> Shelf | None:
        """Returns the space for objects of this size, and opens a new one in the background.
        Returns None if the size cannot be stored, or if there are too many spaces."""
        with self._lock:
            return self._shelf(model, object_bytes)

    def learn(self, name: ObjectName, object_bytes: int) -> None:
        with self._lock:
            known = self._families.peek(name.family) or ()
            if not known or known[0] != object_bytes:
                others = tuple(size for size in known if size != object_bytes)
                known = (object_bytes, *others)[:_SIZES_OF_A_FAMILY_MAX]
            self._families.put(name.family, known)

    def may_hold(self, name: ObjectName) -> list[Shelf] | None:
        """Returns the spaces that may hold the object. While the tenant's spaces are being listed,
        it returns None, and the caller asks again after `changed` is called."""
        with self._lock:
            sizes = self._families.peek(name.family)
            if sizes is None:
                if self._must_list():
                    return None
                sizes = tuple(self._sizes_of(name.model))
            found = [self._shelf(name.model, size) for size in sizes]
            return [shelf for shelf in found if shelf is not None]

    def _sizes_of(self, model: str) -> frozenset[int]:
        found = self._listed_sizes.get(model)
        if found is None:
            if len(self._listed_sizes) >= _MODELS_KEPT:
                self._listed_sizes.clear()
            named = sizes_in(self._listed, self._connection.settings.space)
            found = frozenset(size for size in named if self._name(model, size) in self._listed)
            self._listed_sizes[model] = found
        return found | {size for held, size in self._shelves if held == model}

    def _name(self, model: str, object_bytes: int) -> str | None:
        try:
            _, label, fingerprint = self._identity(model, object_bytes)
        except ValueError:
            return None
        return fingerprint.space_name(self._connection.settings.space, label)

    def _identity(self, model: str, object_bytes: int) -> tuple[ObjectSize, str, Fingerprint]:
        """Returns an object's split into blocks, and its space's label and fingerprint. Raises
        ValueError for a size that cannot be split."""
        size = ObjectSize.of(object_bytes)
        fields = {**self._fields, "model": model, "object_bytes": object_bytes, "parts": size.parts}
        return size, f"{object_bytes}.{model}", Fingerprint(fields)

    def _shelf(self, model: str, object_bytes: int) -> Shelf | None:
        shelf = self._shelves.get((model, object_bytes))
        if shelf is not None:
            return shelf
        if len(self._shelves) >= SPACES_MAX:
            return None
        try:
            size, label, fingerprint = self._identity(model, object_bytes)
        except ValueError:
            return None
        handle = self._connection.open(label, fingerprint, size.part_bytes)
        handle.whenever_settled(self._changed)
        shelf = self._shelves[model, object_bytes] = Shelf(handle, size)
        return shelf

    def _must_list(self) -> bool:
        """Starts refreshing the list of spaces if it is too old, and returns whether to wait for
        the refresh. Lookups do not wait while the cluster is not responding."""
        if not self._listing and time.monotonic() - self._listed_at >= LISTING_AGE_S_MAX:
            self._listing = True
            Thread(target=self._list, name="holdfast-lmcache-list", daemon=True).start()
        return self._listing and not self._connection.breaker.failing

    def _list(self) -> None:
        found: frozenset[str] | None = None
        try:
            found = frozenset(self._connection.space_names())
        except HoldfastError as error:
            self._connection.log.debug("failed to list the spaces: %s", error)
        finally:
            with self._lock:
                self._listing = False
                self._listed_at = time.monotonic()
                if found is not None and found != self._listed:
                    self._listed = found
                    self._listed_sizes = {}
            self._changed()


def sizes_in(names: Iterable[str], first: str) -> set[int]:
    """Returns the object sizes in space names of the form `first-BYTES.MODEL-DIGEST`."""
    sizes = set()
    for name in names:
        digits, dot, _ = name.removeprefix(f"{first}-").partition(".")
        if name.startswith(f"{first}-") and dot and digits.isdecimal() and len(digits) < 16:
            sizes.add(int(digits))
    return sizes
