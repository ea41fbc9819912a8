"""Decides what one source of `cp` or `mv` becomes at the destination."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from pathlib import Path

from holdfast.errors import InvalidArgument, IsADirectory, NotADirectory, NotFound
from holdfast_cli.files.locations import Location
from holdfast_cli.files.store import CHUNK_BYTES, Item, Store
from holdfast_cli.files.transfer import Copy, Transfer


class Destination:
    """The last argument of `cp` or `mv`. Raises InvalidArgument if it cannot take the sources."""

    def __init__(self, location: Location, source_count: int) -> None:
        location.check_writable()
        found = location.existing()
        self.location = location
        self.kind = None if found is None else found.kind
        self.is_directory = not location.name or self.kind == "directory"
        if source_count > 1 and not self.is_directory:
            raise InvalidArgument(
                f"{location} is not a directory: with several sources, end it with '/'"
            )
        self._directory = location.as_root()

    def target_of(self, source: Location) -> Location:
        """Returns the place of a source's copy."""
        is_inside = self.is_directory and source.name
        return self.location.child(source.name) if is_inside else self.location

    def file_copy(self, source: Location, item: Item) -> Copy:
        """Returns the copy of one file or symbolic link."""
        if self.is_directory:
            return Copy(source.parent(), item, self._directory, source.name)
        target = self.location
        if target.volume is None and self.kind == "file":  # Like cp, write through a named link.
            target = replace(target, path=str(Path(target.path).resolve()))
        return Copy(source.parent(), item, target.parent(), target.name)


def copy_source(
    transfer: Transfer,
    source: Location,
    destination: Destination,
    *,
    recursive: bool,
    follow: bool = False,
) -> None:
    """Adds a file or a tree to `transfer`. A `recursive` copy keeps links, unless `follow`."""
    item = source.stat(follow=follow or not recursive)
    if item.kind == "directory":
        if not recursive:
            raise IsADirectory("it is a directory: pass --recursive to copy it")
        _copy_tree(transfer, source, item, destination.target_of(source), follow=follow)
    elif item.kind == "special" and not recursive:
        _copy_stream(transfer, source.parent().read(source.name), destination.target_of(source))
    elif destination.kind == "special" and not transfer.move:
        with Path(destination.location.path).open("wb") as device:
            device.writelines(transfer.counting(source.parent().read(source.name)))
    else:
        transfer.add(destination.file_copy(source, item))


def copy_standard_input(transfer: Transfer, destination: Destination) -> None:
    """Stores standard input as one file."""
    if destination.is_directory:
        raise IsADirectory(f"{destination.location} is a directory: name the file to write")
    chunks = iter(partial(sys.stdin.buffer.read, CHUNK_BYTES), b"")
    _copy_stream(transfer, chunks, destination.location)


def move_source(transfer: Transfer, source: Location, destination: Destination) -> None:
    """Renames within a volume, and otherwise adds the source to a `transfer` that moves."""
    source.check_writable()
    if source.path.endswith("/"):
        source.stat(follow=False)  # It must be a directory.
    named = replace(source, path=source.path.removesuffix("/"))
    if not named.name:
        raise InvalidArgument("a root, '.' or '..' cannot be moved: name its entries instead")
    target = destination.target_of(named)
    if source.volume is not None and source.is_in_volume_of(target):
        source.volume.rename(source.path, target.path, if_absent=not transfer.overwrite)
    elif not source.name:
        if source.volume is None and Path(named.path).is_symlink():
            raise NotADirectory("it is a symbolic link: leave out the '/' to move the link")
        _copy_tree(transfer, source, source.stat(follow=False), target)
    else:
        copy_source(transfer, source, destination, recursive=True)


def _copy_stream(transfer: Transfer, chunks: Iterable[bytes], target: Location) -> None:
    item = Item(target.name, "file")
    target.parent().write(item, transfer.counting(chunks), overwrite=transfer.overwrite)


def _copy_tree(
    transfer: Transfer, source: Location, top: Item, target: Location, *, follow: bool = False
) -> None:
    if source.contains(target):
        raise InvalidArgument(f"a directory cannot be copied into itself, at {target}")
    found = target.existing()
    if found is not None and found.kind != "directory":
        raise NotADirectory(f"a directory cannot replace the file {target}")
    origin, destination = source.as_root(), target.as_root()
    # A destination that exists keeps its own attributes.
    top = replace(top, path="") if found is None else Item("", "directory")
    transfer.add(Copy(origin, top, destination, ""))
    for item in origin.walk(transfer.failures.add):
        if follow and item.kind == "symlink":
            with transfer.failures.catching(origin.name(item.path)):
                transfer.add(Copy(origin, _linked_file(origin, item), destination, item.path))
        else:
            transfer.add(Copy(origin, item, destination, item.path))


def _linked_file(store: Store, link: Item) -> Item:
    """Links to directories are refused, because following them may never end."""
    try:
        item = store.stat(link.path, follow=True)
    except (NotFound, FileNotFoundError):
        raise NotFound(f"it is a symbolic link to {link.target}, which does not exist") from None
    if item.kind == "directory":
        raise IsADirectory("it is a symbolic link to a directory: copy that directory by itself")
    return item
