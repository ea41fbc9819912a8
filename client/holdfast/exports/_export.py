"""Exports a volume: chooses its snapshot and base, writes a state, and cleans up."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any

from holdfast._cluster import Cluster
from holdfast._volumes.volume import Volume
from holdfast.errors import (
    AlreadyExists,
    Corrupt,
    FailedPrecondition,
    HoldfastError,
    InvalidArgument,
    NotFound,
)
from holdfast.exports._format import State, sha256
from holdfast.exports._policy import check_may_leave, check_whole_access, has_lost
from holdfast.exports._repository import Repository, check_url
from holdfast.exports._upload import REQUESTS_MAX, Upload
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.objects.export_marks import EXPORT_PREFIX, ExportMark
from holdfast_kvstore.objects.limits import STORED_PATH_BYTES_MAX
from holdfast_kvstore.objects.names import shortened, split_volume_name
from holdfast_proto import namespace_pb2 as ns

KEEP_DEFAULT, KEEP_MAX = 7, 1000
_LINE_BYTES = 100
"""Roughly what an entry takes in a compressed manifest."""


@dataclass(frozen=True, slots=True)
class ExportReport:
    """The outcome of `export_volume`."""

    state: State
    is_full: bool
    """Whether all files were read, not only those that have changed."""
    sent_bytes: int
    """The bytes of file data that were uploaded, without what the store already had."""


def export_volume(
    cluster: Cluster,
    name: str,
    url: str,
    *,
    keep: int | None = None,
    max_age_s: int | None = None,
    full: bool = False,
    adopt: bool = False,
    plaintext: bool = False,
    progress: Callable[[int], None] = lambda _: None,
) -> ExportReport:
    """Exports a snapshot of a volume to `url` as a new state, and deletes states beyond `keep`.

        report = export_volume(cluster, "datasets", "s3://backups/datasets")

    Args:
        cluster: Its key must be able to read, list and manage the whole volume.
        name: A volume, of which a snapshot is taken, or `volume@snapshot`.
        url: A folder of an object store that only this export uses.
        keep: The number of states to keep, including the new one. The default is the previous
            value, or 7 for a new export.
        max_age_s: From now on, the cluster reports a problem if the newest state exceeds this age.
        full: Send all data again and trust nothing in the store, as after damage to the export.
        adopt: Continue the export even if it is of another volume, or has changes that a restore
            has undone.
        plaintext: Begin or adopt an export although the cluster is encrypted and the export is not.
        progress: Is called with the number of bytes read since its previous call.

    Raises:
        PermissionDenied: The key has prefixes, or a residency policy forbids exports.
        FailedPrecondition: The URL is in this cluster or is used for something else, a concurrent
            export committed first, or `plaintext` is needed.
        Corrupt: A file of the volume is lost, or the export is damaged.
    """
    if keep is not None:
        check_integer("keep", keep, 1, KEEP_MAX)
    check_url(url)
    volume_name, snapshot_name = split_volume_name(name)
    export = _Export(cluster, volume_name, url)
    given = cluster.volume(name) if snapshot_name else None
    export.check_allowed()
    if max_age_s is not None:
        check_integer("max_age_s", max_age_s, 1, 2**40)
        export.expect(max_age_s)
    repository = Repository(url)
    export.check_outside(repository)
    previous = repository.newest()
    if not plaintext and (previous is None or adopt):
        export.check_unencrypted(repository)
    if previous is None:
        repository.begin()
    else:
        if not adopt:
            export.check_continues(previous, repository.url)
        # Prune before adding a state. If deletes keep failing, each retry would otherwise add a
        # state, and the new states would displace the older ones that should be kept.
        repository.prune(previous)
        if not full:
            repository.check_manifests(previous)
    run = _Run(export, repository, keep or (previous.keep if previous else KEEP_DEFAULT), progress)
    if full and given is None:
        export.delete_snapshots(previous.snapshot if previous else "")
    elif given is None and (interrupted := export.interrupted(previous)) is not None:
        # Finish the interrupted snapshot first, which reuses the objects that were already sent.
        first = run.add_state(interrupted, previous, False)
        second = run.add_state(export.take_snapshot(first.state), first.state, False)
        return ExportReport(second.state, first.is_full, first.sent_bytes + second.sent_bytes)
    return run.add_state(given or export.take_snapshot(previous), previous, full)


def forget_export(cluster: Cluster, name: str, url: str) -> None:
    """Deletes the snapshots that a volume keeps for an export, and ends the reports of its age.

    `url` can also be the hash that such a report shows. The export itself stays. Raises NotFound if
    the volume keeps nothing for this export.
    """
    export = _Export(cluster, name, url)
    had_mark = export.mark() is not None
    if not export.delete_snapshots() and not had_mark:
        raise NotFound(f"volume {name!r} keeps nothing for an export to that URL")
    export.put_mark(None)


class _Export:
    """What a volume keeps for its export to one URL: snapshots, and the export's age."""

    def __init__(self, cluster: Cluster, name: str, url: str) -> None:
        self._cluster, self.volume = cluster, cluster.volume(name)
        self.volume_id = self.volume.global_id
        tag = url if re.fullmatch("[0-9a-f]{12}", url) else sha256(url.rstrip("/").encode())[:12]
        self._stem, self._property = f"export-{tag}-", EXPORT_PREFIX + tag

    def check_allowed(self) -> None:
        """Raises unless the volume may be exported, is complete, and is wholly readable."""
        check_may_leave(self.volume)
        check_whole_access(self.volume, "read", "list")
        if self.volume.info().is_importing:
            raise FailedPrecondition(
                f"the import of volume {self.volume.name!r} is unfinished: run it again first"
            )

    def check_outside(self, repository: Repository) -> None:
        """Raises FailedPrecondition if the store is an S3 gateway of the volume's own cluster."""
        if repository.bucket.volume_id.partition("-")[0] == self.volume_id.partition("-")[0]:
            raise FailedPrecondition(
                f"{repository.url} is in this cluster, and would be lost with it: set "
                "AWS_ENDPOINT_URL and the credentials to those of another store"
            )

    def check_unencrypted(self, repository: Repository) -> None:
        """Raises FailedPrecondition if the export would undo the cluster's encryption."""
        if self.volume.info().is_encrypted:
            raise FailedPrecondition(
                f"the cluster is encrypted, and an export is not: make sure that {repository.url} "
                "protects it, and then pass --plaintext once"
            )

    def check_continues(self, previous: State, url: str) -> None:
        """Raises FailedPrecondition if `previous` is of another volume, or has changes that this
        volume has lost. The export may then be the only copy of that data."""
        if previous.volume_id != self.volume_id:
            raise FailedPrecondition(
                f"{url} holds the export of another volume, named {previous.volume!r}: "
                "choose another URL, or pass --adopt to continue it with this volume"
            )
        if has_lost(self.volume, previous.position):
            raise FailedPrecondition(
                f"state {previous.number} of {url} has changes that volume {self.volume.name!r} "
                "lost when the metadata was restored: import that state under another name to "
                "save them, and then pass --adopt to continue with this volume"
            )

    def settings(self) -> dict[str, Any]:
        """Returns the volume's current settings, because snapshots have none."""
        info, settings = self.volume.info(), asdict(self.volume.objects.settings())
        for name in [it for it in settings["properties"] if it.startswith(EXPORT_PREFIX)]:
            del settings["properties"][name]
        names = ("redundancy", "quota_bytes", "quota_files", "changes_kept", "audit")
        return settings | {name: getattr(info, name) for name in names}

    def mark(self) -> ExportMark | None:
        """Returns the volume property that records the export's time and allowed age, or None."""
        return ExportMark.parse(self.volume.objects.settings().properties.get(self._property, ""))

    def put_mark(self, mark: ExportMark | None) -> None:
        self.volume.objects.configure(properties={self._property: mark and mark.encode()})

    def expect(self, max_age_s: int) -> None:
        """Records the allowed age. Call it before using the store, so that the cluster reports an
        overdue export even if the store fails."""
        old = self.mark()
        new = ExportMark(old.time_ms if old else int(1000 * time.time()), max_age_s)
        if new != old:
            self.put_mark(new)

    def _open(self, snapshot: str) -> Volume | None:
        with suppress(NotFound):
            return self._cluster.volume(f"{self.volume.name}@{snapshot}")
        return None

    def _next_name(self, previous: State | None) -> str:
        return f"{self._stem}{previous.number + 1 if previous else 1}"

    def interrupted(self, previous: State | None) -> Volume | None:
        """Returns the snapshot of an earlier attempt at the next state."""
        return self._open(self._next_name(previous))

    def take_snapshot(self, previous: State | None) -> Volume:
        name = self._next_name(previous)
        self.delete_snapshots(name, previous.snapshot if previous else "")
        with suppress(AlreadyExists):
            return self.volume.snapshot(name)
        return self._cluster.volume(f"{self.volume.name}@{name}")

    def base(self, previous: State | None) -> Volume | None:
        """Returns the snapshot of `previous`, or None if it was deleted or replaced."""
        if previous is None or previous.volume_id != self.volume_id:
            return None
        found = self._open(previous.snapshot)
        return found if found is not None and found._id == previous.snapshot_id else None

    def delete_snapshots(self, *kept: str, up_to: float = float("inf")) -> int:
        """Deletes snapshots that were taken for this export, and returns how many."""
        names = (info.name.partition("@")[2] for info in self.volume.snapshots())
        own = (re.fullmatch(rf"{self._stem}(\d+)", name) for name in names if name not in kept)
        obsolete = [it[0] for it in own if it and int(it[1]) <= up_to]
        for name in obsolete:
            with suppress(NotFound):
                self.volume.delete_snapshot(name)
        return len(obsolete)


