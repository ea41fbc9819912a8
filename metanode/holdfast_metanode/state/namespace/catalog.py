"""The tables of volumes and snapshots, of their settings and pools, and of each tenant's usage."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from holdfast_kvstore.cluster.sites import moved
from holdfast_kvstore.errors import FailedPrecondition, InvalidArgument, NotFound, QuotaExceeded
from holdfast_kvstore.objects.export_marks import UNFINISHED_IMPORT
from holdfast_kvstore.objects.limits import LIFECYCLE_RULES_MAX, SETTINGS_BYTES_MAX
from holdfast_kvstore.objects.names import split_volume_name
from holdfast_kvstore.objects.slices import STANDARD_CLASSES
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace.rows import SETTINGS, rows_prefix
from holdfast_metanode.state.namespace.slice_copies import copies_of
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.streams_pb2 import TopicRecord

# ---------------------------------------------------------------------------- volumes


def volume_of_id(reader: Reader, volume_id: int) -> ns.VolumeRecord | None:
    """Returns a volume or snapshot of any tenant, or None."""
    data = reader.get(tables.u64_key(tables.VOLUMES, volume_id))
    return None if data is None else ns.VolumeRecord.FromString(data)


def find_volume(reader: Reader, tenant_number: int, name: str) -> ns.VolumeRecord | None:
    """Returns `volume` or `volume@snapshot`, or None. Raises InvalidArgument."""
    split_volume_name(name)
    number = reader.get(_name_key(tenant_number, name))
    return None if number is None else volume_of_id(reader, int.from_bytes(number, "big"))


def get_volume(
    reader: Reader, tenant_number: int, name: str, volume_id: int = 0
) -> ns.VolumeRecord:
    """Returns `volume` or `volume@snapshot`. Raises NotFound if it is missing or does not have the
    given `volume_id`, and `moved` if its home is another site."""
    volume = find_volume(reader, tenant_number, name)
    owner = volume or find_volume(reader, tenant_number, name.partition("@")[0])
    if owner is not None and owner.is_away:
        raise moved(owner.name, owner.id, owner.home)
    if volume is not None and volume_id not in (0, volume.id):
        raise NotFound(
            f"{name!r} was deleted and created again: open it again", reason=Reason.VOLUME_GONE
        )
    if volume is None:
        raise NotFound(
            f"{'snapshot' if '@' in name else 'volume'} {name!r} does not exist",
            reason=Reason.NO_VOLUME,
        )
    return volume


def scan_volumes(
    reader: Reader, tenant_number: int, snapshots_of: str = "", start: str = ""
) -> Iterator[ns.VolumeRecord]:
    """Yields a tenant's volumes, or one volume's snapshots, by name from `start` on."""
    prefix = _name_key(tenant_number, f"{snapshots_of}@" if snapshots_of else "")
    for _, number in reader.scan(prefix, start.encode()):
        volume = volume_of_id(reader, int.from_bytes(number, "big"))
        assert volume is not None, "a name refers to a volume that exists"
        yield volume


def snapshot_ids(reader: Reader, volume: ns.VolumeRecord) -> list[int]:
    """Returns the ids of a volume's snapshots, in the order of their names."""
    rows = reader.scan(_name_key(volume.tenant_number, f"{volume.name}@"))
    return [int.from_bytes(number, "big") for _, number in rows]


def put_volume(writer: Writer, volume: ns.VolumeRecord) -> None:
    """Stores the changed record of a volume or snapshot."""
    writer.put(tables.u64_key(tables.VOLUMES, volume.id), volume.SerializeToString())


def add_volume(writer: Writer, volume: ns.VolumeRecord) -> None:
    """Stores a new volume or snapshot under its name."""
    put_volume(writer, volume)
    writer.put(_name_key(volume.tenant_number, full_name(volume)), volume.id.to_bytes(8, "big"))
    count_in_pool(writer, volume.tenant_number, volume.redundancy, volumes=1)


def remove_volume(writer: Writer, volume: ns.VolumeRecord) -> None:
    """Removes the record and the name of a volume or snapshot."""
    writer.delete(tables.u64_key(tables.VOLUMES, volume.id))
    writer.delete(_name_key(volume.tenant_number, full_name(volume)))
    count_in_pool(writer, volume.tenant_number, volume.redundancy, volumes=-1)


def full_name(volume: ns.VolumeRecord) -> str:
    """Returns `volume` or `volume@snapshot`."""
    return f"{volume.name}@{volume.snapshot}" if volume.snapshot else volume.name


