"""The results of reads at other sites, which are served again while their read lease holds."""

from __future__ import annotations

import math
from collections.abc import Collection
from threading import Lock
from typing import NamedTuple

from holdfast._volumes.slice_leases import now_s
from holdfast.errors import HoldfastError, NotFound
from holdfast.site_link._peer import Peer
from holdfast.site_link._snapshots import KnownSnapshots
from holdfast_kvstore.cluster.sites import not_now
from holdfast_kvstore.errors import to_wire
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.reasons import Reason, reason_of
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

_BYTES_MAX = 256 << 20
_ENTRY_BYTES = 400
"""The memory overhead of one cache entry in Python."""
_REPLY_BYTES_MAX = 4 << 20
_RECORD_S = 4.0
"""How long a volume's record is cached. It needs a time limit because it includes the free quota,
which can change without a recall of the read lease."""
_Kind = ns.ReadOperation
_CACHED_KINDS = (_Kind.STAT, _Kind.OPEN, _Kind.LIST, _Kind.VERSIONS, _Kind.CHANGES, _Kind.RESOLVE)
_Key = tuple[int, bytes, bytes]
"""A cache key: the volume, what the caller's access key permits, and the request."""


class _Entry(NamedTuple):
    data: bytes
    holder: bytes
    lease: int
    snapshot: int
    """The id of the snapshot that was read, or 0 for the volume itself."""
    until_s: float = math.inf


