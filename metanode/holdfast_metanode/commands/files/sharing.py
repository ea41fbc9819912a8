"""Blocks the operations of a batch that a volume shared between sites cannot accept now."""

from __future__ import annotations

from holdfast_kvstore.cluster.sites import not_now
from holdfast_kvstore.errors import Expired, HoldfastError, PermissionDenied, Unsupported
from holdfast_kvstore.namespace import operations as ops
from holdfast_kvstore.reasons import ROUTES, Reason
from holdfast_metanode.commands.files.context import Batch
from holdfast_metanode.commands.files.leases import ALLOCATED_MAX, check_shapes, lease_slices
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.sites import records
from holdfast_metanode.state.sites.gate import before_change, check_served
from holdfast_proto import namespace_pb2 as ns

_INVISIBLE = (
    *(ops.Lock, ops.OpenSession, ops.RenewSession),
    *(ops.AcquireLease, ops.ExtendLease, ops.ResumeLease, ops.ReleaseLease),
)
"""Operations that change nothing that another site caches."""


class SharingGate:
    """Enforces the rules of shared volumes for one batch, in a cluster that is a site."""

    def __init__(self, batch: Batch) -> None:
        self._batch = batch
        self._passed: set[tuple[int, bool]] = set()
        self.held_back: dict[int, HoldfastError] = {}
        """For each volume, the error that blocked an operation. The batch's later operations on
        that volume fail with the same error, so that they cannot overtake the blocked one."""

    def check(self, operation: ops.Operation) -> None:
        """Raises unless the operation may be applied now. It recalls conflicting read leases."""
        number = operation.target.volume
        if number in self.held_back:
            raise self.held_back[number]
        batch, kind = self._batch, type(operation)
        if not number:  # The operation renews slices, or is for a topic.
            if batch.caller.site and kind is not ops.Renew:
                raise PermissionDenied("only volumes are shared with other sites")
            return
        try:
            if kind is ops.Allocate:  # An allocation only checks a put's conditions.
                check_served(batch.writer, batch.editor(number).volume, batch.now_ms)
            elif (passed := (number, kind not in _INVISIBLE)) not in self._passed:
                volume = batch.caller.open_volume(batch.writer, number)
                self._check_site(volume)
                before_change(batch.writer, volume, batch.now_ms, is_visible=passed[1])
                self._passed.add(passed)
            if operation.context.other_volume:
                self._check_source(operation.context.other_volume)
        except HoldfastError as error:
            if error.reason in ROUTES:
                self.held_back[number] = error
            raise

    def note_failure(self, volume_id: int, error: HoldfastError) -> None:
        """Sets `Reason.ADOPT` on the error of a write whose slices are unknown here, if the
        volume's home has moved. The slices may be at the previous home."""
        if isinstance(error, Expired) and not error.details:
            shared = records.find_shared(self._batch.writer, volume_id)
            if shared is not None and shared.sharing.previous_home:
                error.reason = Reason.ADOPT
                self.held_back[volume_id] = not_now("an earlier write must be sent again")

    def allocate_at_former_home(self, operation: ops.Operation, result: ns.OperationResult) -> bool:
        """Serves an allocation for a volume whose home has moved away, and returns True if so.

        This lets a write that began before the move finish its upload.
        """
        batch = self._batch
        if not isinstance(operation, ops.Allocate):
            return False
        volume = catalog.volume_of_id(batch.writer, operation.target.volume)
        if not (volume and volume.is_away and volume.tenant_number == batch.caller.tenant_number):
            return False
        sharing = records.get_shared(batch.writer, volume.id)[1].sharing
        if sharing.previous_home != records.local_site(batch.writer).info.name:
            return False
        batch.caller.require_volume(volume.name)
        check_shapes(batch, volume, operation.shapes, ALLOCATED_MAX)
        lease_slices(batch, volume, operation, result)
        return True

    def _check_site(self, volume: ns.VolumeRecord) -> None:
        """Raises if the volume was unshared from the calling site after the call was accepted."""
        if (site := self._batch.caller.site) and not volume.snapshot:
            shared = records.find_shared(self._batch.writer, volume.id)
            if shared is None or site not in shared.sharing.sites:
                raise PermissionDenied(f"the volume is not shared with site {site!r}")

    def _check_source(self, number: int) -> None:
        batch = self._batch
        try:
            source = batch.caller.open_volume(batch.writer, number)
        except HoldfastError as error:
            if error.reason is not Reason.MOVED:
                raise
            raise Unsupported(
                "the source's home is elsewhere: read it, and write it again"
            ) from None
        check_served(batch.writer, source, batch.now_ms)
