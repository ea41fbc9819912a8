"""The only writer of the home site, who keeps the model of all that it has written."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import PurePath
from random import Random

import holdfast
from tests.chaos.file_changes import random_change
from tests.chaos.recovery.model import Contents, Identifier, Item, Model

REPLICATED, CODED = "mirrored", "coded"
VOLUMES = {REPLICATED: "mirror:2", CODED: "ec:2+2"}
TOPIC = "log"
LIFETIME_S = 3_000
"""Of records, keys and the backup: longer than a round, and shorter than any jump of a clock."""
_READERS = 8
_LEASES_MAX = 5
_PARTITIONS = 4
_RECORD_SIZES = (20, 2_000, 40_000)
_CHANGES = 4
_SNAPSHOTS_MAX = 2


class User:
    def __init__(self, cluster: holdfast.Cluster) -> None:
        self.cluster = cluster
        self.model = Model()
        self._numbers = itertools.count(1)
        self.volumes = {name: self.create_volume(name, it) for name, it in VOLUMES.items()}
        self.topic = cluster.topic(
            TOPIC,
            create=True,
            partitions=_PARTITIONS,
            redundancy=VOLUMES[REPLICATED],
            retention_ms=LIFETIME_S * 1000,
        )

    def create_volume(self, name: str, redundancy: str) -> holdfast.Volume:
        self.model.trees[name] = {}
        return self.cluster.volume(name, create=True, redundancy=redundancy)

    def new_name(self, prefix: str) -> str:
        return f"{prefix}-{next(self._numbers)}"

    def put(self, volume: str, path: str, content: bytes) -> holdfast.Entry:
        entry = self.cluster.volume(volume).put(path, content)
        self.model.trees[volume][path] = content
        return entry

    def work(self, random: Random) -> None:
        """Changes files, replaces a snapshot of each volume, and appends to every partition."""
        for name, volume in self.volumes.items():
            for _ in range(_CHANGES):
                self._change(random, volume)
            self.put(name, self.new_name("file"), random.randbytes(50_000))
            snapshots = [it for it in self.model.trees if it.startswith(f"{name}@")]
            if len(snapshots) == _SNAPSHOTS_MAX:
                self._delete_snapshot(random.choice(snapshots))
            snapshot = volume.snapshot(self.new_name("snapshot"))
            self.model.trees[snapshot.name] = dict(self.model.trees[name])
        values = [random.randbytes(random.choice(_RECORD_SIZES)) for _ in range(2 * _PARTITIONS)]
        records = [holdfast.Record(it, partition=n % _PARTITIONS) for n, it in enumerate(values)]
        for value, at in zip(values, self.topic.produce_many(records), strict=True):
            self.model.records[f"{TOPIC}/{at.partition}", at.offset] = value

    def _change(self, random: Random, volume: holdfast.Volume) -> None:
        tree, folder = self.model.trees[volume.name], "work/"
        inside = {at.removeprefix(folder): tree.pop(at) for at in list(tree) if folder in at}
        change = random_change(random, volume, folder, inside)
        change.call()
        tree |= {folder + path: content for path, content in change.result.items()}

    def _delete_snapshot(self, name: str) -> None:
        volume, _, snapshot = name.partition("@")
        self.volumes[volume].delete_snapshot(snapshot)
        del self.model.trees[name]

    def delete(self, items: Iterable[Item]) -> None:
        """A file of a snapshot takes the snapshot along, and a record those before it."""
        for name, at in sorted(items):
            if isinstance(at, int):
                self.topic.delete_records(int(name.partition("/")[2]), at + 1)
                for offset in [it for log, it in self.model.records if log == name]:
                    if int(offset) <= at:
                        del self.model.records[name, offset]
            elif "@" not in name:
                self.cluster.volume(name).delete(at)
                del self.model.trees[name][at]
            elif name in self.model.trees:
                self._delete_snapshot(name)

    def read_everything(self) -> Contents:
        found = read_volumes(self.cluster, self.cluster.volumes())
        with ThreadPoolExecutor(_PARTITIONS) as pool:
            for records in pool.map(self._read_partition, range(_PARTITIONS)):
                found |= records
        return found

    def _read_partition(self, partition: int) -> Contents:
        log = f"{TOPIC}/{partition}"
        try:
            return _leased(partial(self._read_records, partition))
        except holdfast.Corrupt:  # Each read of lost data retries for a while, so they overlap.
            offsets = [int(at) for name, at in self.model.records if name == log]
            with ThreadPoolExecutor(_READERS) as pool:
                parts = list(pool.map(partial(self._read_record, partition), offsets))
            return {item: value for part in parts for item, value in part.items()}

    def _read_record(self, partition: int, offset: int) -> Contents:
        try:
            return _leased(partial(self._read_records, partition, offset, offset + 1))
        except holdfast.Corrupt:
            return {(f"{TOPIC}/{partition}", offset): None}

    def _read_records(self, partition: int, *offsets: int) -> Contents:
        records = self.topic.read(partition, *offsets)
        return {(f"{TOPIC}/{partition}", it.offset or 0): it.value for it in records}

    def identifiers(self) -> set[Identifier]:
        """Those of the volumes' directories and change logs, and the offsets of the records."""
        found: set[Identifier] = {("offset", log, offset) for log, offset in self.model.records}
        for name, volume in self.volumes.items():
            # A directory that a put creates on its way has no change of its own.
            folders = {
                f"{up}/" for at in self.model.trees[name] for up in PurePath(at).parents[:-1]
            }
            found |= {("inode", name, it.inode) for it in volume.batch.stat(sorted(folders))}
            for change in volume.changes():
                issued = {"position": change.position, "inode": change.inode, "ETag": change.etag}
                found |= {(kind, name, value) for kind, value in issued.items() if value}
        return found


def _leased(read: Callable[[], Contents]) -> Contents:
    """Starts a read again whose short lease ran out while it waited for lost chunks."""
    for _ in range(_LEASES_MAX - 1):
        with suppress(holdfast.Expired):
            return read()
    return read()


def read_volumes(cluster: holdfast.Cluster, names: Sequence[str]) -> dict[Item, bytes | None]:
    """Reads every file of the volumes and of their snapshots."""
    views = [it.name for name in names for it in cluster.volume(name).snapshots()]
    with ThreadPoolExecutor(_READERS) as pool:
        parts = list(
            pool.map(_leased, [partial(_read_volume, cluster, it) for it in (*names, *views)])
        )
    return {item: value for part in parts for item, value in part.items()}


def _read_volume(cluster: holdfast.Cluster, name: str) -> dict[Item, bytes | None]:
    volume, found = cluster.volume(name), {}
    paths = [entry.path for entry in volume.list(recursive=True)]
    for path, got in zip(paths, volume.batch.get(paths, return_exceptions=True), strict=True):
        if isinstance(got, Exception) and not isinstance(got, holdfast.Corrupt):
            raise got
        found[name, path] = None if isinstance(got, Exception) else got
    return found