@dataclass(slots=True)
class _Run:
    export: _Export
    repository: Repository
    keep: int
    progress: Callable[[int], None]
    _replaced_bytes: int = 0

    def add_state(self, snapshot: Volume, previous: State | None, full: bool) -> ExportReport:
        """Writes and commits the state after `previous`, and deletes what has become obsolete."""
        export, number = self.export, previous.number + 1 if previous else 1
        with ThreadPoolExecutor(REQUESTS_MAX) as pool:
            upload = Upload(self.repository, number, previous, pool, self.progress)
            if full:
                upload.reuse_nothing()
            try:
                state = self._write(upload, number, snapshot, previous, full)
            except (Corrupt, InvalidArgument):
                # Drop the snapshot, or every later attempt would fail on the same file.
                export.delete_snapshots(previous.snapshot if previous else "", up_to=number)
                raise
        check_may_leave(export.volume)
        self.repository.commit(state)
        try:
            if mark := export.mark():
                export.put_mark(mark._replace(time_ms=state.time_ms))
            export.delete_snapshots(state.snapshot, up_to=number)
            self.repository.bucket.delete(upload.leftovers)
            self.repository.prune(state)
        except HoldfastError as error:
            raise FailedPrecondition(
                f"state {number} is exported, but cleaning up has failed: {error.message}"
            ) from error
        return ExportReport(state, state.last_full == number, upload.sent_bytes)

    def _write(
        self, upload: Upload, number: int, snapshot: Volume, previous: State | None, full: bool
    ) -> State:
        info, base = snapshot.info(), None if full else self.export.base(previous)
        position = self.export.volume.info().position
        # Only a full export frees obsolete objects. It is due once half of the data was replaced.
        whole_bytes = info.used_bytes + _LINE_BYTES * info.files
        if base is not None and previous and previous.replaced_bytes <= whole_bytes // 2:
            self._replaced_bytes, last_full = previous.replaced_bytes, previous.last_full
            manifests, paths = previous.manifests, self._changed(base, snapshot)
        else:
            self._replaced_bytes, last_full = 0, number
            manifests, paths = [], _all_paths(snapshot)
            upload.reuse_earlier_objects()
        entries = upload.entries(snapshot, _with_directories(paths))
        manifests = [*manifests, self.repository.write_manifest(number, entries)]
        kept = [*previous.earlier, previous.number] if previous else []
        return State(
            number=number,
            volume=self.export.volume.name,
            volume_id=self.export.volume_id,
            snapshot=info.name.partition("@")[2],
            snapshot_id=snapshot._id,
            position=position,
            time_ms=info.created_at_ms,
            files=info.files,
            used_bytes=info.used_bytes,
            settings=self.export.settings(),
            manifests=self._compacted(number, manifests),
            last_full=last_full,
            replaced_bytes=self._replaced_bytes,
            keep=self.keep,
            earlier=kept[max(0, len(kept) + 1 - self.keep) :],
        )

    def _changed(self, base: Volume, snapshot: Volume) -> Iterator[str]:
        self._replaced_bytes += _LINE_BYTES  # Every manifest has an entry for the root.
        for difference in base.diff(snapshot, renames=False):
            if difference.before is not None:
                self._replaced_bytes += _LINE_BYTES + difference.before.size
            yield difference.path

    def _compacted(self, number: int, manifests: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Merges the newest manifests until each has over twice the entries of all later ones.

        The number of manifests thus grows only logarithmically. The first is never rewritten.
        """
        first, count = len(manifests) - 1, manifests[-1]["entries"]
        while first > 1 and manifests[first - 1]["entries"] <= 2 * count:
            first -= 1
            count += manifests[first]["entries"]
        if first == len(manifests) - 1:
            return manifests
        merged = self.repository.merged(manifests[first:])
        return [*manifests[:first], self.repository.write_manifest(number, merged)]


def _all_paths(snapshot: Volume) -> Iterator[str]:
    query = ns.ReadOperation(kind=ns.ReadOperation.LIST, volume=snapshot._id, recursive=True)
    return (entry.path for page in snapshot._namespace.pages(query) for entry in page.entries)


def _with_directories(paths: Iterable[str]) -> Iterator[str]:
    """Yields sorted paths with the root and their ancestors, whose times may have changed."""
    yield (last := "")
    for path in filter(None, paths):
        assert path > last, "listings and differences are in the order of their paths"
        if len(path.encode()) > STORED_PATH_BYTES_MAX:
            raise InvalidArgument(
                f"cannot export {shortened(path)}, which is longer than {STORED_PATH_BYTES_MAX} "
                "bytes: move a directory above it to a shorter path, or delete that directory"
            )
        end = 0
        while 0 < (end := path.find("/", end) + 1) < len(path):
            if path[:end] > last:
                yield path[:end]
        yield (last := path)
