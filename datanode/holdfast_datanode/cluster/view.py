"""Applies updates from the metadata cluster to the native node and notifies the workers."""

from __future__ import annotations

import copy
import threading
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import lru_cache

import numpy as np
import numpy.typing as npt
import structlog

from holdfast_datanode.cluster.assignment import Assignment, assignment_of, bitmap
from holdfast_datanode.cluster.refused import Refused
from holdfast_datanode.cluster.tenant_shares import TenantShares
from holdfast_datanode.native.interface import Serving, SpaceTerms
from holdfast_kvstore.cluster.cluster_map import ClusterMap
from holdfast_kvstore.cluster.map_codec import decode_map, patch_map
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.cluster.spaces import DURABLE
from holdfast_kvstore.errors import Corrupt, InvalidArgument
from holdfast_kvstore.objects.slices import CHUNK_BYTES, STANDARD_CLASSES
from holdfast_kvstore.policies import LIMITS
from holdfast_proto import meta_pb2
from holdfast_proto.recovery_pb2 import NodeKnowledge, ReportedPool

_parse = lru_cache(maxsize=512)(Redundancy.parse)
_WRAPS = 2
"""The number of passes over the index to drop a group's blocks. The release worker shares the
cursor, so the first pass can start in the middle. Only the second is sure to be complete."""
_log = structlog.get_logger(__name__)
_SINGLE_HOLDERS = 2
"""A cache block without redundancy is on its owner, or on the next one, which stands in for it."""
_DROPPED_POOLS_MAX = 4096
_NUMBERS_SKIPPED_MAX = 4_096
_NO_TENANT = meta_pb2.TenantInfo()


class Spaces:
    """The cluster's spaces as a data node needs them. A change costs the same however many exist.

    Every mapping is by space number, and is changed in place. Other threads may only copy one,
    which is atomic. A space is in `terms` only while it is in the other mappings.
    """

    def __init__(self) -> None:
        self.redundancies: dict[int, str] = {}
        """Every space's redundancy. The other mappings omit schemes that cannot be parsed."""
        self.terms: dict[int, SpaceTerms] = {}
        self.cut: dict[int, int] = {}
        """The number of data shards of each erasure-coded space."""
        self.durable: dict[int, int] = {}
        """The write quorum of each durable space."""
        self.pooled: dict[int, int] = {}
        """The block size of each space that holds the chunks of files and topics."""
        self.pools: dict[int, ReportedPool] = {}
        """The pools, by the number of their first space."""
        self.number_max = 0
        self._schemes: Counter[str] = Counter()

    def update(self, written: Sequence[meta_pb2.SpaceInfo], deleted: Sequence[int]) -> None:
        changed = {*deleted, *(info.number for info in written)}
        for number in deleted:
            if self.terms.pop(number, None):
                self._schemes[self.redundancies[number]] -= 1
            for mapping in (self.redundancies, self.cut, self.durable, self.pooled, self.pools):
                mapping.pop(number, None)
        for info in written:
            self._add(info)
        for first in sorted({it - back for it in changed for back in range(len(CHUNK_BYTES))}):
            if self.pooled.get(first) == CHUNK_BYTES[0]:
                self._find_pool(first)

    def places(self) -> tuple[int, int, frozenset[int]]:
        """Returns the largest owner count of any space, the same with stand-ins, and the stripe
        widths of erasure-coded spaces."""
        known = [_parse(text) for text in +self._schemes]
        has_unknown = len(self.terms) < len(self.redundancies)
        most = LIMITS.owners_max if has_unknown else max((it.owners for it in known), default=1)
        holders = max(most, _SINGLE_HOLDERS) if len(self.durable) < len(self.terms) else most
        return most, holders, frozenset(each.owners for each in known if each.is_erasure_coded)

    def _find_pool(self, first: int) -> None:
        """A pool is recognized as consecutively numbered spaces, one per chunk size."""
        classes = 1
        while (
            classes < len(CHUNK_BYTES) and self.pooled.get(first + classes) == CHUNK_BYTES[classes]
        ):
            classes += 1
        self.pools.pop(first, None)
        if classes >= STANDARD_CLASSES - 1:
            last = first + classes - 1
            pool = self.pools[first] = ReportedPool(
                tenant_number=self.terms[first][0], first_space=first, size_classes=classes
            )
            pool.redundancy, pool.write_quorum = self.redundancies[last], self.durable[last]

    def _add(self, info: meta_pb2.SpaceInfo) -> None:
        number = info.number
        self.redundancies[number], self.number_max = info.redundancy, max(self.number_max, number)
        try:
            redundancy = _parse(info.redundancy)
        except InvalidArgument as error:
            # A newer release's scheme. Clients can use the space, but it is not backfilled here.
            _log.warning(
                "a space uses a redundancy that this version does not support",
                space=number,
                error=error.message,
            )
            return
        stored_bytes = redundancy.chunk_bytes(info.block_bytes)
        durable = info.storage_class == DURABLE
        if redundancy.is_erasure_coded:
            self.cut[number] = redundancy.data
        if durable:
            self.durable[number] = info.write_quorum or redundancy.owners
        if info.holds_slices:
            self.pooled[number] = info.block_bytes
        self._schemes[info.redundancy] += number not in self.terms
        self.terms[number] = (
            info.tenant_number, stored_bytes, info.ttl_s, info.priority, redundancy.owners, durable,
        )  # fmt: skip


