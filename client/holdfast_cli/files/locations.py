"""Turns the arguments of `cp`, `mv` and `sync` into stores."""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path

from holdfast import Cluster, Volume
from holdfast.errors import InvalidArgument, NotFound, PermissionDenied
from holdfast_cli.files.local_store import LocalStore
from holdfast_cli.files.store import Item, Store, is_url, parse_url, url_of
from holdfast_cli.files.volume_store import VolumeStore


@dataclass(frozen=True, slots=True)
class Location:
    """A path in a volume, or on this machine if `volume` is None."""

    volume: Volume | None
    path: str
    durable: bool = False
    """Whether local writes are synced."""

    @classmethod
    def parse(cls, cluster: Cluster, text: str, *, durable: bool = False) -> Location:
        """Opens the volume of a URL. Raises InvalidArgument, NotFound."""
        if not text:
            raise InvalidArgument("a path is empty: write . for the current directory")
        if not is_url(text):
            return cls(None, text, durable)
        url = parse_url(text)
        return cls(cluster.volume(url.volume), url.path)

    def __str__(self) -> str:
        return self.path if self.volume is None else url_of(self.volume.name, self.path)

    @property
    def name(self) -> str:
        """The last component. It is empty if the path can only mean a directory, as "a/" does."""
        name = self.path.rpartition("/")[2]
        return "" if name in (".", "..") else name

    @property
    def prefix(self) -> str:
        """The path as that of a directory."""
        return self.path if self.path[-1:] in ("", "/") else f"{self.path}/"

    def child(self, name: str) -> Location:
        """Returns an entry of this directory."""
        return replace(self, path=self.prefix + name)

    def as_root(self) -> Store:
        """Returns the store of this directory."""
        return self._store(self.prefix)

    def parent(self) -> Store:
        """Returns the store in which this location has the path `name`."""
        return self._store(self.path.removesuffix(self.name))

    def _store(self, root: str) -> Store:
        if self.volume is None:
            return LocalStore(Path(root), durable=self.durable)
        return VolumeStore(self.volume, root)

    def stat(self, *, follow: bool) -> Item:
        """Describes what is here. Raises NotFound, OSError."""
        item = self.parent().stat(self.name, follow=follow)
        if not self.name and item.kind != "directory":
            raise InvalidArgument(f"{self} is not a directory")
        return item

    def existing(self, *, follow: bool = True) -> Item | None:
        """Describes a destination. Returns None if it is missing, or the key may only write.

        `follow` applies to local links.
        """
        try:
            return self.stat(follow=follow and self.volume is None)
        except (NotFound, FileNotFoundError, PermissionDenied):
            return None

    def is_in_volume_of(self, other: Location) -> bool:
        """Returns whether both are in the same volume."""
        return bool(self.volume and other.volume and self.volume.name == other.volume.name)

    def check_writable(self) -> None:
        """Raises InvalidArgument for a snapshot."""
        if self.volume is not None and self.volume.is_snapshot:
            raise InvalidArgument(f"{self.volume.name} is a snapshot, which is read-only")


def check_one_is_url(source: str, destination: str) -> None:
    """Raises InvalidArgument if both are local, which usually means that a scheme was forgotten."""
    if not is_url(source) and not is_url(destination):
        raise InvalidArgument(
            f"{source} and {destination} are both local: write one as holdfast://VOLUME/PATH"
        )
