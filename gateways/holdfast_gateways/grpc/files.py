"""The methods on the names and attributes of files, and on the change log."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from holdfast import ChangePage, Entry, Volume
from holdfast_gateways.grpc.messages import attributes_of, message_of, on_volume, optional
from holdfast_gateways.runtime.rpc.service import Call, Methods
from holdfast_kvstore.objects.limits import PAGE_MAX
from holdfast_proto import storage_pb2 as pb

_WAIT_S = 60.0
_CHECK_S = 0.1
"""How often a wait for changes checks whether the caller has left or the gateway is stopping."""


def _truncate(volume: Volume, request: pb.TruncateRequest) -> pb.Entry:
    entry = volume.truncate(request.path, request.size, if_match=optional(request, "if_match"))
    return message_of(pb.Entry, entry)


def _stat(volume: Volume, request: pb.StatRequest) -> pb.Entry:
    return message_of(pb.Entry, volume.stat(request.path))


def _set_attributes(volume: Volume, request: pb.SetAttributesRequest) -> pb.Entry:
    entry = volume.set_attributes(
        request.path, if_match=optional(request, "if_match"), **attributes_of(request.attributes)
    )
    return message_of(pb.Entry, entry)


def _list(volume: Volume, request: pb.ListRequest) -> pb.ListReply:
    page = volume.list_page(
        request.prefix,
        recursive=request.recursive,
        start_after=request.start_after,
        token=request.page_token or None,
        limit=min(request.page_size, PAGE_MAX) or PAGE_MAX,
    )
    entries = [message_of(pb.Entry, entry) for entry in page.entries]
    return pb.ListReply(entries=entries, next_page_token=page.next_token or "")


def _mkdir(volume: Volume, request: pb.MkdirRequest) -> pb.Entry:
    attributes = attributes_of(request.attributes)
    return message_of(pb.Entry, volume.mkdir(request.path, exist_ok=request.exist_ok, **attributes))


def _symlink(volume: Volume, request: pb.SymlinkRequest) -> pb.Entry:
    attributes = attributes_of(request.attributes)
    return message_of(pb.Entry, volume.symlink(request.target, request.path, **attributes))


def _link(volume: Volume, request: pb.LinkRequest) -> pb.Entry:
    return message_of(pb.Entry, volume.link(request.source, request.path))


def _rename(volume: Volume, request: pb.RenameRequest) -> pb.Entry:
    entry = volume.rename(request.source, request.path, if_absent=request.if_absent)
    return message_of(pb.Entry, entry)


def _copy(call: Call, request: pb.CopyRequest) -> pb.Entry:
    volumes = call.client.volumes

    def copy_into(volume: Volume) -> Entry:
        return volume.copy(
            request.source,
            request.path,
            source_volume=volumes.open(request.source_volume) if request.source_volume else None,
            if_absent=request.if_absent,
            if_match=optional(request, "if_match"),
            **attributes_of(request.attributes),
        )

    return message_of(pb.Entry, volumes.run(request.volume, copy_into))


def _delete(volume: Volume, request: pb.DeleteRequest) -> pb.Done:
    volume.delete(
        request.path,
        recursive=request.recursive,
        if_match=optional(request, "if_match"),
        missing_ok=request.missing_ok,
    )
    return pb.Done()


def _changes(call: Call, request: pb.ChangesRequest) -> Iterator[pb.Change]:
    # Use one handle for the whole stream, so that the stream ends if the volume is deleted. Its
    # positions would mean nothing in a new volume of the same name.
    volume = call.client.volumes.open(request.volume)
    page = volume.changes_page(optional(request, "after"))
    call.context.send_initial_metadata(())  # The caller learns that the stream is established.
    while True:
        for change in page.changes:
            yield message_of(pb.Change, change)
        if not page.more and not request.follow:
            return
        call.pause(0)
        if page.more:
            page = volume.changes_page(page.position)
        else:
            page = asyncio.run(_next_page(call, volume, page.position))


async def _next_page(call: Call, volume: Volume, position: int) -> ChangePage:
    """Waits for the next page of changes. It uses asyncio, so that the wait can be cancelled."""
    waiting = asyncio.create_task(volume.aio.changes_page(position, wait_s=_WAIT_S))
    while not (await asyncio.wait([waiting], timeout=_CHECK_S))[0]:
        call.pause(0)
    return waiting.result()


METHODS: Methods = {
    "Truncate": on_volume(_truncate),
    "Stat": on_volume(_stat),
    "SetAttributes": on_volume(_set_attributes),
    "List": on_volume(_list),
    "Mkdir": on_volume(_mkdir),
    "Symlink": on_volume(_symlink),
    "Link": on_volume(_link),
    "Rename": on_volume(_rename),
    "Copy": _copy,
    "Delete": on_volume(_delete),
    "Changes": _changes,
}
