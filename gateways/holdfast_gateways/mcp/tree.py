"""The paths and text files of a volume, as far as the key may see them."""

from __future__ import annotations

from collections.abc import Iterator

from mcp.server.mcpserver.exceptions import ToolError

from holdfast import Entry, Volume
from holdfast.errors import NotFound
from holdfast_kvstore.objects.names import directories_above, encode_prefix

TEXT_BYTES_MAX = 16 << 20
"""The largest file that is read, edited or searched."""


def normalized(path: str) -> str:
    """Returns a path from the volume's root. A final "/" stays, and means a directory."""
    names = [name for name in path.split("/") if name not in ("", ".")]
    if ".." in names or "://" in path:
        raise ToolError("a path cannot contain '..' or '://': write it from the root of the volume")
    encode_prefix(joined := "/".join(names))
    return joined + "/" * (bool(names) and path.endswith("/"))


def existing(volume: Volume, path: str) -> Entry:
    """Returns the entry of a path. A symbolic link is not followed."""
    try:
        return volume.stat(path)
    except NotFound as error:
        parents = [it.decode()[:-1] for it in directories_above(path.encode())]
        for parent in volume.batch.stat(parents, return_exceptions=True):
            if isinstance(parent, Entry):
                refuse_link(parent)
        raise ToolError(f"{error.message}: find the path with list or glob") from None


def refuse_link(entry: Entry) -> None:
    """Raises an error that names the target, if the entry is a symbolic link."""
    if entry.kind == "symlink":
        raise ToolError(
            f"{entry.path!r} is a symbolic link to {entry.target!r}: use the path that it leads "
            "to, or delete the link first"
        )


def file_or_prefix(volume: Volume, path: str) -> Entry | str:
    """Returns the entry of a file or link, or the prefix of the paths in a directory."""
    prefix = path and path.removesuffix("/") + "/"
    # A key with prefixes cannot stat the directories above them.
    if not path or any(it.startswith(prefix) for it in volume.permitted_prefixes("list")):
        return prefix
    entry = existing(volume, path)
    return prefix if entry.is_dir else entry


def listable(volume: Volume, prefix: str) -> Iterator[str]:
    """Yields in order the disjoint prefixes that cover what the key may list below `prefix`."""
    permitted = volume.permitted_prefixes("list")
    if not permitted:
        raise ToolError("the access key may not list files: read them by their paths")
    if prefix.startswith(permitted):
        yield prefix
        return
    for each in sorted(permitted):
        if each.startswith(prefix) and not each[:-1].startswith(permitted):
            yield each


def text_file(volume: Volume, path: str) -> tuple[Entry, bytes]:
    """Returns one version of a text file. A symbolic link is followed."""
    if not path or existing(volume, path).is_dir:
        raise ToolError(f"{path or '/'!r} is a directory: use list to see what it holds")
    with volume.pin(path) as file:
        size = file.info.size
        if size > TEXT_BYTES_MAX:
            raise ToolError(
                f"{path!r} has {size} bytes, and these tools read at most {TEXT_BYTES_MAX}: you "
                "can only move, replace or delete it, so ask the user for the part that you need"
            )
        if 0 in (data := file.read()):
            raise ToolError(
                f"{path!r} is a binary file of {size} bytes: you can only move, replace or "
                "delete it"
            )
        return file.info, data


def shown_text(data: bytes) -> str:
    """Returns a file's text as a model sees it: without a byte order mark, and with LF endings."""
    return data.decode("utf-8-sig", errors="replace").replace("\r\n", "\n")
