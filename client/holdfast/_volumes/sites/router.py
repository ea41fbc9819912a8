"""Routes each call on a volume to its home site, and retries when told to wait or redirected."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from threading import Lock
from time import monotonic
from typing import Any

from google.protobuf.message import Message

from holdfast._meta import metadata_methods as methods
from holdfast._volumes.batcher import Operation, Outcome, route_of
from holdfast._volumes.sites.home import Home, home_of
from holdfast._volumes.sites.local import LocalSite
from holdfast._volumes.slice_leases import SliceLease
from holdfast.errors import Expired, HoldfastError, Unavailable, Unsupported
from holdfast_kvstore.cluster.sites import READ_LEASE_MS
from holdfast_kvstore.metadata.calls import Method, Reply
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_kvstore.runtime.waiting import current_loop, sleep
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

VOLUME_CALLS = {
    methods.CREATE_VOLUME.path: "describe",
    methods.DESCRIBE_VOLUME.path: "describe",
    methods.LIST_VOLUMES.path: "snapshots",
    methods.UPDATE_VOLUME.path: "update",
    methods.SNAPSHOT_VOLUME.path: "snapshot",
    methods.ROLLBACK_VOLUME.path: "rollback",
    methods.DELETE_VOLUME.path: "delete_snapshot",
    methods.CLONE_VOLUME.path: "",
    methods.MERGE_VOLUME.path: "",
}
"""Maps each method to the field of `SiteCall` that forwards it, or to "" if there is none."""
_LOCATION_S = 1.0
"""How often the local site is asked where a volume's home is. Redirects are not enough, because a
home that was lost cannot send one."""
_CHANGE_WAIT_S = 3 * READ_LEASE_MS / 1000
"""How long a change is retried. This outlasts a read lease and the final round of a move."""
_MERGE_WAIT_S = 300.0
"""The extra time for which a change waits for a merge. A stalled merge ends within seconds."""
_BACKOFF = Backoff(0.02, 0.25, growth=1.5)


class _Patience:
    def __init__(self, limit_s: float) -> None:
        self._end_s = monotonic() + limit_s
        self._pauses = _BACKOFF.pauses()

    def pause(self, error: HoldfastError) -> None:
        """Sleeps before a retry, or raises Unavailable if the time is up."""
        is_merge = error.details.get("waits_for") == "merge"
        if monotonic() > self._end_s + is_merge * _MERGE_WAIT_S:
            raise Unavailable(error.message, reason=Reason.NOT_APPLIED) from None
        sleep(next(self._pauses))


class Router:
    """Routes calls. A volume gets a `Home` only once it is found at another site. Thread-safe."""

    def __init__(self, local: LocalSite) -> None:
        self._local = local
        self._lock = Lock()
        self._homes: dict[int, Home] = {}
        self._owners: dict[int, int] = {}
        """Maps the id of a volume or snapshot to the id of the volume."""

    def home_of(self, number: int) -> Home | None:
        """Returns the last known home of a volume or snapshot, or None if it was always here."""
        return self._homes[self._owners[number]] if number in self._owners else None

    def site_of(self, number: int) -> str:
        """Returns the name of a volume's last known home, or nothing if that is this site."""
        home = self.home_of(number)
        return "" if home is None or home.location.is_local else home.location.site

    # ------------------------------------------------------------------------ files

    def read_all(self, operations: Sequence[ns.ReadOperation]) -> list[Outcome]:
        return self._run(operations, lambda home, some: (home or self._local).reads.run(some), 0)

    def write_all(self, operations: Sequence[ns.WriteOperation]) -> list[Outcome]:
        """Runs changes of one volume, in order."""
        return self._run(operations, self._send_writes, _CHANGE_WAIT_S)

    def allocate(self, lease: SliceLease, operations: Sequence[ns.WriteOperation]) -> list[Outcome]:
        """Allocates slices for `lease`. All go to the site that served its first allocation."""
        is_bound = bool(lease.slices)

        def send(home: Home | None, some: Sequence[ns.WriteOperation]) -> list[Outcome]:
            nonlocal is_bound
            if not is_bound and home is not home_of(lease):
                (home or self._local).slice_leases.take(lease)
            outcomes = (home_of(lease) or self._local).writes.run(some)
            is_bound |= not all(isinstance(each, HoldfastError) for each in outcomes)
            gone = Expired("the volume's home has moved twice during this write: start again")
            return [
                gone if is_bound and route_of(each) is Reason.MOVED else each for each in outcomes
            ]

        return self._run(operations, send, _CHANGE_WAIT_S)

    def bring_home(self, leases: Sequence[SliceLease]) -> bool:
        """Moves the slice leases of open files here, if this site has become their volume's home.

        Returns whether it has moved them.
        """
        former = home_of(leases[0])
        if former is None or former.location.is_local:
            return False
        home = self._locate(former.location.volume, 0)
        for lease in leases if home.location.is_local else ():
            home.slice_leases.take(lease)
        return home.location.is_local

    def check_copy(self, source: ns.VolumeRecord, target: ns.VolumeRecord) -> None:
        """Raises PermissionDenied if a client-side copy would violate a residency policy."""
        if source.name != target.name:
            check = pb.CopyCheck(source=source.name, target=target.name)
            self._local.call(methods.CHECK_COPY, check)

    def _send_writes(
        self, home: Home | None, operations: Sequence[ns.WriteOperation]
    ) -> list[Outcome]:
        source = operations[0].source_volume if len(operations) == 1 else 0
        if source and self.home_of(source) is not home:
            return [Unsupported("volumes at different sites cannot share data")]
        return (home or self._local).writes.run(operations)

    def _run(
        self,
        operations: Sequence[Operation],
        send: Callable[[Home | None, Sequence[Operation]], list[Outcome]],
        wait_s_min: float,
    ) -> list[Outcome]:
        if not operations:
            return []
        number = operations[0].volume
        try:
            home = self._fresh_home(number) if self._owners else None
        except HoldfastError as error:
            return [error] * len(operations)
        outcomes = send(home, operations)
        if not any(map(route_of, outcomes)):
            return outcomes
        patience = _Patience(max(self._local.session.timeouts.metadata_s, wait_s_min))
        adopted: set[int] = set()
        while left := [index for index, each in enumerate(outcomes) if route_of(each)]:
            first = outcomes[left[0]]
            assert isinstance(first, HoldfastError), "only an error has a route"
            try:
                if route_of(first) is not Reason.ADOPT:
                    home = self._follow(first, number, home, patience)
                elif left[0] in adopted:
                    outcomes[left[0]] = Expired(first.message)
                    continue
                else:
                    home = self._adopt(number, [operations[index] for index in left])
                    adopted.update(left)
                again = send(home, [operations[index] for index in left])
            except HoldfastError as error:
                again = [Unavailable(error.message) if route_of(error) else error] * len(left)
            for index, outcome in zip(left, again, strict=True):
                outcomes[index] = outcome
        return outcomes

    def _adopt(self, number: int, operations: Sequence[Any]) -> Home:
        """Makes the new home site copy the data that was written to the previous home."""
        home = self._locate(self._owners.get(number, number), number)
        pieces = pb.Pieces(pieces=[piece for each in operations for piece in each.pieces])
        home.start(pb.SiteCall(adopt=pieces))()
        return home

    # ------------------------------------------------------------------------ volumes

    def call_on_volume(self, method: Method[Reply], request: Any) -> Reply:
        """Makes one of the `VOLUME_CALLS`. It tries this site first, and then follows redirects."""
        kind, home, patience = VOLUME_CALLS[method.path], None, None
        while True:
            try:
                if home is None or home.location.is_local:
                    return self._local.call_here(method, request)
                return self._call_elsewhere(home, kind, request)  # type: ignore[no-any-return]
            except HoldfastError as error:
                stays = not kind or (kind == "delete_snapshot" and "@" not in request.name)
                if not route_of(error) or (route_of(error) is Reason.MOVED and stays):
                    raise
                is_change = kind not in ("describe", "snapshots")
                metadata_s = self._local.session.timeouts.metadata_s
                patience = patience or _Patience(max(metadata_s, is_change * _CHANGE_WAIT_S))
                home = self._follow(error, 0, home, patience)
                if getattr(request, "sequence", 0):
                    request.sequence += 1

    def _call_elsewhere(self, home: Home, kind: str, request: Message) -> Any:
        call = pb.SiteCall()
        getattr(call, kind).CopyFrom(request)
        reply = home.forward(call)
        if kind == "snapshots":
            return reply.page
        reply.volume.spaces[:] = home.location.spaces
        self._owners[reply.volume.id] = home.location.volume
        return reply.volume

    # ------------------------------------------------------------------------ locations

    def _follow(
        self, error: HoldfastError, number: int, home: Home | None, patience: _Patience
    ) -> Home | None:
        """Returns the home at which to retry, after a pause if the home has not changed."""
        found = home
        if home is not None:
            found = self._locate(home.location.volume, number)
        elif route_of(error) is Reason.MOVED:
            found = self._locate(int(error.details["volume"]), number)
        if found is home:
            patience.pause(error)
        return found

    def _fresh_home(self, number: int) -> Home | None:
        home = self.home_of(number)
        if home and not home.location.is_local and monotonic() - home.located_at_s > _LOCATION_S:
            # Update the time first, so that other calls on this event loop do not ask too.
            if current_loop() is not None:
                home.located_at_s = monotonic()
            return self._locate(home.location.volume, number)
        return home

    def _locate(self, owner: int, number: int) -> Home:
        location = self._local.call(methods.LOCATE, ns.VolumeRequest(id=owner))
        with self._lock:
            home = self._homes.get(owner)
            if home is None or home.location != location:
                home = self._homes[owner] = Home(self._local, location)
            home.located_at_s = monotonic()
            self._owners[owner] = self._owners[number or owner] = owner
        return home
