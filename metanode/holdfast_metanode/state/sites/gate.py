"""Decides whether a shared volume's home site may serve or change the volume now."""

from __future__ import annotations

from holdfast_kvstore.cluster.sites import ABSENCE_MS, TWO_HOMES, not_now
from holdfast_kvstore.errors import FailedPrecondition, HoldfastError, PermissionDenied
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.state.recovery import recovery_of
from holdfast_metanode.state.sites import records
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb


def plain_replicas(shared: pb.SharedVolume) -> list[str]:
    """Returns the replica sites except the standby. The home needs regular contact only with the
    standby, and must hear from these only after it was down."""
    return [site for site in shared.sharing.replicas if site != shared.guard]


def is_returning(reader: Reader, now_ms: int) -> bool:
    """Returns whether this site has had a long downtime, and has not yet logged its return."""
    return now_ms > records.heartbeat_at_ms(reader) + ABSENCE_MS


def why_not_served(reader: Reader, shared: pb.SharedVolume, now_ms: int) -> str:
    """Returns why this home must not serve the volume, or "". Each reason means that another site
    may be acting as its home."""
    if now_ms < shared.serves_from_ms:
        left_s = -(-(shared.serves_from_ms - now_ms) // 1000)
        return f"its promotion takes effect in {left_s} s, when the old home must have stopped"
    if shared.guard and now_ms >= shared.confirmed_at_ms + shared.guard_ms:
        return (
            f"its home {shared.sharing.home!r} has not heard from the standby {shared.guard!r} "
            f"for {shared.guard_ms // 1000} s, and that site may have been promoted. Restore the "
            "link; or, if it is lost for good, remove it with `holdfast volume unshare --force`"
        )
    if shared.unconfirmed:
        site = shared.unconfirmed[0]
        return (
            f"its home {shared.sharing.home!r} was down, and has not heard since from the replica "
            f"at {site!r}, which may have been promoted. Restore the link; or, if you know that "
            f"it was not, run `holdfast volume share VOLUME --site {site} --force` (or `unshare`, "
            "if that site is lost for good)"
        )
    if plain_replicas(shared) and is_returning(reader, now_ms):
        return f"its home {shared.sharing.home!r} was down, and must first hear from its replicas"
    return ""


def newer_homes(reader: Reader) -> dict[int, str]:
    """Returns, by volume id, the sites to which restored volumes had moved after their backup."""
    return {
        records.stored_id(records.local_site(reader), wire_id): peer.info.name
        for peer in records.peers(reader)
        for wire_id, refusal in peer.problems.items()
        if refusal.reason == TWO_HOMES
    }


def check_served(reader: Reader, volume: ns.VolumeRecord, now_ms: int) -> None:
    """Raises `not_now` if this home must not serve the volume now (see `why_not_served`)."""
    if not volume.home:
        return
    if why := why_not_served(reader, records.get_shared(reader, volume.id)[1], now_ms):
        raise not_now(f"volume {volume.name!r} is not available: {why}")


def check_one_home(reader: Reader, volume: ns.VolumeRecord) -> None:
    """Raises FailedPrecondition for a restored volume that has a newer home."""
    if recovery_of(reader).generation and (site := newer_homes(reader).get(volume.id)):
        raise FailedPrecondition(
            f"volume {volume.name!r} is read-only, because it was restored from a backup and site "
            f"{site!r} has a newer state: delete it here to use that one"
        )


def before_change(
    writer: Writer, volume: ns.VolumeRecord, now_ms: int, *, is_visible: bool = True
) -> None:
    """Raises unless a volume may change now. See `check_one_home` and `require_exclusive`."""
    if is_visible:
        check_one_home(writer, volume)
    require_exclusive(writer, volume, now_ms, is_visible=is_visible)


def require_exclusive(
    writer: Writer, volume: ns.VolumeRecord, now_ms: int, *, is_visible: bool = True
) -> None:
    """Raises `not_now` if this home must not change the volume now, because of other sites.

    A change that `is_visible` to readers must wait until no read lease is left. This function
    recalls those leases.
    """
    if not volume.home:
        return
    check_served(writer, volume, now_ms)
    _, shared = records.get_shared(writer, volume.id)
    if now_ms < shared.frozen_until_ms:
        raise not_now(f"volume {volume.name!r} is moving to site {shared.sharing.moving_to!r}")
    if is_visible and (site := recall_leases(writer, volume.id)):
        raise still_leased(volume, site)


def still_leased(volume: ns.VolumeRecord, site: str) -> HoldfastError:
    """Returns the error for a change that must wait for the end of a read lease."""
    return not_now(f"site {site!r} still holds a read lease on volume {volume.name!r}")


def check_not_suspended(shared: pb.SharedVolume) -> None:
    """Raises PermissionDenied if a volume's home has announced that the tenant is suspended."""
    if shared.is_suspended:
        raise PermissionDenied(
            f"the tenant is suspended at site {shared.sharing.home!r}, which is the volume's home: "
            "ask an operator there, or one here to remove that site if it is lost for good",
            reason=Reason.SUSPENDED,
        )


def recall_leases(writer: Writer, volume_id: int) -> str:
    """Ends the renewal of a volume's read leases. Returns a site that still has one, if any."""
    leases = list(records.read_leases(writer, volume_id))
    for lease in leases:
        if not lease.is_recalled:
            lease.is_recalled = True
            writer.put(records.lease_key(lease), lease.SerializeToString())
            records.count_lease_change(writer)
    return leases[0].site if leases else ""