def _name_key(tenant_number: int, name: str) -> bytes:
    table = tables.SNAPSHOT_NAMES if "@" in name else tables.VOLUME_NAMES
    return tables.u32_key(table, tenant_number) + name.encode()


# ---------------------------------------------------------------------------- pools


def pool_key(tenant_number: int, redundancy: str) -> bytes:
    """Returns the key of a pool or, for an empty redundancy, the prefix of a tenant's pools."""
    return tables.u32_key(tables.POOLS, tenant_number) + redundancy.encode()


def find_pool(reader: Reader, tenant_number: int, redundancy: str) -> records.PoolRecord | None:
    """Returns a pool, or None."""
    data = reader.get(pool_key(tenant_number, redundancy))
    return None if data is None else records.PoolRecord.FromString(data)


def chunk_spaces(reader: Reader, owner: ns.VolumeRecord | TopicRecord) -> Sequence[int]:
    """Returns the spaces for new slices of a volume or topic, the fitted classes included.

    While its redundancy is being changed, `owner.spaces` are still those of the former pool.
    """
    spaces = pool_spaces(reader, owner.tenant_number, owner.redundancy)
    return spaces if len(owner.spaces) == STANDARD_CLASSES else spaces[: len(owner.spaces)]


def pool_spaces(reader: Reader, tenant_number: int, redundancy: str) -> list[int]:
    """Returns the space of each size class of a pool, or none if the pool is gone."""
    pool = find_pool(reader, tenant_number, redundancy)
    return [] if pool is None else list(pool.spaces)


def spaces_holding(reader: Reader, record: records.SliceRecord) -> tuple[int, ...]:
    """Returns the spaces that have a whole copy of a slice. If there is none, returns all spaces
    that may have some of its chunks."""
    copies = copies_of(record)
    names = [name for name, is_whole in copies.items() if is_whole] or list(copies)
    pools = (pool_spaces(reader, record.tenant_number, name) for name in names)
    return tuple(spaces[record.size_class] for spaces in pools if record.size_class < len(spaces))


def count_in_pool(
    writer: Writer, tenant_number: int, redundancy: str, *, volumes: int = 0, slices: int = 0
) -> None:
    """Adds to a pool's counts of volumes and slices. Does nothing if the pool is gone."""
    if (pool := find_pool(writer, tenant_number, redundancy)) is not None:
        pool.volumes += volumes
        pool.slices += slices
        writer.put(pool_key(tenant_number, redundancy), pool.SerializeToString())


# ---------------------------------------------------------------------------- usage


def usage_of(reader: Reader, tenant_number: int) -> meta.VolumeUsage:
    """Returns what a tenant's volumes hold."""
    data = reader.get(tables.u32_key(tables.VOLUME_USAGE, tenant_number))
    return meta.VolumeUsage.FromString(data or b"")


def put_usage(writer: Writer, tenant_number: int, usage: meta.VolumeUsage) -> None:
    """Stores what a tenant's volumes hold."""
    writer.put(tables.u32_key(tables.VOLUME_USAGE, tenant_number), usage.SerializeToString())


def count_volume(writer: Writer, volume: ns.VolumeRecord, sign: int) -> None:
    """Adds a volume and its content to its tenant's usage, or subtracts them if `sign` is -1."""
    usage = usage_of(writer, volume.tenant_number)
    usage.volumes += sign
    usage.used_bytes += sign * (volume.used_bytes + volume.upload_bytes)
    usage.files += sign * volume.files
    put_usage(writer, volume.tenant_number, usage)


def check_quotas(volume: ns.VolumeRecord, usage: meta.VolumeUsage, nbytes: int, files: int) -> None:
    """Raises QuotaExceeded if the volume or its tenant cannot grow by this much."""
    if nbytes > 0 and (volume.quota_bytes or usage.quota_bytes):
        used = volume.used_bytes + volume.upload_bytes
        _check(f"volume {volume.name!r}", "bytes", used, nbytes, volume.quota_bytes)
        _check("the tenant", "bytes", usage.used_bytes, nbytes, usage.quota_bytes)
    if files > 0 and (volume.quota_files or usage.quota_files):
        _check(f"volume {volume.name!r}", "files", volume.files, files, volume.quota_files)
        _check("the tenant", "files", usage.files, files, usage.quota_files)
    if usage.used_bytes + nbytes >= 1 << 62:
        raise QuotaExceeded("the sizes of the tenant's files would add up to more than 4 EiB")


