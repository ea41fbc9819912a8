"""An open volume: its uploads, snapshots and clones, and the asyncio form of its calls."""

from __future__ import annotations

import builtins
from collections.abc import AsyncIterator, Callable, Iterator
from functools import cached_property, partial
from typing import Any, Unpack

from holdfast._kv.space import Space
from holdfast._memory.region import Region
from holdfast._meta import metadata_methods as methods
from holdfast._volumes.aio import awaitable
from holdfast._volumes.batch import VolumeBatch
from holdfast._volumes.check import check_volume
from holdfast._volumes.namespace import Namespace, set_audit_level, volume_request
from holdfast._volumes.objects.listing import archived_versions
from holdfast._volumes.objects.objects import Objects
from holdfast._volumes.operations import Attributes, write_operation
from holdfast._volumes.posix.posix import Posix
from holdfast._volumes.prefetch import Prefetch, PrefetchReport
from holdfast._volumes.reencoding import set_redundancy
from holdfast._volumes.review import Review
from holdfast._volumes.undelete import Select, undelete, unix_ns, wait_for_sweep
from holdfast._volumes.uploads import Upload, scan_uploads
from holdfast._volumes.values import (
    FOLLOW_S,
    Change,
    CheckReport,
    Entry,
    VolumeInfo,
    info_of,
    oldest_first,
)
from holdfast.errors import (
    FailedPrecondition,
    NotFound,
)
from holdfast_kvstore.checks import check_integer, lifetime_ms
from holdfast_kvstore.metadata.calls import Method
from holdfast_kvstore.objects.names import check_volume_name, encode_prefix
from holdfast_proto import namespace_pb2 as ns