class LeftBehind:
    """Drops the stale blocks of a group before this node becomes responsible for it again.

    After a group has moved away, the node keeps its blocks for a while for clients with older maps,
    but gets no more deletes for it. If the group moved back, those stale blocks would undo deletes,
    or replace newer writes.
    """

    def __init__(self, serving: Serving, *, restored: bool) -> None:
        """`restored` means that the node may have started with old blocks on flash."""
        self._serving = serving
        self._restored = restored
        self._kept: npt.NDArray[np.bool_] | None = None
        self._left: npt.NDArray[np.bool_] = np.zeros(0, dtype=np.bool_)

    def drop_returning(
        self, assignment: Assignment, space_known: int, *, is_recovering: bool = False
    ) -> None:
        """Drops the stale blocks of groups that move back to this node. Call it before `set_route`.

        `space_known` is the highest space number known so far: blocks of newer spaces are never
        stale. With `is_recovering`, nothing is dropped.
        """
        if assignment.kept is None:
            return
        kept = _groups(assignment.kept, assignment.group_count)
        if self._kept is None:
            self._kept = kept
            self._left = ~kept if self._restored else np.zeros_like(kept)
            entered = _groups(assignment.entered, assignment.group_count)
            if self._restored and entered.any() and not is_recovering:
                # This node missed deletes while another node owned these groups.
                self._drop(entered, assignment.space_last)
            return
        if len(self._kept) != len(kept):
            # Each group was split into `parts` groups with consecutive numbers.
            parts = len(kept) // len(self._kept)
            self._kept, self._left = (np.repeat(each, parts) for each in (self._kept, self._left))
        self._left |= self._kept & ~kept
        returning = self._left & kept
        if returning.any() and not is_recovering:
            self._drop(returning, space_known)
        self._left &= ~returning
        self._kept = kept

    def _drop(self, groups: npt.NDArray[np.bool_], space_last: int) -> None:
        others = bitmap(~groups)
        for _ in range(_WRAPS):
            while not self._serving.retain_groups(len(groups), others, space_last):
                pass


def _groups(packed: bytes, group_count: int) -> npt.NDArray[np.bool_]:
    bits = np.frombuffer(packed, dtype=np.uint8)
    return np.unpackbits(bits, count=group_count, bitorder="little").astype(np.bool_)


