"""One client's connection to the namespace: batched file operations and calls on volumes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from math import ceil
from threading import BoundedSemaphore
from time import monotonic
from typing import ClassVar

from google.protobuf.message import Message

from holdfast._kv.space import Space
from holdfast._meta import metadata_methods as methods
from holdfast._meta.audit.origin import CLIENT_ADDRESS, CLIENT_HOPS
from holdfast._session import Session
from holdfast._volumes.batcher import Operation, Outcome, checked, outcome_of, route_of
from holdfast._volumes.sites.local import LocalSite
from holdfast._volumes.sites.router import VOLUME_CALLS, Router
from holdfast._volumes.slice_leases import SliceLease, SliceLeases
from holdfast._volumes.spares import Spares
from holdfast._volumes.values import POLL_S
from holdfast.errors import HoldfastError
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.metadata.calls import Method, Reply
from holdfast_kvstore.objects.slices import classes_with_fitted
from holdfast_kvstore.runtime.waiting import Slots, interruptible, sleep
from holdfast_kvstore.security.audit import AUDIT_LEVELS, check_choice
from holdfast_proto import meta_pb2 as pb
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.streams_pb2 import TopicRecord

_WAIT_S_MAX = 20.0
"""The longest single long poll. Longer waits poll repeatedly, so that a hung node is noticed."""
_WAITING_READS_MAX = 256
"""The most concurrent long polls, each with its own connection. Further readers poll in batches."""
OWN_SUBTREE_LEASE: ContextVar[int] = ContextVar("own_lease", default=0)
"""The id of the caller's subtree lease. Operations that carry it do not recall that lease."""
IS_IMPORT: ContextVar[bool] = ContextVar("is_import", default=False)
"""Whether the caller is an import. Nobody else may read a volume whose import is unfinished."""