class Volume(Review):
    """A tree of files, or a read-only snapshot of one. `Cluster.volume` returns it.

        volume = cluster.volume("datasets", create=True)
        volume.put("a/b.bin", b"bytes")
        [entry.path for entry in volume.list("a/", recursive=True)]

    It is thread-safe. Every call is linearizable, and a change is durable when its call returns.
    `volume.batch` has calls on many files, and `volume.aio` has the asyncio forms.

    A path has up to 1,024 bytes, does not start with "/", and has no component "." or "..".

    Raises:
        InvalidArgument: An argument is invalid.
        NotFound: The path does not exist, or the volume was deleted.
        PermissionDenied: The access key does not permit the call.
        QuotaExceeded, StorageFull: A quota is reached, or the cluster is full.
        FailedPrecondition: A snapshot cannot be changed.
        OutcomeUnknown: The metadata cluster did not respond to a change, which may have been
            applied. After any other error, nothing has changed.
        Unavailable, DeadlineExceeded: The cluster did not respond in time.
        Corrupt: More data nodes have lost a chunk than the redundancy tolerates.
    """

    @cached_property
    def name(self) -> str:
        """`volume`, or `volume@snapshot`."""
        return info_of(self._record).name

    @property
    def redundancy(self) -> str:
        """The redundancy as of the last `info` or `update`: "single", "mirror:N" or "ec:K+M"."""
        return self._record.redundancy

    @property
    def is_snapshot(self) -> bool:
        """Whether this is a read-only snapshot."""
        return bool(self._record.snapshot)

    @cached_property
    def batch(self) -> VolumeBatch:
        """Calls on many files at once."""
        return VolumeBatch(self._reader, self._writer)

    @cached_property
    def aio(self) -> VolumeAio:
        """The volume's calls as coroutines, for asyncio."""
        return VolumeAio(self, self._namespace)

    @cached_property
    def objects(self) -> Objects:
        """The volume's files as S3 objects, with versions and lifecycle rules."""
        return Objects(self._reader, self._writer)

    @cached_property
    def posix(self) -> Posix:
        """The volume's files with POSIX semantics, for mounts: inodes, updates and locks."""
        return Posix(self._reader, self._writer)

    def allocate(self, nbytes: int) -> Region:
        """Allocates shared memory for `read_into` and `put`. See `Space.allocate`."""
        return self._data_space().allocate(nbytes)

    def register(self, buffer: Any) -> Region:
        """Registers existing memory for `read_into` and `put`. See `Space.register`."""
        return self._data_space().register(buffer)

    def preregister(self, region: Region) -> Region:
        """Registers a region with this cluster's RDMA devices. See `Space.preregister`."""
        return self._data_space().preregister(region)

    def _data_space(self) -> Space:
        try:
            return self._namespace.space(self._record.spaces[-1])
        except NotFound:  # The redundancy may have changed since the volume was opened.
            record = self._namespace.call(methods.DESCRIBE_VOLUME, self._request())
            return self._namespace.space(record.spaces[-1])

    def undelete(
        self, path: str = "", *, since: float | None = None, select: Select | None = None
    ) -> int:
        """Brings back what was deleted while versioning was on, and returns the number of paths.

            volume.delete("runs/42", recursive=True)
            volume.undelete("runs/42")

        It replaces nothing, and needs the actions `list`, and `create` or `write`. It is not
        atomic: after an error, call it again.

        Args:
            path: A file or directory; by default the whole volume.
            since: Undo all deletes from this Unix time on. By default only the last one is undone.
            select: Receives each batch of paths before it is restored, and returns for each path
                whether to restore it.

        Raises:
            NotFound: `since` is not given, and nothing that was deleted there is kept.
        """
        encode_prefix(path)
        since_ns = None if since is None else unix_ns(since)
        wait_for_sweep(lambda: self.info().is_deleting)
        return undelete(self._namespace, self._id, path, since_ns, select)

    # ------------------------------------------------------------------------ multipart uploads

    def create_upload(self, path: str, **attributes: Unpack[Attributes]) -> Upload:
        """Starts a multipart upload. `attributes` are as for `put`."""
        kind = ns.WriteOperation.CREATE_UPLOAD
        operation = write_operation(kind, self._id, path, attributes=attributes)
        record = self._namespace.write(operation).uploads[0]
        return Upload(self._writer, path, record.id, record.created_at_ms)

    def upload(self, path: str, upload_id: str) -> Upload:
        """Returns a multipart upload that was started elsewhere. Nothing is sent yet."""
        return Upload(self._writer, path, upload_id)

    def uploads(self, prefix: str = "") -> Iterator[Upload]:
        """Yields the unfinished multipart uploads whose paths start with `prefix`, sorted by id."""
        encode_prefix(prefix)
        for record in scan_uploads(self._namespace, self._id, prefix):
            yield Upload(self._writer, record.path, record.id, record.created_at_ms)

    # ------------------------------------------------------------------------ the whole volume

    @property
    def global_id(self) -> str:
        """An id of the form CLUSTER-VOLUME, which is unique across clusters."""
        return f"{self._namespace.session.cluster_id.hex()}-{self._id}"

    def info(self) -> VolumeInfo:
        """Returns the present settings and usage."""
        return self._noted(self._namespace.call(methods.DESCRIBE_VOLUME, self._request()))

    def update(
        self,
        *,
        quota_bytes: int | None = None,
        quota_files: int | None = None,
        changes_kept: int | None = None,
        audit: str | None = None,
        redundancy: str | None = None,
        force: bool = False,
        expires_in: float | None = None,
        expire_unmerged: bool = False,
    ) -> VolumeInfo:
        """Changes the settings that are given. They are as for `Cluster.volume`.

            volume.update(redundancy="ec:4+2")

        New data takes a new `redundancy` at once. The cluster re-encodes the rest in the
        background, with snapshots, versions and uploads, until `info().reencoding` is None.
        Only the tenant's own API key can lower the number of failures that a volume tolerates.

        `expires_in` and `expire_unmerged` are as for `clone`, and together replace a clone's
        expiry. `expires_in=0` removes it.
        """
        request = self._request(
            quota_bytes=quota_bytes, quota_files=quota_files, changes_kept=changes_kept
        )
        set_audit_level(request, audit)
        set_redundancy(request, redundancy, force)
        self._set_expiry(request, expires_in, expire_unmerged)
        return self._noted(self._change(methods.UPDATE_VOLUME, request))

    def _set_expiry(
        self, request: ns.VolumeRequest, expires_in: float | None, unmerged: bool
    ) -> None:
        if expires_in is not None:
            request.lifetime_ms = 0 if expires_in == 0 else lifetime_ms("expires_in", expires_in)
            self._namespace.session.require_clone_calls("an expiry")
        request.expires_unmerged = unmerged

    def _noted(self, record: ns.VolumeRecord) -> VolumeInfo:
        self._record.redundancy = record.redundancy
        self._writer.follow(record.redundancy)
        return info_of(record)

    def snapshot(self, name: str) -> Volume:
        """Takes a snapshot in constant time, and returns it. Raises AlreadyExists."""
        check_volume_name("snapshot", name)
        return Volume(self._namespace, self._change(methods.SNAPSHOT_VOLUME, self._request(name)))

    def snapshots(self) -> builtins.list[VolumeInfo]:
        """Returns the volume's snapshots, oldest first. A key for folders cannot list them."""
        records = self._namespace.volume_records(self._record.name)
        return [info_of(record) for record in oldest_first(list(records))]

    def open_snapshots(self) -> builtins.list[Volume]:
        """Returns the volume's snapshots, each opened for reading. A key for folders needs to be
        able to delete, and is not told their names."""
        records = self._namespace.volume_records(self._record.name, needs_only_ids=True)
        return [Volume(self._namespace, record) for record in records]

    def delete_snapshot(self, name: str) -> None:
        """Deletes a snapshot. Clones that were made from it are not affected."""
        check_volume_name("snapshot", name)
        self._change(methods.DELETE_VOLUME, volume_request(f"{self._record.name}@{name}"))

    def rollback(self, snapshot: str, *, if_position: int | None = None) -> None:
        """Returns the volume to the content of a snapshot, in constant time.

        Changes since the newest snapshot are lost. All snapshots stay, also later ones. With
        `if_position`, it raises ConditionFailed unless that is the position of the newest change.
        """
        check_volume_name("snapshot", snapshot)
        request = self._request(snapshot)
        if if_position is not None:
            check_integer("if_position", if_position, 0, 2**64 - 1)
            self._namespace.session.require_clone_calls("if_position")
            request.if_position = if_position
        self._change(methods.ROLLBACK_VOLUME, request)

    def clone(
        self,
        name: str,
        *,
        quota_bytes: int | None = None,
        quota_files: int | None = None,
        added_bytes: int | None = None,
        added_files: int | None = None,
        expires_in: float | None = None,
        expire_unmerged: bool = False,
    ) -> Volume:
        """Creates a writable copy of this volume or snapshot in constant time, and returns it.

            volume.clone("task-17", added_bytes=1 << 30, expires_in=7200)

        The clone shares the data, has no snapshots, and starts its own change log.

        Args:
            name: The name of the new volume.
            quota_bytes: A limit on the size of all its files, shared or not.
            quota_files: A limit on the number of all its files.
            added_bytes: Lowers `quota_bytes` to the size at cloning plus this.
            added_files: Lowers `quota_files` to the number at cloning plus this.
            expires_in: Seconds after which the cluster deletes the clone with its snapshots, once
                it has no unmerged work, no mounts and no clones. By default it never does.
            expire_unmerged: Let it expire even if it has unmerged work.
        """
        check_volume_name("volume", name)
        request = self._request(name, quota_bytes=quota_bytes, quota_files=quota_files)
        for setting, added in (("added_bytes", added_bytes), ("added_files", added_files)):
            if added is not None:
                check_integer(setting, added, 1, 2**63 - 1)
                self._namespace.session.require_clone_calls(setting)
                setattr(request, setting, added)
        self._set_expiry(request, expires_in, expire_unmerged)
        return Volume(self._namespace, self._namespace.change(methods.CLONE_VOLUME, request))

    def check(self, progress: Callable[[int, int], None] | None = None) -> CheckReport:
        """Verifies every file's references, and reads all its chunks against their checksums.

        It may run beside writers. The usage counters are verified too if nothing changes meanwhile.

        Args:
            progress: Is called with the files and bytes that were checked so far.
        """
        listing = partial(self.list, recursive=True)
        archived = partial(archived_versions, self._namespace, self._id)
        return check_volume(self._reader, listing, archived, self.info, progress)

    def prefetch(
        self,
        prefix: str = "",
        *,
        bytes_per_s: int | None = None,
        progress: Callable[[int, int], None] | None = None,
    ) -> PrefetchReport:
        """Fetches the volume's files from its home into this site's cache. If this site is the
        home, it only counts the files.

        Args:
            prefix: What their paths start with.
            bytes_per_s: The bandwidth limit between the sites; by default there is none.
            progress: Is called with the files and bytes that are done.
        """
        if bytes_per_s is not None:
            check_integer("bytes_per_s", bytes_per_s, 1, 2**63 - 1)
        prefetch = Prefetch(self._namespace, self._reader, bytes_per_s, progress)
        return prefetch.run(self.list(prefix, recursive=True))

    def _request(self, target: str = "", **settings: int | None) -> ns.VolumeRequest:
        request = volume_request(self.name, target, **settings)
        request.id = self._id
        return request

    def _change(
        self, method: Method[ns.VolumeRecord], request: ns.VolumeRequest
    ) -> ns.VolumeRecord:
        if self.is_snapshot:
            raise FailedPrecondition(f"{self.name!r} is a snapshot, which is read-only")
        return self._namespace.change(method, request)

    def __repr__(self) -> str:
        return f"<Volume {self.name!r}: {self.redundancy}>"


