"""A tenant's volumes, with their files and snapshots."""

from __future__ import annotations

import codecs
from typing import Any

from holdfast import Entry, Volume
from holdfast.errors import InvalidArgument, IsADirectory, NotADirectory, NotFound, PermissionDenied
from holdfast_gateways.console.api.call import Call, plain
from holdfast_kvstore.objects.names import is_valid_path

_ENTRIES = 200
_PREVIEW_BYTES = 64 << 10
_UPLOAD_GIB_MAX = 5
_BYTE_ORDER_MARKS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)


def _volume(call: Call) -> Volume:
    return call.cluster.volume(call.arguments.text("volume"))


def list_all(call: Call) -> object:
    """Returns the volumes that the session's key has access to."""
    return plain(call.cluster.describe_volumes())


def create(call: Call) -> None:
    """Creates a volume."""
    name, quota_bytes = call.arguments.text("name").strip(), call.arguments.size("quota_bytes")
    call.cluster.volume(name, create=True, exist_ok=False, quota_bytes=quota_bytes or None)


def describe(call: Call) -> object:
    """Returns a volume or snapshot, and one page of the entries that start with `prefix`."""
    volume, arguments = _volume(call), call.arguments
    live = call.cluster.volume(volume.name.partition("@")[0]) if volume.is_snapshot else volume
    info = volume.info()
    values = {"info": info, "snapshots": [] if info.hides_usage else live.snapshots()}
    values["permitted"] = {it: live.permitted_prefixes(it) for it in ("list", "create")}
    try:
        page = volume.list_page(
            arguments.text("prefix"), token=arguments.text("token") or None, limit=_ENTRIES
        )
    except PermissionDenied as error:  # The page then lists the prefixes that the key permits.
        return plain(values | {"denied": error.message})
    entries = [
        {"path": it.path, "kind": it.kind, "size": it.size, "mtime": it.mtime, "target": it.target}
        for it in page.entries
    ]
    return plain(values | {"entries": entries, "next": page.next_token})


def preview(call: Call) -> object:
    """Returns a file's attributes, and its beginning if that is text."""
    volume, path = _volume(call), call.arguments.text("path")
    values = {"entry": volume.stat(path)}
    try:
        data = volume.get(path, length=_PREVIEW_BYTES + 1)
    except PermissionDenied as error:
        return plain(values | {"denied": error.message})
    is_cut = len(data) > _PREVIEW_BYTES
    return plain(values | {"text": _as_text(data[:_PREVIEW_BYTES], is_cut), "is_cut": is_cut})


def _as_text(data: bytes, is_cut: bool) -> str | None:
    encoding = "utf-16" if data.startswith(_BYTE_ORDER_MARKS) else "utf-8-sig"
    try:
        text = codecs.getincrementaldecoder(encoding)().decode(data, final=not is_cut)
    except UnicodeError:
        return None
    return None if "\0" in text else text


def download_link(call: Call) -> object:
    """Returns a one-time download link. A browser cannot send the CSRF token with a download."""
    volume, path = _volume(call), call.arguments.text("path")
    if volume.stat(path).is_dir:
        raise IsADirectory(f"{path!r} is a directory: download it with `holdfast cp -r`")
    token = call.sessions.make_link(call.session, {"volume": volume.name, "path": path})
    return {"url": f"download/{token}"}


def open_upload(call: Call) -> Any:
    """Returns a new file, to which the daemon writes the request's body of `size` bytes."""
    arguments = call.arguments
    if arguments.number("size") > _UPLOAD_GIB_MAX << 30:
        raise InvalidArgument(
            f'the file is larger than {_UPLOAD_GIB_MAX} GiB: upload it with "holdfast cp"'
        )
    volume, path = _volume(call), arguments.text("path")
    _check_name(volume, path)
    return volume.open(path, "wb" if arguments.text("replace") else "xb")


def _check_name(volume: Volume, path: str) -> None:
    """Refuses to give a file and a folder one name, because a mount shows only one of them."""
    visible = (*volume.permitted_prefixes("read"), *volume.permitted_prefixes("list"))
    names = [path[:end] for end, it in enumerate(path) if it == "/"] if is_valid_path(path) else []
    names = [it for it in (*names, f"{path}/") if it.startswith(visible) and is_valid_path(it)]
    for name, found in zip(names, volume.batch.stat(names, return_exceptions=True), strict=True):
        if not isinstance(found, Entry | NotFound | PermissionDenied):
            raise found
        if isinstance(found, Entry) and name.endswith("/"):
            raise IsADirectory(f"{path!r} is a folder, which a file cannot replace")
        if isinstance(found, Entry) and not found.is_dir:
            raise NotADirectory(f"{name!r} is a file or a symbolic link, not a folder")


def check_upload(call: Call) -> None:
    """Checks in advance whether an upload is allowed. Browsers would show the upload's own error
    only after sending the whole file."""
    open_upload(call).discard()
    path, size = call.arguments.text("path"), call.arguments.number("size")
    with _volume(call).objects.writer(path, size=size) as writer:
        writer.reserve()  # For a large file, this checks the quotas.


def snapshot(call: Call) -> None:
    """Takes a snapshot."""
    _volume(call).snapshot(call.arguments.text("name").strip())


def delete_snapshot(call: Call) -> None:
    """Deletes a snapshot."""
    _volume(call).delete_snapshot(call.arguments.text("name"))


def rollback(call: Call) -> None:
    """Returns a volume to a snapshot."""
    _volume(call).rollback(call.arguments.text("name"))


def clone(call: Call) -> None:
    """Creates a writable clone of a volume or snapshot."""
    _volume(call).clone(call.arguments.text("name").strip())