def is_unlimited(volume: ns.VolumeRecord, usage: meta.VolumeUsage) -> bool:
    """Returns whether neither a volume nor its tenant has a quota."""
    return not (volume.quota_bytes or volume.quota_files or usage.quota_bytes or usage.quota_files)


def describe_room(volume: ns.VolumeRecord, usage: meta.VolumeUsage) -> None:
    """Sets `free_bytes` and `free_files` in a response's record to what the quotas still allow."""
    used_bytes = volume.used_bytes + volume.upload_bytes
    for field, limits in {
        "free_bytes": ((volume.quota_bytes, used_bytes), (usage.quota_bytes, usage.used_bytes)),
        "free_files": ((volume.quota_files, volume.files), (usage.quota_files, usage.files)),
    }.items():
        if free := [max(0, quota - used) for quota, used in limits if quota]:
            setattr(volume, field, min(free))


def check_tenant_bytes(usage: meta.VolumeUsage, nbytes: int) -> None:
    """Raises QuotaExceeded if the tenant's volumes and topics cannot grow by this much."""
    _check("the tenant", "bytes", usage.used_bytes, nbytes, usage.quota_bytes)


def charge(volume: ns.VolumeRecord, usage: meta.VolumeUsage, nbytes: int, files: int) -> None:
    """Adds to the usage of a volume and its tenant, or raises QuotaExceeded."""
    check_quotas(volume, usage, nbytes, files)
    count_usage(volume, usage, nbytes, files)


def count_usage(volume: ns.VolumeRecord, usage: meta.VolumeUsage, nbytes: int, files: int) -> None:
    """Adds to the usage of a volume and its tenant, whatever their quotas."""
    volume.used_bytes += nbytes
    volume.files += files
    usage.used_bytes += nbytes
    usage.files += files


def _check(owner: str, unit: str, used: int, added: int, quota: int) -> None:
    if quota and used + added > quota:
        raise QuotaExceeded(
            f"{owner} has a quota of {quota} {unit}; {used} are used, and this needs {added} more: "
            "delete data, or raise the quota"
        )


def settings_of(reader: Reader, volume: ns.VolumeRecord) -> ns.VolumeSettings:
    """Returns a volume's properties and lifecycle rules. A snapshot has none.

    They are stored outside the volume's record, because every batch of changes rewrites that.
    """
    return ns.VolumeSettings.FromString(
        reader.get(rows_prefix(volume.private_rows) + SETTINGS) or b""
    )


def is_importing(reader: Reader, volume: ns.VolumeRecord) -> bool:
    """Returns whether a volume holds an unfinished import."""
    stored = reader.get(rows_prefix(volume.private_rows) + SETTINGS) or b""
    # Reads call this, so settings that may be large are parsed only if they could have the mark.
    is_possible = UNFINISHED_IMPORT.encode() in stored
    return is_possible and UNFINISHED_IMPORT in settings_of(reader, volume).properties


def unfinished_import(volume: ns.VolumeRecord) -> FailedPrecondition:
    """Returns the error for a use of a volume that `is_importing`."""
    return FailedPrecondition(
        f"the import into volume {volume.name!r} is unfinished: wait for its end, or run "
        "`holdfast volume import` again"
    )


def update_settings(writer: Writer, volume: ns.VolumeRecord, request: ns.VolumeRequest) -> None:
    """Stores the settings that the request has. Raises InvalidArgument."""
    settings = settings_of(writer, volume)
    for name, value in request.settings.properties.items():
        if value:
            settings.properties[name] = value
        else:
            settings.properties.pop(name, None)
    if request.set_lifecycle:
        del settings.lifecycle[:]
        settings.lifecycle.extend(request.settings.lifecycle)
    data = settings.SerializeToString(deterministic=True)
    if len(data) > SETTINGS_BYTES_MAX or len(settings.lifecycle) > LIFECYCLE_RULES_MAX:
        raise InvalidArgument(
            f"a volume can have {LIFECYCLE_RULES_MAX} lifecycle rules, and its rules and "
            f"properties {SETTINGS_BYTES_MAX} bytes together"
        )
    for key, value_bytes, is_kept in (
        (rows_prefix(volume.private_rows) + SETTINGS, data, bool(data)),
        (tables.u64_key(tables.LIFECYCLE_VOLUMES, volume.id), b"", bool(settings.lifecycle)),
    ):
        writer.put(key, value_bytes) if is_kept else writer.delete(key)
