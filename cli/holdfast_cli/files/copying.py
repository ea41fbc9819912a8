"""Decides what one source of `cp` or `mv` becomes at the destination."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from holdfast.errors import InvalidArgument, IsADirectory, NotADirectory, NotFound, PermissionDenied
from holdfast_cli.files import bucket_sync
from holdfast_cli.files.aliases import Aliases, resolved
from holdfast_cli.files.exclusions import Exclusions
from holdfast_cli.files.links import path_to_remove
from holdfast_cli.files.locations import Location
from holdfast_cli.files.store import CHUNK_BYTES, Item, Store
from holdfast_cli.files.transfer import Copy, Transfer


class Destination:
    """The last argument of `cp` or `mv`. Raises InvalidArgument if it cannot take the sources."""

    def __init__(self, location: Location, source_count: int, exclusions: Exclusions) -> None:
        location = location.as_destination()
        found = location.existing()
        self.location = location
        self.exclusions = exclusions
        self.kind = None if found is None else found.kind
        self.is_directory = not location.name or self.kind == "directory"
        if source_count > 1 and not self.is_directory:
            raise InvalidArgument(
                f"{location} is not a directory: with several sources, end it with '/'"
            )
        self.aliases = Aliases()
        self._directory = location.as_root()
        self._has_several_sources = source_count > 1
        self._taken: set[str] = set()

    def target_of(self, source: Location) -> Location:
        is_inside = self.is_directory and source.name
        return self.location.child(source.name) if is_inside else self.location

    def take(self, target: Location) -> None:
        """Reserves `target`. Raises InvalidArgument if an earlier source has reserved it."""
        if target.path in self._taken:
            raise InvalidArgument(f"it would replace {target}, which an earlier source has become")
        self._taken.add(target.path)

    def holds(self, source: Location, item: Item) -> bool:
        """Returns whether `source` lies in the destination, where copying another source could
        overwrite it."""
        if not self._has_several_sources:
            return False
        if source.volume is None:
            source = resolved(source)
        elif item.linked_path:
            source = replace(source, path=item.linked_path)
        if item.kind == "directory":
            return self.aliases.overlap(source, self.location)
        return self.aliases.path_within(self.location, source) is not None

    def check_link(self, link: Location, target: Location) -> None:
        """Raises InvalidArgument if a symbolic link would replace the file that it leads to."""
        found = target.existing(follow=False)
        if found is None or found.kind != "file" or self.aliases.is_same(link, target):
            return
        if self.aliases.is_same(resolved(link), target):
            raise InvalidArgument(
                f"it is a symbolic link to {target}, and cannot replace that file"
            )

    def file_copy(self, source: Location, item: Item, target: Location, *, move: bool) -> Copy:
        if target.volume is None and self.kind == "file" and item.kind == "file" and not move:
            # Like cp, write to the file that a destination link points to.
            target = resolved(target)
        if self.aliases.is_same(source, target) and not source.is_in_volume_of(target):
            raise InvalidArgument(f"it is the same file as {target}")
        parent = self._directory if self.is_directory else target.parent()
        return Copy(source.parent(), item, parent, target.name)


def copy_source(
    transfer: Transfer,
    source: Location,
    destination: Destination,
    *,
    recursive: bool,
    follow: bool = False,
) -> None:
    """Adds a file or a tree to `transfer`. With `recursive`, symbolic links are copied as links,
    unless `follow` is set."""
    name, target = source.name, destination.target_of(source)
    if name and destination.exclusions.matches(name):
        return
    follows_name = follow or not recursive
    source = source.followed() if follows_name else source.in_real_directory()
    item = source.stat(follow=follows_name)
    if name and item.kind == "directory" and destination.exclusions.matches(f"{name}/"):
        return
    if is_alone := transfer.overwrite and destination.holds(source, item):
        transfer.drain()
        item = source.stat(follow=follows_name)
    if item.kind == "directory":
        if not recursive:
            raise IsADirectory("it is a directory: pass --recursive to copy it")
        _copy_tree(transfer, source, item, destination, target, name=name, follow=follow)
    elif item.kind == "special" and not recursive:
        destination.take(target)
        _copy_stream(transfer, source.parent().read(item), target)
    elif destination.kind == "special" and not transfer.move:
        with Path(destination.location.path).open("wb") as device:
            device.writelines(transfer.counting(source.parent().read(item)))
        transfer.advance(1, 0)
    else:
        destination.take(target)
        if item.kind == "symlink" and transfer.overwrite:
            destination.check_link(source, target)
        copy = destination.file_copy(source, item, target, move=transfer.move)
        if not _resumes(transfer, copy.source, copy.destination) or not bucket_sync.is_copied(
            copy.source, copy.destination, item, target.existing()
        ):
            transfer.add(copy)
    if is_alone:
        transfer.drain()


def copy_standard_input(transfer: Transfer, destination: Destination) -> None:
    """Stores standard input as one file."""
    if destination.is_directory:
        raise IsADirectory(f"{destination.location} is a directory: name the file to write")
    chunks = iter(partial(sys.stdin.buffer.read, CHUNK_BYTES), b"")
    _copy_stream(transfer, chunks, destination.location)


def move_source(transfer: Transfer, source: Location, destination: Destination) -> None:
    """Moves one source: by a rename within a volume, or else by adding it to `transfer`."""
    source.check_writable()
    if source.volume is not None:
        source = replace(source, path=path_to_remove(source.volume, source.path))
    if source.path.endswith("/"):
        source.stat(follow=False)  # This raises unless the path is a directory.
    named = replace(source, path=source.path.removesuffix("/"))
    if not named.name:
        raise InvalidArgument("a root, '.' or '..' cannot be moved: name its entries instead")
    target = destination.target_of(named)
    if source.volume is not None and source.is_in_volume_of(target):
        destination.take(target)
        if transfer.overwrite:
            destination.check_link(source, target)
        source.volume.rename(source.path, target.path, if_absent=not transfer.overwrite)
    elif not source.name:
        if source.volume is None and Path(named.path).is_symlink():
            raise NotADirectory("it is a symbolic link: leave out the '/' to act on the link")
        _copy_tree(transfer, source, source.stat(follow=False), destination, target)
    else:
        copy_source(transfer, source, destination, recursive=True)


def _copy_stream(transfer: Transfer, chunks: Iterable[bytes], target: Location) -> None:
    item = Item(target.name, "file")
    target.parent().write(item, transfer.counting(chunks), overwrite=transfer.overwrite)
    transfer.advance(1, 0)


def _copy_tree(
    transfer: Transfer,
    source: Location,
    top: Item,
    destination: Destination,
    target: Location,
    *,
    name: str = "",
    follow: bool = False,
) -> None:
    """Adds a tree to `transfer`. `name` is the source's last component as the user wrote it."""
    _check_apart(destination.aliases, source, target)
    found = target.existing(follow=not (transfer.move and target.name))
    if found is not None and found.kind != "directory":
        raise NotADirectory(f"a directory cannot replace the file {target}")
    origin, into = source.as_root(), target.as_root()
    # A destination that exists keeps its own attributes.
    top = replace(top, path="") if found is None else Item("", "directory")
    transfer.add(Copy(origin, top, into, ""))
    may_replace = transfer.overwrite and found is not None and not transfer.move
    exclusions = destination.exclusions.below(name)
    items = exclusions.walk(origin, transfer.failures.add)
    if follow:
        items = _dereferenced(transfer, origin, items)
    if found is not None and _resumes(transfer, origin, into):
        changes = bucket_sync.changed(origin, into, items, _visible(into, exclusions))
        items = (item for _, item in changes)
    for item in items:
        copy = Copy(origin, item, into, item.path, is_in_moved_tree=transfer.move)
        with transfer.failures.catching(origin.name(item.path)):
            if item.kind == "symlink" and may_replace:
                destination.check_link(source.child(item.path), target.child(item.path))
            transfer.add(copy)