class VolumeAio:
    """`await volume.aio.put(...)`: the calls of `Volume`, with the same arguments.

    `list` and `changes` are asynchronous iterators, and the calls of `volume.batch` are named
    `put_many` and so on. Calls run on the caller's event loop, and share batches. Only a call with
    a file object, an iterator or a GPU array gets a thread, because those may block.

    Cancelling a call that has begun waits for its end, so nothing uses its memory afterwards. A
    wait for changes ends at once.
    """

    def __init__(self, volume: Volume, namespace: Namespace) -> None:
        self.get = awaitable(namespace, volume.get)
        self.read_into = awaitable(namespace, volume.read_into)
        self.stat = awaitable(namespace, volume.stat)
        self.exists = awaitable(namespace, volume.exists)
        self.put = awaitable(namespace, volume.put)
        self.write = awaitable(namespace, volume.write)
        self.append = awaitable(namespace, volume.append)
        self.truncate = awaitable(namespace, volume.truncate)
        self.set_attributes = awaitable(namespace, volume.set_attributes)
        self.mkdir = awaitable(namespace, volume.mkdir)
        self.symlink = awaitable(namespace, volume.symlink)
        self.link = awaitable(namespace, volume.link)
        self.rename = awaitable(namespace, volume.rename)
        self.copy = awaitable(namespace, volume.copy)
        self.delete = awaitable(namespace, volume.delete)
        self.undelete = awaitable(namespace, volume.undelete)
        self.list_page = awaitable(namespace, volume.list_page)
        self.changes_page = awaitable(namespace, volume.changes_page, may_idle=True)
        self.put_many = awaitable(namespace, volume.batch.put)
        self.get_many = awaitable(namespace, volume.batch.get)
        self.stat_many = awaitable(namespace, volume.batch.stat)
        self.delete_many = awaitable(namespace, volume.batch.delete)
        self.info = awaitable(namespace, volume.info)
        self.snapshot = awaitable(namespace, volume.snapshot)
        self.clone = awaitable(namespace, volume.clone)
        self.rollback = awaitable(namespace, volume.rollback)

    async def list(
        self, prefix: str = "", *, recursive: bool = False, start_after: str = ""
    ) -> AsyncIterator[Entry]:
        """See `Volume.list`."""
        token = None
        while True:
            page = await self.list_page(
                prefix, recursive=recursive, start_after=start_after, token=token
            )
            for entry in page.entries:
                yield entry
            if (token := page.next_token) is None:
                return

    async def changes(
        self, after: int | None = None, *, follow: bool = False
    ) -> AsyncIterator[Change]:
        """See `Volume.changes`."""
        while True:
            page = await self.changes_page(after, wait_s=FOLLOW_S if follow else 0)
            for change in page.changes:
                yield change
            if not page.more and not follow:
                return
            after = page.position
