"""The table of diverged copies: what this site had of a volume when a promotion replaced it.

Such a copy can hold acknowledged writes that exist nowhere else, so only a user deletes it. It
cannot be shared or cloned, so the volume's home always knows where the data is.
"""

from __future__ import annotations

from holdfast_kvstore.errors import FailedPrecondition, PermissionDenied
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.state import tables
from holdfast_metanode.state.sites import records
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb


def name_of(volume_name: str, number: int) -> str:
    """Returns the name of a volume's diverged copy."""
    return f"{volume_name[:40]}.diverged{f'-{number}' if number > 1 else ''}"


def advice(volume_name: str, copy: pb.DivergedCopy) -> str:
    """Returns, for the volume's home, where a copy is and how to remove it."""
    name = name_of(volume_name, copy.number)
    return (
        f"site {copy.site!r} keeps {name!r}, which may hold writes that exist nowhere else: "
        f"recover what you need, and run `holdfast volume delete {name} --force` there"
    )


def find(reader: Reader, volume: ns.VolumeRecord) -> pb.DivergedRecord | None:
    """Returns the record of a diverged copy, also for its snapshots. None for other volumes."""
    data = reader.get(_key(volume.tenant_number, volume.name))
    return None if data is None else pb.DivergedRecord.FromString(data)


def of_tenant(reader: Reader, tenant_number: int) -> list[pb.DivergedRecord]:
    """Returns the records of a tenant's diverged copies."""
    return [pb.DivergedRecord.FromString(data) for _, data in reader.scan(_key(tenant_number, ""))]


def all_copies(reader: Reader) -> list[pb.DivergedCopy]:
    """Returns the diverged copies of all tenants."""
    rows = reader.scan(tables.DIVERGED_COPIES)
    return [pb.DivergedRecord.FromString(data).copy for _, data in rows]


def put(writer: Writer, tenant_number: int, record: pb.DivergedRecord) -> None:
    """Stores a record, and announces this site's directory again."""
    writer.put(_key(tenant_number, record.name), record.SerializeToString(deterministic=True))
    records.announce(writer)


def forget(writer: Writer, volume: ns.VolumeRecord) -> None:
    """If a deleted volume was a diverged copy, removes its record and notifies the other sites."""
    if find(writer, volume) is not None:
        writer.delete(_key(volume.tenant_number, volume.name))
        records.announce(writer)


def check_readable(reader: Reader, volume: ns.VolumeRecord) -> None:
    """Raises PermissionDenied for a diverged copy of a volume that this site may not read."""
    if (record := find(reader, volume)) is None or not record.sharing.residency:
        return
    site, sharing = records.local_site(reader).info.name, record.sharing
    is_allowed = any(copy.site == site and copy.may_read for copy in sharing.diverged)
    if not (is_allowed or records.has_site(sharing, site)):
        raise PermissionDenied(
            f"a residency policy forbids site {site!r} to read {volume.name!r}: to recover files "
            f"from it, add `--read site={site}` to the policy at site {sharing.home!r}",
            reason=Reason.RESIDENCY,
        )


def check_may_spread(reader: Reader, volume: ns.VolumeRecord) -> None:
    """Raises FailedPrecondition for a diverged copy."""
    if find(reader, volume) is not None:
        raise FailedPrecondition(
            f"{volume.name!r} is the diverged copy of a former home, and cannot be shared or "
            "cloned: copy the files that you need, and delete it"
        )


def _key(tenant_number: int, name: str) -> bytes:
    return tables.u32_key(tables.DIVERGED_COPIES, tenant_number) + name.encode()