class ReadCache:
    """An LRU cache of the results of reads at other sites. Thread-safe.

    A snapshot never changes, so its results are also served while the home is unreachable, unless
    it is known to be deleted.
    """

    def __init__(self, snapshots: KnownSnapshots) -> None:
        self._snapshots = snapshots
        self._lock = Lock()
        self._entries: LruCache[_Key, _Entry] = LruCache(_BYTES_MAX)
        self._grace_ms = 0
        self._volumes: Collection[int] = ()

    def keep_only(self, volumes: Collection[int]) -> None:
        """Drops the results of volumes outside `volumes`, and stops caching new ones for them."""
        with self._lock:
            has_shrunk, self._volumes = any(each not in volumes for each in self._volumes), volumes
            for key in self._entries.keys() if has_shrunk else ():
                if key[0] not in volumes:
                    self._entries.pop(key)

    def read(self, peer: Peer, call: pb.SiteCall) -> pb.SiteReply:
        """Answers a batch of reads, and asks the home for what is not known."""
        operations, scope = list(call.read.operations), _scope(call)
        for operation in operations:
            # Ask for the whole layout, so that one cache entry serves reads of every range.
            if operation.kind == _Kind.OPEN:
                operation.ClearField("range")
        keys = [(call.volume, scope, _without_client(each)) for each in operations]
        results = [self._valid(peer, key) for key in keys]
        if missing := [index for index, data in enumerate(results) if data is None]:
            call.read.CopyFrom(ns.ReadBatch(operations=[operations[index] for index in missing]))
            try:
                reply = self._ask(peer, call)
            except HoldfastError as error:
                if not error.retryable:
                    raise
                for index in missing:
                    results[index] = self._without_home(keys[index], operations[index], error)
            else:
                self._grace_ms = reply.batch.grace_ms
                for index, result in zip(missing, reply.batch.results, strict=False):
                    data = results[index] = result.SerializeToString()
                    snapshot = self._note_result(call.volume, operations[index], result)
                    is_final = result.error.code in ("", NotFound.code)
                    if is_final and operations[index].kind in _CACHED_KINDS:
                        entry = _Entry(data, peer.holder, reply.lease, snapshot)
                        self._keep(keys[index], entry, reply)
        answer, nbytes = pb.SiteReply(batch=ns.BatchResults(grace_ms=self._grace_ms)), 0
        for found in results:
            if found is None or nbytes > _REPLY_BYTES_MAX:
                break
            answer.batch.results.add().MergeFromString(found)
            nbytes += len(found)
        return answer

    def describe(self, peer: Peer, call: pb.SiteCall) -> pb.SiteReply:
        name = call.describe.name
        key = (call.volume, b"", f"{call.describe.id} {name}".encode())
        if (data := self._valid(peer, key)) is None:
            try:
                reply = self._ask(peer, call)
            except HoldfastError as error:
                if not error.retryable:
                    self._entries.pop(key)
                if isinstance(error, NotFound) and "@" in name:
                    self._snapshots.note_deleted(
                        call.volume, call.describe.id, name.partition("@")[2]
                    )
                if (data := self._of_snapshot(key)) is None:
                    raise
            else:
                data = reply.volume.SerializeToString()
                self._snapshots.note_reply(call, reply)
                entry = _Entry(data, peer.holder, reply.lease, reply.volume.id * ("@" in name))
                if not reply.volume.is_deleting:
                    self._keep(key, entry._replace(until_s=now_s() + _RECORD_S), reply)
        return pb.SiteReply(volume=ns.VolumeRecord.FromString(data))

    def _note_result(
        self, volume: int, operation: ns.ReadOperation, result: ns.OperationResult
    ) -> int:
        """Notes whether the snapshot of a read exists, and returns its id, or 0 for a volume."""
        if operation.volume == volume:
            return 0
        if reason_of(result.error.details) is Reason.VOLUME_GONE:
            self._snapshots.note_deleted(volume, operation.volume)
        elif not result.HasField("error"):
            self._snapshots.note_existing(volume, ns.VolumeRecord(id=operation.volume))
        return operation.volume

    def _without_home(self, key: _Key, operation: ns.ReadOperation, error: HoldfastError) -> bytes:
        """Answers a read while the home is unreachable: from a snapshot, or with "retry later"."""
        if self._snapshots.is_deleted(key[0], operation.volume):
            return _failure(NotFound("the snapshot was deleted", reason=Reason.VOLUME_GONE))
        return self._of_snapshot(key) or _failure(not_now(error.message))

    def _ask(self, peer: Peer, call: pb.SiteCall) -> pb.SiteReply:
        peer.check_reachable()
        call.holder = peer.holder
        return peer.call(call)

    def _valid(self, peer: Peer, key: _Key) -> bytes | None:
        entry = self._entries.get(key)
        if entry is None or entry.holder != peer.holder or entry.lease not in peer.held_leases():
            return None
        return entry.data if now_s() < entry.until_s else None

    def _of_snapshot(self, key: _Key) -> bytes | None:
        entry = self._entries.peek(key)
        return entry.data if entry and self._snapshots.exists(key[0], entry.snapshot) else None

    def _keep(self, key: _Key, entry: _Entry, reply: pb.SiteReply) -> None:
        may_cache = reply.may_cache and (entry.lease or entry.snapshot)
        with self._lock:
            if may_cache and key[0] in self._volumes:
                size = _ENTRY_BYTES + len(key[1]) + len(key[2]) + len(entry.data)
                self._entries.put(key, entry, size)
            else:
                self._entries.pop(key)


def _scope(call: pb.SiteCall) -> bytes:
    """Returns the caller's read permissions as a cache key. Volume access is checked earlier."""
    actions = [
        a
        for a in (Action.READ, Action.LIST)
        if not call.HasField("key") or a in call.key.scope.actions
    ]
    own = call.key.scope  # For a key with rules, `prefixes` holds a digest of the rules.
    scope = ns.AccessScope(prefixes=own.prefixes, read_prefixes=own.read_prefixes, actions=actions)
    return scope.SerializeToString()


def _without_client(operation: ns.ReadOperation) -> bytes:
    copy = ns.ReadOperation()
    copy.CopyFrom(operation)
    copy.client_address = ""
    return copy.SerializeToString(deterministic=True)


def _failure(error: HoldfastError) -> bytes:
    code, message, details = to_wire(error)
    failure = ns.OperationError(code=code, message=message, details=details)
    return ns.OperationResult(error=failure).SerializeToString()