class View:
    """This node's copy of the cluster's state. One thread updates it, and any may read it."""

    def __init__(
        self,
        node: int,
        serving: Serving,
        *,
        restored: bool = False,
        held_spaces: Callable[[], Iterable[int]] = tuple,
    ) -> None:
        """`restored` means that the node may have started with old blocks on flash. `held_spaces`
        returns the numbers of the spaces that have blocks here."""
        self._held_spaces = held_spaces
        self.is_recovering = False
        """Whether the cluster is in recovery mode, in which nothing is dropped."""
        self._generation = self._tenant_last = self._space_last = 0
        self.node = node
        self._serving = serving
        self._left_behind = LeftBehind(serving, restored=restored)
        self._lock = threading.RLock()
        self._applied = threading.Event()
        self.version = 0
        """The version of the newest applied view, or 0 before the first."""
        self.map: ClusterMap | None = None
        self._map_bytes = b""
        self._owners_max = 0
        self._places: tuple[int, int, frozenset[int]] | None = None
        self.assignment: Assignment | None = None
        self._spaces = Spaces()
        self._space_number_max = 0
        self._dropped_pools: deque[int] = deque(maxlen=_DROPPED_POOLS_MAX)
        self._tenants: dict[int, meta_pb2.TenantInfo] = {}
        self.shares = TenantShares(serving)
        self._listeners: list[Callable[[], None]] = []
        self._ticket_keys: list[tuple[int, bytes]] = []
        self._accepts_tickets = True
        self._refused = Refused()
        self._revocations: tuple[list[int], list[int]] = ([], [])

    def withhold_ticket_keys(self) -> None:
        """Makes the node refuse all tickets until `accept_tickets`. Call it before any view."""
        self._accepts_tickets = False

    def accept_tickets(self) -> None:
        with self._lock:
            self._accepts_tickets = True
            self._serving.set_ticket_keys(self._ticket_keys)

    def on_change(self, listener: Callable[[], None]) -> None:
        """Registers a listener, which the applying thread calls after each view."""
        self._listeners.append(listener)

    @property
    def epoch(self) -> int:
        """The epoch of the map that this node serves with, or 0 before the first."""
        assignment = self.assignment
        return assignment.epoch if assignment is not None else 0

    @property
    def spaces(self) -> Mapping[int, SpaceTerms]:
        """A copy of every space that exists, by number."""
        return self._spaces.terms.copy()

    @property
    def cut(self) -> Mapping[int, int]:
        return self._spaces.cut.copy()

    @property
    def durable(self) -> Mapping[int, int]:
        return self._spaces.durable.copy()

    @property
    def durable_kv_spaces(self) -> Mapping[int, SpaceTerms]:
        """The durable spaces that hold users' blocks, as opposed to chunks of files and topics."""
        with self._lock:
            spaces = self._spaces
            return {it: spaces.terms[it] for it in spaces.durable.keys() - spaces.pooled}

    @property
    def tenant_names(self) -> Mapping[int, str]:
        return {number: it.name for number, it in self._tenants.copy().items() if it.name}

    @property
    def knowledge(self) -> NodeKnowledge | None:
        """The state to report to a restored cluster. Its size grows with the number of spaces."""
        with self._lock:
            if not self.version:
                return None
            existing = [*sorted(self._spaces.redundancies), self._space_last + 1]
            return NodeKnowledge(
                map=self._map_bytes,
                view_version=self.version,
                generation=self._generation,
                space_last=self._space_number_max,
                tenant_last=self._tenant_last,
                pools=self._spaces.pools.values(),
                dropped_pools=self._dropped_pools,
                spaces=() if self.is_recovering else existing,
            )

    @contextmanager
    def held(self) -> Iterator[Assignment | None]:
        """Yields the current assignment, and blocks new views until the context ends."""
        with self._lock:
            yield self.assignment

    def wait_applied(self, timeout_s: float) -> bool:
        """Waits for the first view. Returns False on a timeout."""
        return self._applied.wait(timeout_s)

    def apply(self, view: meta_pb2.NodeView) -> None:
        """Applies a view unless a newer one was applied. Raises HoldfastError for a bad map."""
        with self._lock:
            if self.version and view.version <= self.version:
                return
            if view.base_version not in (0, self.version):
                raise Corrupt(
                    f"cannot apply the changes since view {view.base_version}: this node has "
                    f"view {self.version}"
                )
            has_new_map = self._take_map(view)  # First, so that a bad map changes nothing.
            vanished = self._take_spaces(view)
            assignment = self._next_assignment(has_new_map)
            if not self.version:
                spared = self._held_spaces() if view.is_recovering else ()
                self._serving.set_spaces_alive(sorted({*self._spaces.redundancies, *spared}))
            self._apply_revocations(view)  # First, so that a starting node never serves them.
            self._ticket_keys = [(key.key_id, key.public_key) for key in view.ticket_keys]
            if self._accepts_tickets:
                self._serving.set_ticket_keys(self._ticket_keys)
            if assignment is not None and assignment is not self.assignment:
                self._left_behind.drop_returning(
                    assignment, self._space_number_max, is_recovering=view.is_recovering
                )
            if assignment is not None and assignment.epoch != self.epoch:
                self._serving.set_route(assignment.epoch, assignment.group_count, assignment.owned)
            self._drop_spaces(vanished, view)
            self._apply_tenants(view)
            self.is_recovering, self._generation = view.is_recovering, view.generation
            self.assignment = assignment
            self.version = view.version
        self._applied.set()
        for listener in self._listeners:
            listener()

    def _take_map(self, view: meta_pb2.NodeView) -> bool:
        if is_new := bool(view.map or view.map_delta) and view.epoch > self.epoch:
            data = view.map or patch_map(self._map_bytes, view.map_delta)
            self.map, self._map_bytes = decode_map(data), data
        return is_new

    def _take_spaces(self, view: meta_pb2.NodeView) -> set[int]:
        """Updates the spaces, and returns the numbers of those that are gone."""
        before = self._spaces
        spaces, deleted = before, set(view.spaces_deleted)
        if not view.base_version:
            spaces, deleted = (
                Spaces(),
                before.redundancies.keys() - {it.number for it in view.spaces},
            )
        if not view.is_recovering:
            self._dropped_pools.extend(it for it in sorted(deleted) if it in before.pools)
        spaces.update(view.spaces, view.spaces_deleted)
        self._spaces, self._space_last = spaces, max(view.space_last, spaces.number_max)
        return deleted

    def _next_assignment(self, has_new_map: bool) -> Assignment | None:
        owners, holders, cut_owners = places = self._spaces.places()
        # Never lower this number. After the space with the most owners is deleted, a similar one
        # can be created. Its blocks can arrive before its view, and must not be dropped as stale.
        self._owners_max = max(self._owners_max, holders)
        if self.map is None or (not has_new_map and places == self._places):
            return self.assignment
        self._places = places
        assignment = assignment_of(
            self.node, self.map, self._owners_max, cut_owners, self._space_last, owners
        )
        _log.info(
            "cluster map applied",
            epoch=assignment.epoch,
            groups_in_all=assignment.group_count,
            groups=assignment.groups_first,
            groups_behind=sum(byte.bit_count() for byte in assignment.owned)
            - assignment.groups_first,
            groups_to_take=len(assignment.pending),
        )
        return assignment

    def _drop_spaces(self, vanished: set[int], view: meta_pb2.NodeView) -> None:
        known, last = self._spaces.redundancies, self._space_last
        if self.version and last > self._space_number_max:
            # Also drop spaces that were created and deleted between two views, so no view listed
            # them.
            first = max(self._space_number_max + 1, last - _NUMBERS_SKIPPED_MAX)
            vanished |= {number for number in range(first, last + 1) if number not in known}
        if view.is_recovering:
            vanished = set()
        elif self.is_recovering:
            vanished |= {it for it in self._held_spaces() if it <= last and it not in known}
        for number in sorted(vanished):
            self._serving.drop_space(number)
            _log.info("space dropped", space=number)
        self._space_number_max = max(self._space_number_max, last)

    def _apply_revocations(self, view: meta_pb2.NodeView) -> None:
        if (revocations := self._refused.apply(view)) != self._revocations:
            self._serving.set_revocations(*revocations)
            self._revocations = revocations

    def _apply_tenants(self, view: meta_pb2.NodeView) -> None:
        tenants = self._tenants
        # Copy each tenant, because a submessage would keep the whole view in memory.
        written = {tenant.number: copy.copy(tenant) for tenant in view.tenants}
        deleted = view.tenants_deleted if view.base_version else tenants.keys() - written.keys()
        for number in {*deleted, *written}:
            limit_bytes = written.get(number, _NO_TENANT).limit_bytes
            if limit_bytes != tenants.get(number, _NO_TENANT).limit_bytes:
                self._serving.set_tenant_limit(number, limit_bytes or None)
        for number in deleted:
            tenants.pop(number, None)
        tenants |= written
        self._tenant_last = max([self._tenant_last, *written])
        nodes = () if self.map is None else self.map.nodes
        self.shares.apply_view(written.values(), deleted, sum(node.is_asked for node in nodes))
