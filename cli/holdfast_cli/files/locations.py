"""Turns the arguments of `cp`, `mv` and `sync` into stores."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

from holdfast import Cluster, Volume
from holdfast.buckets import Bucket, is_bucket_url, open_bucket, split_bucket_url
from holdfast.errors import InvalidArgument, NotFound, PermissionDenied
from holdfast.exports import check_may_leave
from holdfast_cli.files import links
from holdfast_cli.files.bucket_store import BucketStore
from holdfast_cli.files.local_store import LocalStore
from holdfast_cli.files.name_guard import NameGuard
from holdfast_cli.files.store import Item, Store, is_url, parse_url, url_of
from holdfast_cli.files.volume_store import VolumeStore


@dataclass(frozen=True, slots=True)
class Location:
    """A path in a volume, in a bucket, or else on this machine.

    The kernel follows the symbolic links in a local path. Those in a volume's path are followed
    only by `followed`, `in_real_directory` and `as_destination`.
    """

    volume: Volume | None
    path: str
    durable: bool = False
    """Whether local writes are synced."""
    guard: NameGuard | None = None
    """The guard for writes to a volume, or None elsewhere. Derived locations share it."""
    bucket: Bucket | None = None
    checksums: bool = True
    """Whether what is read from a bucket is checked against its ETag."""

    @classmethod
    def parse(cls, cluster: Callable[[], Cluster], text: str, *, durable: bool = False) -> Location:
        """Parses a local path or a volume's URL. Raises InvalidArgument, NotFound."""
        if not text:
            raise InvalidArgument("a path is empty: write . for the current directory")
        if not is_url(text):
            return cls(None, text, durable)
        url = parse_url(text)
        volume = cluster().volume(url.volume)
        return cls(volume, url.path, guard=NameGuard(volume))

    @property
    def is_local(self) -> bool:
        return self.volume is None and self.bucket is None

    def __str__(self) -> str:
        if self.bucket is not None:
            return self.bucket.url + self.path
        return self.path if self.volume is None else url_of(self.volume.name, self.path)

    @property
    def name(self) -> str:
        """The last component. It is empty if the path can only mean a directory, as "a/" does."""
        name = self.path.rpartition("/")[2]
        return "" if name in (".", "..") else name

    @property
    def prefix(self) -> str:
        """The path with a final "/", unless it is empty."""
        return self.path if self.path[-1:] in ("", "/") else f"{self.path}/"

    def child(self, name: str) -> Location:
        return replace(self, path=self.prefix + name)

    def followed(self, *, to_write: bool = False) -> Location:
        """Returns the location with all links resolved. Raises NotFound, PermissionDenied."""
        if self.volume is None:
            return self
        return replace(self, path=links.followed(self.volume, self.path, to_write=to_write))

    def in_real_directory(self, *, to_write: bool = False) -> Location:
        """Returns the location with the links in its parent directories resolved."""
        if self.volume is None:
            return self
        path = links.in_real_directory(self.volume, self.path, to_write=to_write)
        return replace(self, path=path)

    def as_destination(self) -> Location:
        """Returns where a copy to this path goes. If the path is a link to a directory, that is the
        directory. Any other link is not followed.

        Raises NotADirectory if a file is in the way, and the errors of `followed`.
        """
        self.check_writable()
        if self.bucket is not None:
            # Fail now if the bucket is missing, instead of treating it as a new directory.
            with suppress(PermissionDenied):
                self.bucket.first(self.path)
        if self.guard is None:
            return self
        real = self.in_real_directory(to_write=True)
        if (found := real.existing()) and found.kind == "symlink" and self._leads_to_directory():
            real = self.followed(to_write=True)
        self.guard.check(real.path.removesuffix(real.name))
        return real

    def _leads_to_directory(self) -> bool:
        with suppress(NotFound, PermissionDenied):
            return self.followed().stat(follow=False).kind == "directory"
        return False

    def as_root(self) -> Store:
        return self._store(self.prefix)

    def parent(self) -> Store:
        return self._store(self.path.removesuffix(self.name))

    def _store(self, root: str) -> Store:
        if self.bucket is not None:
            return BucketStore(self.bucket, root, checksums=self.checksums)
        if self.volume is None:
            return LocalStore(Path(root), durable=self.durable)
        assert self.guard is not None, "`parse` gives every location in a volume a guard"
        return VolumeStore(self.volume, root, self.guard)

    def stat(self, *, follow: bool) -> Item:
        """Returns the entry at this location. Raises NotFound, OSError."""
        item = self.parent().stat(self.name, follow=follow)
        if not self.name and item.kind != "directory":
            raise InvalidArgument(f"{self} is not a directory")
        return item

    def existing(self, *, follow: bool = True) -> Item | None:
        """Returns the entry here, or None if it is missing or the caller lacks permission to see
        it.

        `follow` applies only to local symbolic links.
        """
        try:
            return self.stat(follow=follow and self.volume is None)
        except (NotFound, FileNotFoundError, PermissionDenied):
            return None

    def is_in_volume_of(self, other: Location) -> bool:
        return bool(self.volume and other.volume and self.volume.name == other.volume.name)

    def check_may_go_to(self, destination: Location) -> None:
        """Raises PermissionDenied for a copy to a bucket that a residency policy forbids."""
        if self.volume is not None and destination.bucket is not None:
            check_may_leave(self.volume)

    def check_writable(self) -> None:
        """Raises InvalidArgument for a snapshot."""
        if self.volume is not None and self.volume.is_snapshot:
            raise InvalidArgument(f"{self.volume.name} is a snapshot, which is read-only")


class Locations:
    """Parses the arguments of a command that takes buckets too."""

    def __init__(self, cluster: Callable[[], Cluster], *, checksums: bool) -> None:
        self._cluster, self._checksums = cluster, checksums
        self._open_bucket = cache(open_bucket)

    def parse(self, text: str) -> Location:
        """Parses a path or URL. `file://` is treated as a local path, to keep links and modes."""
        if not is_bucket_url(text):
            return Location.parse(self._cluster, text)
        root, path = split_bucket_url(text)
        if root == "file://":
            return Location(None, f"/{path}")
        return Location(None, path, bucket=self._open_bucket(root), checksums=self._checksums)


def check_one_is_url(source: str, destination: str) -> None:
    """Raises InvalidArgument if both are local, which usually means that a scheme was forgotten."""
    for text in filter(is_bucket_url, (source, destination)):
        split_bucket_url(text)  # Refuse a URL with credentials before an error message prints it.
    if not is_url(source) and not is_url(destination):
        raise InvalidArgument(
            f"{source} and {destination} are both local: write one as holdfast://VOLUME/PATH"
        )