def _resumes(transfer: Transfer, source: Store, destination: Store) -> bool:
    """Returns whether files that an earlier run copied are skipped instead of causing an error."""
    return not transfer.overwrite and bucket_sync.has_bucket(source, destination)


def _visible(store: Store, exclusions: Exclusions) -> Iterator[Item]:
    """Lists a destination, and ignores errors. That is safe because this copy never overwrites, so
    a file that the listing misses is not harmed."""
    with suppress(PermissionDenied):
        yield from exclusions.walk(store, lambda _name, _error: None)


def _dereferenced(transfer: Transfer, store: Store, items: Iterator[Item]) -> Iterator[Item]:
    for item in items:
        with transfer.failures.catching(store.name(item.path)):
            yield _linked_file(store, item) if item.kind == "symlink" else item


def _check_apart(aliases: Aliases, source: Location, target: Location) -> None:
    """Raises InvalidArgument if the copy of a tree would write into that tree."""
    if any(aliases.path_within(part, target) is not None for part in aliases.parts_of(source)):
        raise InvalidArgument(f"a directory cannot be copied into itself, at {target}")
    if (path := aliases.path_within(target, source)) and source.child(path).existing():
        raise InvalidArgument(f"the copy of {source.child(path)} would overwrite the source")


def _linked_file(store: Store, link: Item) -> Item:
    """Returns the file that a link points to. A directory is refused, as it could form a cycle."""
    try:
        item = store.stat(link.path, follow=True)
    except (NotFound, FileNotFoundError):
        raise NotFound(f"it is a symbolic link to {link.target}, which does not exist") from None
    if item.kind == "directory":
        raise IsADirectory("it is a symbolic link to a directory: copy that directory by itself")
    return item
