"""The `Cluster` object: a tenant's spaces, volumes and access keys."""

from __future__ import annotations

import atexit
import contextlib
import os
import weakref
from threading import Lock
from typing import Any

from holdfast._access.keys import AccessKeys
from holdfast._access.roles import Roles
from holdfast._closing import Closing
from holdfast._functions.registry import Functions
from holdfast._functions.triggers import Triggers
from holdfast._kv.space import Space
from holdfast._lazy_session import LazySession, sessions
from holdfast._map_watch import join_all
from holdfast._meta.audit.log import AuditLog
from holdfast._meta.gateway_client import GatewayInfo
from holdfast._meta.metadata_methods import (
    CREATE_VOLUME,
    DELETE_SPACE,
    DELETE_VOLUME,
    DESCRIBE_SPACE,
    DESCRIBE_TENANT,
    DESCRIBE_VOLUME,
    LIST_GATEWAYS,
    LIST_SPACES,
    TENANT_ACTIVITY,
    TENANT_CACHE_REPORT,
)
from holdfast._session import Target
from holdfast._sql import SqlClient
from holdfast._streams.streams import Streams
from holdfast._streams.topic import Topic
from holdfast._streams.values import check_topic_has
from holdfast._vectors.indexes import VectorIndexes
from holdfast._volumes.namespace import Namespace, set_audit_level, volume_request
from holdfast._volumes.reencoding import set_redundancy
from holdfast._volumes.sharing import Sharing
from holdfast._volumes.values import VolumeInfo, info_of
from holdfast._volumes.volume import Volume
from holdfast.errors import (
    HoldfastError,
    InvalidArgument,
    PermissionDenied,
)
from holdfast_kvstore.checks import check_deadline, check_integers, check_lookup_name, check_text
from holdfast_kvstore.cluster.redundancy import AUTOMATIC
from holdfast_kvstore.existing import check_same, differs
from holdfast_kvstore.objects.names import split_volume_name
from holdfast_proto import activity_pb2, cache_pb2, gateway_pb2
from holdfast_proto import meta_pb2 as pb

_clusters: weakref.WeakSet[Cluster] = weakref.WeakSet()
_ABANDONED_S = 5.0
"""How long interpreter exit waits for the threads of cluster objects that were never closed."""


def _check_texts(**arguments: str | None) -> None:
    for what, text in arguments.items():
        if text is not None:
            check_text(f"{what} of a space", text)


