"""The members of consumer groups, which a group's coordinator stores for its successor."""

from __future__ import annotations

from contextlib import suppress
from itertools import islice

from google.protobuf.message import DecodeError

from holdfast_kvstore.errors import InvalidArgument, QuotaExceeded
from holdfast_kvstore.objects.access import matches
from holdfast_kvstore.streams import limits
from holdfast_kvstore.streams.subscriptions import subscribed
from holdfast_metanode.state import tables
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.streams import offsets, topics
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto.streams_pb2 import GroupMembership

_ROW_BYTES = 1024
"""The bytes that a membership is charged in addition to its data."""


def read(reader: Reader, tenant_number: int, group: str, now_ms: int) -> bytes:
    """Returns a group's membership, which is empty if it is absent or has expired."""
    row = reader.get(_key(tenant_number, group.encode())) or b""
    return row[8:] if int.from_bytes(row[:8]) > now_ms else b""


def exists(reader: Reader, tenant_number: int, group: str) -> bool:
    """Returns whether a group has a membership, even an expired one that is still stored."""
    return reader.get(_key(tenant_number, group.encode())) is not None


def is_open_to(caller: Caller, data: bytes) -> bool:
    """Returns whether the caller may read every topic to which a membership's members subscribe."""
    scope = caller.readable_topics
    if "*" in scope:
        return True
    return all(matches(topic, scope) for topic in _topics_of(data))


def store(change: Change, tenant_number: int, group: str, data: bytes) -> int:
    """Replaces a membership, or deletes it if `data` is empty. Raises QuotaExceeded.

    Returns the number of topics examined, as a measure of work.
    """
    limits.check_membership(group, data)
    if not data:
        return _remove(change, tenant_number, group)
    end_ms = change.now_ms + limits.MEMBERSHIP_MS
    _replace(change.writer, tenant_number, group.encode(), data, end_ms)
    return 0


def expire(change: Change, budget: int) -> None:
    """Deletes up to `budget` memberships that have expired, also those of deleted tenants."""
    due = topics.due_entries(change.writer, tables.MEMBERSHIP_QUEUE, change.now_ms)
    for place, tenant_number, _ in list(islice(due, budget)):
        group = place[len(_place(0, 0, b"")) :].decode()
        if (budget := budget - 1 - _remove(change, tenant_number, group)) <= 0:
            return


def note_end(writer: Writer, tenant_number: int, group: str, data: bytes, end_ms: int) -> int:
    """Records in a group's offsets that it has the members in `data` until `end_ms`.

    Returns the number of topics examined, as a measure of work.
    """
    names = sorted(_topics_of(data))[: limits.TOPICS_MAX]
    for name in names:
        with suppress(InvalidArgument):  # A member may have subscribed to an invalid topic name.
            if topic := topics.find_topic(writer, tenant_number, name):
                offsets.note_emptied(writer, topic, group, end_ms)
    return len(names)


def _remove(change: Change, tenant_number: int, group: str) -> int:
    """Deletes a membership, and returns the number of topics examined."""
    writer = change.writer
    row = writer.get(_key(tenant_number, group.encode())) or b""
    _replace(writer, tenant_number, group.encode(), b"", 0)
    if not change.hot.rules.charges_groups:
        return 0
    return note_end(writer, tenant_number, group, row[8:], change.now_ms)


def _topics_of(data: bytes) -> set[str]:
    try:
        record = GroupMembership.FromString(data)
    except DecodeError:
        return set()  # Gateways ignore such a record too.
    metadata = {each for member in record.members for each in member.metadata}
    return subscribed(record.protocol_type, metadata)


def _replace(writer: Writer, tenant_number: int, name: bytes, data: bytes, end_ms: int) -> None:
    key = _key(tenant_number, name)
    total_key = tables.u32_key(tables.MEMBERSHIP_BYTES, tenant_number)
    old = writer.get(key) or b""
    total = int.from_bytes(writer.get(total_key) or b"") - _size(old[8:]) + _size(data)
    if total > limits.TENANT_MEMBERSHIP_BYTES_MAX:
        raise QuotaExceeded(
            "the memberships of the tenant's groups take "
            f"{limits.TENANT_MEMBERSHIP_BYTES_MAX >> 20} MiB, which is the limit"
        )
    if old:
        writer.delete(key)
        writer.delete(_place(int.from_bytes(old[:8]), tenant_number, name))
    if data:
        writer.put(key, end_ms.to_bytes(8) + data)
        writer.put(_place(end_ms, tenant_number, name), b"")
    if total:
        writer.put(total_key, total.to_bytes(8))
    else:
        writer.delete(total_key)


def _size(data: bytes) -> int:
    return _ROW_BYTES + len(data) if data else 0


def _key(tenant_number: int, name: bytes) -> bytes:
    return tables.u32_key(tables.MEMBERSHIPS, tenant_number) + name


def _place(end_ms: int, tenant_number: int, name: bytes) -> bytes:
    return topics.queue_key(tables.MEMBERSHIP_QUEUE, end_ms, tenant_number, 0) + name