class Namespace(LocalSite):
    """The connection that all volumes of one `Cluster` share. Thread-safe."""

    hops: ClassVar[int] = 0
    """The hop count attached to this process's changes. Only a function's process sets it."""

    def __init__(self, session: Session) -> None:
        super().__init__(session)
        self._spaces: dict[int, Space] = {}
        self._fitted_numbers: dict[tuple[int, int], int] = {}
        """The numbers of the spaces for the non-standard size classes, by (number of the space of
        size class 0, size class)."""
        self.spares = Spares()
        self.router = Router(self)
        self._waiting_reads = BoundedSemaphore(_WAITING_READS_MAX)
        self.running_calls = Slots(1024)
        """Limits the asyncio calls running on one loop. The limit is enough for full batches."""
        self.large_transfers = Slots(64)
        """Limits the asyncio calls that move much data, to stay within the default `Limits`."""
        self._opening = Slots(4)

    # ------------------------------------------------------------------------ files

    def write_all(self, operations: Sequence[ns.WriteOperation]) -> list[Outcome]:
        """Applies changes in order, and returns the result or error of each."""
        self.session.check_usable()
        if hops := self.hops or CLIENT_HOPS.get():
            for operation in operations:
                operation.hops = hops
        return self.router.write_all(_with_caller(operations))

    def read_all(self, operations: Sequence[ns.ReadOperation]) -> list[Outcome]:
        self.session.check_usable()
        if IS_IMPORT.get():
            for operation in operations:
                operation.of_import = True
        return self.router.read_all(_with_caller(operations))

    def allocate(self, lease: SliceLease, operations: Sequence[ns.WriteOperation]) -> list[Outcome]:
        """As `write_all`, for the allocation of slices that `lease` will hold."""
        self.session.check_usable()
        for operation in operations:
            operation.takes_spaces = True
        outcomes = self.router.allocate(lease, _with_caller(operations))
        for outcome in outcomes:
            if not isinstance(outcome, HoldfastError):
                lease.place(outcome.slices, outcome.spaces)
        return outcomes

    def slice_leases_of(self, volume: int) -> SliceLeases:
        """Returns the slice leases of the site that serves a volume or snapshot."""
        home = self.router.home_of(volume)
        return self.slice_leases if home is None else home.slice_leases

    def write(self, operation: ns.WriteOperation) -> ns.OperationResult:
        return checked(self.write_all([operation])[0])

    def read(self, operation: ns.ReadOperation) -> ns.OperationResult:
        return checked(self.read_all([operation])[0])

    def pages(self, query: ns.ReadOperation) -> Iterator[ns.OperationResult]:
        """Yields the results of a read that continues at a cursor."""
        while True:
            yield (result := self.read(query))
            if not result.HasField("cursor"):
                return
            query.cursor = result.cursor

    def read_changes(self, query: ns.ReadOperation, wait_s: float) -> ns.OperationResult:
        """Reads a change log, and waits for up to `wait_s` while it has nothing to return."""
        end_s = monotonic() + wait_s
        while True:
            began_s = monotonic()
            result = self.read_waiting(query, min(end_s - began_s, _WAIT_S_MAX))
            if result.changes or result.more or monotonic() >= end_s:
                return result
            query.position = result.position
            # Pause only if the metadata node responded in less than `POLL_S`.
            with interruptible():
                sleep(min(began_s + POLL_S, end_s) - monotonic())

    def read_waiting(self, query: ns.ReadOperation, wait_s: float) -> ns.OperationResult:
        """Long-polls for up to `wait_s` if possible, and otherwise reads without waiting."""
        home = self.router.home_of(query.volume)
        may_wait = wait_s > 0 and self._can_wait and (home is None or home.location.is_local)
        if not may_wait or not self._waiting_reads.acquire(blocking=False):
            return self.read(query)
        batch = ns.ReadBatch(operations=_with_caller([query]), wait_ms=ceil(1000 * wait_s))
        try:
            with interruptible():
                outcome = outcome_of(self.read_here(batch).results[0])
        finally:
            self._waiting_reads.release()
        return self.read(query) if route_of(outcome) else checked(outcome)

    def space(self, number: int) -> Space:
        """Returns one of the hidden spaces that hold the chunks of files."""
        if number not in self._spaces:
            with self._opening.taken():
                if number not in self._spaces:
                    binding = self.session.open_space(pb.OpenSpaceRequest(number=number))
                    self._spaces[number] = Space(self.session, binding)
        return self._spaces[number]

    def chunk_space(self, spaces: Sequence[int], size_class: int) -> Space:
        """Returns the space of a size class, which is looked up if `spaces` does not list it."""
        if size_class < len(spaces):
            return self.space(spaces[size_class])
        if (key := (spaces[0], size_class)) not in self._fitted_numbers:
            with self._opening.taken():
                if key not in self._fitted_numbers:
                    request = pb.OpenSpaceRequest(number=spaces[0], size_class=size_class)
                    space = Space(self.session, binding := self.session.open_space(request))
                    self._spaces.setdefault(binding.number, space)
                    self._fitted_numbers[key] = binding.number
        return self._spaces[self._fitted_numbers[key]]

    def classes_to_write(self, owner: ns.VolumeRecord | TopicRecord) -> int:
        """Returns how many size classes new slices of a volume or topic may choose from.

        A shared volume uses only the standard classes, for which its other sites have caches.
        """
        is_shared = isinstance(owner, ns.VolumeRecord) and owner.home
        if is_shared:
            return len(owner.spaces)
        return classes_with_fitted(len(owner.spaces))

    # ------------------------------------------------------------------------ calls

    def call(self, method: Method[Reply], request: Message) -> Reply:
        """Makes one call to the metadata cluster, or to the home site of a shared volume."""
        if method.path in VOLUME_CALLS:
            return self.router.call_on_volume(method, request)
        return self.call_here(method, request)

    def volume_records(
        self, snapshots_of: str = "", *, needs_only_ids: bool = False
    ) -> Iterator[ns.VolumeRecord]:
        """Yields the tenant's volumes, or the snapshots of one volume, by name."""
        query = ns.VolumeQuery(name=snapshots_of, needs_only_ids=needs_only_ids)
        while True:
            page = self.call(methods.LIST_VOLUMES, query)
            yield from page.volumes
            if not page.next:
                return
            query.start_after = page.next


def _with_caller(operations: Sequence[Operation]) -> Sequence[Operation]:
    """Adds the caller's client address and subtree lease to operations, before they are batched."""
    if address := CLIENT_ADDRESS.get():
        for operation in operations:
            operation.client_address = address
    if lease := OWN_SUBTREE_LEASE.get():
        for operation in operations:
            operation.lease = lease
    return operations


def set_audit_level(request: ns.VolumeRequest, level: str | None) -> None:
    """Adds the audit level to a request, unless it is None. Raises InvalidArgument."""
    if level is not None:
        check_choice("audit", level, AUDIT_LEVELS)
        request.audit = level


def volume_request(name: str, target: str = "", **settings: int | None) -> ns.VolumeRequest:
    """Returns a request with those of the numeric settings that are not None."""
    request = ns.VolumeRequest(name=name, target=target)
    for setting, value in settings.items():
        if value is not None:
            check_integer(setting, value, 0, 2**63 - 1)
            setattr(request, setting, value)
    return request