class Cluster(LazySession, SqlClient, VectorIndexes, Closing):
    """A thread-safe connection to one cluster as one tenant. `connect` creates it.

    Close it, or use it as a context manager. Otherwise it is closed when the last reference to it,
    its spaces and its calls is dropped.

    It works in a forked child only if the parent has not used it. If the parent has, calls in the
    child raise ForkedError and leave the parent's connections alone.
    """

    def __init__(self, target: Target) -> None:
        LazySession.__init__(self, target)
        VectorIndexes.__init__(self)
        self._shared: Namespace | None = None
        self._streams: Streams | None = None
        _clusters.add(self)

    def space(
        self,
        name: str,
        *,
        block_bytes: int | None = None,
        redundancy: str | None = None,
        ttl: int | None = None,
        priority: int | None = None,
        fingerprint: str = "",
        storage_class: str | None = None,
        write_quorum: int | None = None,
        create: bool = False,
        force: bool = False,
    ) -> Space:
        """Opens a space, or creates it.

            space = cluster.space("llama-3-8b", block_bytes=1 << 20, create=True)

        A setting that is None accepts whatever an existing space has.

        Args:
            name: The name of the space.
            block_bytes: The size of every block, required with `create`. The limit is 16 MiB; with
                erasure coding it is 16 MiB for each shard and 256 MiB in total.
            redundancy: "single" (the default for a new space), "mirror:N" for N replicas, or
                "ec:K+M" for K data and M parity shards. "auto", which engines use, and
                "mirror:auto" choose from the number of hosts, and accept any existing space.
            ttl: Seconds after which a stored block expires; 0, the default, means never.
            priority: From 0, the default, to 255. Blocks of higher priority are evicted later.
            fingerprint: What the bytes depend on, such as the model, layout and data type. Without
                `create`, an empty fingerprint matches any.
            storage_class: "cache" (the default for a new space), whose blocks may be evicted, or
                "durable", whose blocks stay until they are deleted.
            write_quorum: How many owners must have a durable block on stable storage before its put
                succeeds: K + 1 to K + M for "ec:K+M", 2 to N for "mirror:N". The default is all of
                them. With fewer, puts succeed while an owner is down.
            create: Whether to create the space if it does not exist.
            force: Whether to create it even if the cluster has too few nodes or hosts for the full
                redundancy. `Space.fault_tolerance` then reports the reduced tolerance.

        Raises:
            NotFound: The space does not exist, and `create` is false.
            SpaceMismatch: The space exists with settings that differ from the requested ones.
            FailedPrecondition: The cluster has too few nodes, hosts or nodes with flash.
            InvalidArgument, Unauthenticated: An argument, or the tenant's key, is invalid.
            Unavailable, DeadlineExceeded: The metadata cluster did not respond.
            Closed, ForkedError: This object is closed, or belongs to the parent process.
        """
        check_lookup_name("name of a space", name)
        if create and block_bytes is None:
            raise InvalidArgument(f"creating space {name!r} needs block_bytes")
        check_integers(2**32 - 1, block_bytes=block_bytes, ttl=ttl)
        check_integers(255, priority=priority, write_quorum=write_quorum)
        _check_texts(redundancy=redundancy, fingerprint=fingerprint, storage_class=storage_class)
        request = pb.OpenSpaceRequest(
            name=name,
            create=create,
            block_bytes=block_bytes or 0,
            redundancy="" if redundancy in AUTOMATIC else redundancy or "",
            automatic_redundancy=redundancy if redundancy in AUTOMATIC else "",
            ttl_s=ttl or 0,
            priority=priority or 0,
            fingerprint=fingerprint,
            force=force,
            storage_class=storage_class or "",
            write_quorum=write_quorum or 0,
        )
        session = self._live()
        return Space(session, session.open_space(request).matching(ttl, priority))

    def spaces(self) -> list[str]:
        """Returns the sorted names of the tenant's spaces. Raises the errors of `space`."""
        return sorted(info.name for info in self.describe_spaces())

    def describe_spaces(self, *, usage: bool = False) -> list[pb.SpaceInfo]:
        """Returns the settings of each of the tenant's spaces. Raises the errors of `space`.

        usage: also report the memory and flash that each space occupies.
        """
        session = self._live()
        request = pb.ListSpacesRequest(with_usage=usage)
        return list(session.metadata.call(LIST_SPACES, request, session.timeouts.metadata_s).spaces)

    def describe_space(self, name: str, *, usage: bool = False) -> pb.SpaceInfo:
        """Returns the settings of the space `name` without opening it. Raises NotFound.

        usage: also report the memory and flash that the space occupies.
        """
        check_lookup_name("name of a space", name)
        session = self._live()
        request = pb.SpaceName(name=name, with_usage=usage)
        return session.metadata.call(DESCRIBE_SPACE, request, session.timeouts.metadata_s)

    def delete_space(self, name: str) -> None:
        """Deletes the space `name` with all its blocks.

        A space that is later created under the same name is empty. For a moment, until data nodes
        learn of the deletion, they may still return hits to a `Space` that is already open.

        Raises NotFound and the errors of `space`.
        """
        check_lookup_name("name of a space", name)
        session = self._live()
        request = pb.DeleteSpaceRequest(name=name)
        session.metadata.change(DELETE_SPACE, request, session.timeouts.metadata_s)
        session.watch.renew_tickets()

    def volume(
        self,
        name: str,
        *,
        create: bool = False,
        exist_ok: bool = True,
        redundancy: str | None = None,
        quota_bytes: int | None = None,
        quota_files: int | None = None,
        changes_kept: int | None = None,
        audit: str | None = None,
        force: bool = False,
    ) -> Volume:
        """Opens a volume or a snapshot, or creates a volume.

            volume = cluster.volume("datasets", create=True)

        A setting that is None accepts whatever an existing volume has.

        Args:
            name: `volume`, or `volume@snapshot` for a read-only view.
            create: Whether to create the volume if it does not exist.
            exist_ok: Whether `create` accepts an existing volume.
            redundancy: "single", "mirror:N" or "ec:K+M" with M of at least 2. The default for a new
                volume depends on the number of hosts with flash.
            quota_bytes: The most that the sizes of a new volume's files may add up to; 0 for none.
            quota_files: The most files that a new volume may have; 0 for no limit.
            changes_kept: The number of entries in a new volume's change log; 100,000 by default.
            audit: What the audit log records of a new volume's files: "off", "writes" or "all".
            force: Whether to create it even if the cluster has too few hosts for the redundancy.

        Raises:
            NotFound: It does not exist, and `create` is false.
            AlreadyExists: It exists, and `exist_ok` is false.
            FailedPrecondition: It has other settings, or too few data nodes have flash.
        """
        split_volume_name(name)
        limits = {
            "quota_bytes": quota_bytes,
            "quota_files": quota_files,
            "changes_kept": changes_kept,
        }
        request = volume_request(name, "", **limits)
        set_audit_level(request, audit)
        set_redundancy(request, redundancy, force)
        request.exist_ok = bool(exist_ok)
        namespace = self._namespace()
        if create:
            record = namespace.change(CREATE_VOLUME, request)
        else:
            record = namespace.call(DESCRIBE_VOLUME, request)
        if record.hides_usage and (quota_bytes, quota_files) != (None, None):
            raise PermissionDenied("a key for folders cannot see a volume's quotas: leave them out")
        asked = limits | {"redundancy": request.redundancy or None, "audit": audit}
        stored = {it: getattr(record, it) for it in asked} | {"audit": record.audit or "off"}
        remedy = "change it with `holdfast volume update`"
        check_same(stored, asked, differs(f"volume {name!r}", remedy))
        return Volume(namespace, record)

    def volumes(self) -> list[str]:
        """Returns the sorted names of the volumes that this client's key can access."""
        return [record.name for record in self._namespace().volume_records(needs_only_ids=True)]

    def describe_volumes(self) -> list[VolumeInfo]:
        """Returns the settings and usage of the volumes that this client's key can access."""
        return [info_of(record) for record in self._namespace().volume_records()]

    def sharing(self, volume: str) -> Sharing:
        """Returns an object that shares a volume with other sites. It sends no request yet."""
        return Sharing(self._namespace(), volume)

    def delete_volume(self, name: str, *, force: bool = False) -> None:
        """Deletes a volume, or the snapshot `volume@snapshot`. Clones of it are not affected.

        Raises NotEmpty if the volume has files or snapshots, unless `force` is set.
        """
        split_volume_name(name)
        request = volume_request(name)
        request.force = bool(force)
        self._namespace().change(DELETE_VOLUME, request)

    def topic(
        self, name: str, *, create: bool = False, exist_ok: bool = True, **settings: Any
    ) -> Topic:
        """Opens a topic, or creates it with the `settings` that `Streams.create` takes.

        Raises FailedPrecondition if the topic exists, and a setting that is given differs.
        """
        if create:
            return Topic(self.streams, self.streams.create(name, exist_ok=exist_ok, **settings))
        check_topic_has(info := self.streams.describe(name), settings)
        return Topic(self.streams, info)

    def topics(self) -> list[str]:
        """Returns the sorted names of the topics that this client's key can access."""
        return [info.name for info in self.streams.describe_all()]

    def delete_topic(self, name: str) -> None:
        """Deletes a topic with its records and committed offsets. Raises NotFound."""
        self.streams.delete(name)

    @property
    def streams(self) -> Streams:
        """The tenant's topics, at the level of record batches."""
        namespace = self._namespace()
        self._streams = streams = self._streams or Streams(namespace)
        return streams

    @property
    def triggers(self) -> Triggers:
        """The tenant's triggers."""
        return Triggers(self._namespace())

    @property
    def functions(self) -> Functions:
        """The tenant's functions."""
        return Functions(self.streams, self.triggers)

    @property
    def keys(self) -> AccessKeys:
        """The tenant's access keys."""
        return AccessKeys(self._namespace())

    @property
    def roles(self) -> Roles:
        """The tenant's roles, which exchange OIDC tokens for access keys."""
        return Roles(self._namespace(), self.tenant)

    @property
    def audit(self) -> AuditLog:
        """The tenant's audit records. Reading them needs the tenant's own API key."""
        return AuditLog(self._namespace().call, "TenantAudit")

    @property
    def tenant(self) -> str:
        """The name of the tenant. Reading it connects, if necessary."""
        return self._live().tenant

    def describe_tenant(self) -> pb.TenantInfo:
        """Returns the tenant's quotas and usage. Raises PermissionDenied for an access key."""
        session, request = self._live(), pb.DescribeTenantRequest()
        return session.metadata.call(DESCRIBE_TENANT, request, session.timeouts.metadata_s)

    def activity(self, *, history_after_ms: int | None = None) -> activity_pb2.ActivityReply:
        """Returns the throughput and latency of all the tenant's clients over the last seconds,
        and its hit rate. Raises PermissionDenied for an access key.

        history_after_ms: also return the history after this Unix time, up to 15 minutes.
        """
        check_integers(2**64 - 1, history_after_ms=history_after_ms)
        session = self._live()
        request = activity_pb2.ActivityRequest(history_after_ms=history_after_ms)
        return session.metadata.call(TENANT_ACTIVITY, request, session.timeouts.metadata_s)

    def cache_report(self) -> cache_pb2.CacheReport:
        """Returns the hit rates of the tenant's KV cache in about the last hour. `curve` estimates
        the hit rate at other cache sizes. Raises PermissionDenied for an access key.

            hit_rates = {it.size_bytes: it.hit_rate for it in cluster.cache_report().curve}
        """
        session, request = self._live(), cache_pb2.CacheReportRequest()
        session.prompts.send(session.timeouts.metadata_s)
        return session.metadata.call(TENANT_CACHE_REPORT, request, session.timeouts.metadata_s)

    def gateways(self, protocol: str) -> list[GatewayInfo]:
        """Returns the running gateways of a protocol, such as "sql", that have a gateway token.

        For about a second after the metadata leader has changed, some may be missing.
        """
        check_text("protocol", protocol)
        session, request = self._live(), gateway_pb2.ListGatewaysRequest(protocol=protocol)
        reply = session.metadata.call(LIST_GATEWAYS, request, session.timeouts.metadata_s)
        return list(dict.fromkeys(GatewayInfo(it.address, it.tls) for it in reply.gateways))

    def _namespace(self) -> Namespace:
        session = self._live()
        with self._lock:
            if self._shared is None:
                self._shared = Namespace(session)
            return self._shared

    @property
    def epoch(self) -> int:
        """The epoch of the cluster map in use. Reading it connects, if necessary."""
        return self._live().native.epoch

    def stats(self) -> dict[str, int]:
        """Returns this object's counters by name: hits, misses, bytes and so on."""
        stats = self._live().native.stats()
        return {name.replace("remote_", "rdma_"): value for name, value in stats.items()}

    def node_errors(self) -> dict[int, str]:
        """Returns the most recent error of each data node that has had one, by node id.

        The errors explain why keys were unreachable, or why a different transport is in use.
        """
        nodes = self._live().native.node_stats()
        return {int(it["node"]): str(it["last_error"]) for it in nodes if it["last_error"]}

    def close(self, deadline: float | None = None) -> None:
        """Cancels the calls in flight and closes every connection. Closing twice has no effect.

        Args:
            deadline: Seconds to wait. The default is `Timeouts.close_s`.
        """
        seconds = self._target.timeouts.close_s if deadline is None else deadline
        check_deadline("deadline", seconds)
        self._close_vector_indexes(seconds)
        with self._lock:
            self._closed = True
            session, self._session, self._shared, self._streams = self._session, None, None, None
        if session is not None:
            sessions.discard(session)
            session.close(seconds)

    def _key(self) -> str:
        return self._target.credential.key or self._live().role_key()

    def __repr__(self) -> str:
        state = "closed" if self._closed else "open" if self._session else "not used yet"
        return f"<Cluster {','.join(self._target.addresses)}: {state}>"


def _close_all() -> None:
    for cluster in list(_clusters):
        cluster._close_vector_indexes(_ABANDONED_S)
    for session in list(sessions):
        with contextlib.suppress(HoldfastError):
            session.close(session.timeouts.close_s)
    join_all(_ABANDONED_S)


def _free_locks_in_child() -> None:
    # A thread of the parent may have held a lock at the fork. That thread does not exist in the
    # child, so the lock would never be released there.
    for cluster in list(_clusters):
        cluster._lock, cluster._attempt = Lock(), None
        VectorIndexes.__init__(cluster)
    for session in list(sessions):
        session.completions.free_in_child()


atexit.register(_close_all)
os.register_at_fork(after_in_child=_free_locks_in_child)
