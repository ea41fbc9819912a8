"""The connected state of a cluster object: its native client, metadata client and map watch."""

from __future__ import annotations

import contextlib
import os
import uuid
import weakref
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from threading import Lock
from typing import Literal

import holdfast_native
from holdfast._completions import Completions
from holdfast._connection_limit import ConnectionLimitWarning
from holdfast._limits import Limits, Timeouts
from holdfast._map_watch import MapWatch
from holdfast._meta.credentials import TenantCredential
from holdfast._meta.metadata_methods import AUTHENTICATE, GET_MAP, LIST_ACCESS_KEYS, OPEN_SPACE
from holdfast._meta.prompt_counts import PromptCounts
from holdfast._meta.space_binding import FaultTolerance, SpaceBinding
from holdfast._meta.tls import Tls, pems_of
from holdfast._meta.web_identity import RoleClient, WebIdentity
from holdfast._native_errors import translated
from holdfast._rdma import RdmaDriver, Verbs, find_verbs
from holdfast._rdma.port_chooser import GpuChoice, PortChooser, gpu_addresses
from holdfast.errors import (
    Closed,
    FailedPrecondition,
    ForkedError,
    HoldfastError,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unavailable,
)
from holdfast_kvstore.cluster.cluster_map import HOLE
from holdfast_kvstore.cluster.map_codec import decode_map
from holdfast_kvstore.cluster.native_map import install_map, install_node_ca
from holdfast_kvstore.errors import from_wire, to_wire
from holdfast_kvstore.metadata.client import MetadataClient
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.security.tickets import is_restricted
from holdfast_kvstore.upgrade import LEVEL_OF_CLONE_CALLS, check_cluster_level, has_clone_calls
from holdfast_proto import meta_pb2 as pb
from holdfast_proto.namespace_pb2 import AccessKeyRequest

Transport = Literal["auto", "tcp", "shm", "rdma"]
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_RDMA = ("auto", "rdma")
"""Transports with which payload may move by RDMA."""
_DENIED_S = 60.0
"""The lifetime reported for a denied ticket. The map watch uses it to schedule the next request."""
_REFUSED = "refused"
"""The failure reason which suggests that this client's ticket or space is out of date."""
_NODE_DOWN = "node_down"


@dataclass(frozen=True, slots=True)
class Target:
    """The validated arguments of `connect`: addresses, credentials and connection settings."""

    addresses: tuple[str, ...]
    credential: TenantCredential
    tls: Tls | None
    timeouts: Timeouts
    limits: Limits
    transport: Transport
    connections_per_node: int
    spin_us: int | None
    rdma_device: str
    gpu: GpuChoice = "auto"
    identity: WebIdentity | None = None
    """The role to assume. If it is set, `credential` has no key."""

    def metadata_client(self) -> MetadataClient:
        if self.identity is None:
            return MetadataClient(self.addresses, self.credential, pems_of(self.tls))
        return RoleClient(self.addresses, self.credential, pems_of(self.tls), self.identity)


class Session:
    """The connections of a cluster object in one process, which are created at first use.

    The cluster object, its spaces and its calls in flight refer to the session. If the last
    reference is dropped without `close`, the map watch's thread closes the connections.
    """

    def __init__(self, target: Target) -> None:
        """Authenticates and reads the map. Raises Unauthenticated, Unavailable,
        DeadlineExceeded."""
        self.timeouts = target.timeouts
        self.metadata = target.metadata_client()
        self._process = os.getpid()
        self._lock = Lock()
        self._bindings: dict[int, SpaceBinding] = {}
        self._map_places = 0
        self.last_map = pb.MapReply()
        self._level = 0
        """The last map that was installed, as the base of deltas."""
        self._closed = False
        self._failure: HoldfastError | None = None
        try:
            who = self.metadata.call(AUTHENTICATE, pb.AuthenticateRequest(), self._metadata_s)
            self._is_restricted = is_restricted(who.ticket.bytes)
            self.metadata.members.learn(who.member_addresses)
            self.cluster_id = who.cluster_id
            self.tenant_number = who.tenant_number
            self.tenant = who.tenant or target.credential.tenant
            verbs = self._verbs(target)
            ports = PortChooser(target.rdma_device, gpu_addresses(target.gpu)) if verbs else None
            self.native = self._native_client(target, ports)
            install_node_ca(self.native, who.node_ca)
            self.native.set_tenant_ticket(who.ticket.bytes)
            self.install_map(self.metadata.call(GET_MAP, pb.MapRequest(), self._metadata_s))
        except holdfast_native.NativeError as error:
            self.metadata.close()
            raise translated(error) from error
        except ValueError as error:
            self.metadata.close()
            raise InvalidArgument(str(error)) from error
        except BaseException:
            self.metadata.close()
            raise
        # The driver derives RDMA's retransmission timeout from `call_s`. The timeout must be short
        # enough to resend a lost first packet before the connection attempt times out.
        call_s = min(self.timeouts.get_s, self.timeouts.put_s, 8 * self.timeouts.connect_s)
        self.rdma = RdmaDriver(self.native, verbs, call_s, ports) if verbs and ports else None
        self.completions = Completions(self.native)
        self.limit_warning = ConnectionLimitWarning(self.native)
        self.prompts = PromptCounts(self.metadata, self._metadata_s)
        self.watch = MapWatch(self, who.ticket.lifetime_ms / 1000)
        self.watch.start()
        if isinstance(self.metadata, RoleClient):
            self.metadata.on_key_ended = partial(self.watch.renew_tickets, have_ended=True)
        self._finalizer = weakref.finalize(self, self.watch.abandon)
        self._finalizer.atexit = False  # `_cluster` closes the sessions that remain at exit.

    @property
    def _metadata_s(self) -> float:
        return self.timeouts.metadata_s

    def _native_client(self, target: Target, ports: PortChooser | None) -> holdfast_native.Client:
        return holdfast_native.Client(
            cluster=self.cluster_id,
            client=uuid.uuid4().bytes,
            lanes=target.connections_per_node,
            spin_us=target.spin_us,
            operations_max=target.limits.operations_max,
            bytes_in_flight_max=target.limits.bytes_in_flight_max,
            rdma_window_bytes=target.limits.rdma_window_bytes,
            spare_chunks=target.limits.spare_shards,
            connect_timeout_ms=max(1, int(target.timeouts.connect_s * 1000)),
            retry_backoff_ms_min=target.limits.retry_backoff_ms_min,
            retry_backoff_ms_max=target.limits.retry_backoff_ms_max,
            boot_id=_BOOT_ID.read_text().strip() if _BOOT_ID.exists() else "",
            transport=target.transport,
            rdma=ports is not None,
            near_subnets=ports.near_subnets() if ports else None,
        )

    def _verbs(self, target: Target) -> Verbs | None:
        if target.transport not in _RDMA:
            return None
        return find_verbs(required=target.transport == "rdma")

    @property
    def usable(self) -> bool:
        """Whether calls can be made. If not, `check_usable` raises the cause. This does not check
        for a fork, because the native client does that without a system call."""
        return not self._closed and self._failure is None

    def check_usable(self) -> None:
        """Raises ForkedError in a child process, Closed after `close`, and Unauthenticated once the
        tenant or its key is no longer valid."""
        if os.getpid() != self._process:
            raise ForkedError(
                f"this cluster object was used by process {self._process}, so its child "
                f"{os.getpid()} cannot use it: call holdfast.connect in the child"
            )
        if self._closed:
            raise Closed("this cluster object is closed: connect again")
        if self._failure is not None:
            raise from_wire(*to_wire(self._failure))

    def open_space(self, request: pb.OpenSpaceRequest) -> SpaceBinding:
        """Opens a space at the metadata cluster and makes it usable in the native client."""
        self.check_usable()
        request.knows_durable = True
        reply = self.metadata.change(OPEN_SPACE, request, self._metadata_s)
        fault_tolerance = (
            FaultTolerance.read(reply.survival) if reply.HasField("survival") else None
        )
        with self._lock:
            opened = SpaceBinding(reply.space, fault_tolerance)
            binding = self._bindings.setdefault(reply.space.number, opened)
        if binding.owners > self._map_places:
            # The cached map is older than the space, and lists too few owners per group for it.
            self.install_map(self.metadata.call(GET_MAP, pb.MapRequest(), self._metadata_s))
        self._bind(binding, reply.ticket.bytes)
        self.watch.keep_ticket(binding, reply.ticket.lifetime_ms / 1000)
        return binding

    def renew_space(self, binding: SpaceBinding) -> float:
        """Renews the ticket of an open space by its number and returns the lifetime in seconds.
        Calls on a space that was deleted, or deleted and recreated, fail from then on."""
        request = pb.OpenSpaceRequest(
            number=binding.number,
            name=binding.name,  # For the audit record of a refusal.
            knows_durable=True,
        )
        try:
            reply = self.metadata.change(OPEN_SPACE, request, self._metadata_s)
        except NotFound:
            self._drop(
                binding,
                f"space {binding.name!r} was deleted: open or create it again with Cluster.space",
            )
            raise
        except PermissionDenied as error:
            if error.reason is Reason.SUSPENDED:
                raise
            # The client's role has lost access to this space, but may regain it.
            binding.failure = PermissionDenied(error.message)
            return _DENIED_S
        self._bind(binding, reply.ticket.bytes)
        return reply.ticket.lifetime_ms / 1000

    def _drop(self, binding: SpaceBinding, why: str) -> None:
        # The failure is permanent, because space numbers are never reused.
        with self._lock:
            if self._bindings.get(binding.number) is binding:
                del self._bindings[binding.number]
        binding.failure = NotFound(why)

    def renew_tenant(self) -> float:
        """Renews the tenant ticket, and returns its lifetime in seconds."""
        who = self.metadata.call(AUTHENTICATE, pb.AuthenticateRequest(), self._metadata_s)
        self.metadata.members.learn(who.member_addresses)
        is_narrowed = is_restricted(who.ticket.bytes) and not self._is_restricted
        self._is_restricted = is_restricted(who.ticket.bytes)
        # The new ticket is restricted, but the old one was not. A connection that reads through
        # shared memory cannot be renewed with a restricted ticket.
        if is_narrowed:
            self.fail(Unavailable("the cluster no longer accepts the gateway token: connect again"))
        install_node_ca(self.native, who.node_ca)
        self.native.set_tenant_ticket(who.ticket.bytes)
        return who.ticket.lifetime_ms / 1000

    def role_key(self) -> str:
        """Returns the key of the role, once the cluster has confirmed or renewed it."""
        assert isinstance(self.metadata, RoleClient)
        self.metadata.call(LIST_ACCESS_KEYS, AccessKeyRequest(), self._metadata_s)
        return self.metadata.credential.key

    def fail(self, error: HoldfastError) -> None:
        """Makes every later call raise `error`, once the tenant or its key is invalid."""
        # Store a copy, because the traceback of `error` would keep this session alive.
        self._failure = from_wire(*to_wire(error))
        with self._lock:
            for binding in self._bindings.values():
                binding.failure = binding.failure or self._failure

    def suspend(self, error: HoldfastError) -> None:
        """Makes calls on the open spaces raise `error`, until their tickets are renewed."""
        with self._lock:
            for binding in self._bindings.values():
                binding.failure = binding.failure or from_wire(*to_wire(error))

    def _bind(self, binding: SpaceBinding, ticket: bytes) -> None:
        if isinstance(binding.failure, PermissionDenied):
            binding.failure = self._failure
        try:
            self.native.bind_space(
                tenant=self.tenant_number,
                space=binding.number,
                block_bytes=binding.block_bytes,
                copies=binding.owners,
                ticket=ticket,
                data=binding.redundancy.data,
                parity=binding.redundancy.parity,
                write_quorum=binding.info.write_quorum,
            )
        except holdfast_native.NativeError as error:  # The client is closing.
            raise translated(error) from error

    def install_map(self, reply: pb.MapReply) -> None:
        if not reply.map:
            return
        value = decode_map(reply.map)
        check_cluster_level(value.level)
        install_map(self.native, value)
        self.last_map, self._level = reply, value.level
        self._map_places = int((value.owners != HOLE).sum(axis=1).max())

    def require_clone_calls(self, what: str) -> None:
        """Raises FailedPrecondition while a metadata node may ignore a part of the request. It
        would take a pull for a merge."""
        if not has_clone_calls(self._level):
            self.install_map(self.metadata.call(GET_MAP, pb.MapRequest(), self._metadata_s))
        if not has_clone_calls(self._level):
            raise FailedPrecondition(
                f"{what} needs feature level {LEVEL_OF_CLONE_CALLS}: upgrade all metadata nodes, "
                "and run `holdfast member raise-level`"
            )

    def observe(self, reasons: Mapping[str, int]) -> None:
        """Refreshes the map or the tickets if a call's failure reasons suggest they are stale."""
        if not reasons or self._closed:
            return
        with contextlib.suppress(holdfast_native.NativeError):  # The client may be closing.
            if self.native.stale:
                self.watch.refresh_map()
        if _REFUSED in reasons:
            self.watch.refresh_tickets()
        if _NODE_DOWN in reasons:
            self.limit_warning.check()

    def close(self, deadline_s: float) -> None:
        """Cancels the calls in flight, stops the background threads and closes every connection."""
        if os.getpid() != self._process or self._closed:
            self._closed = True
            return
        self._closed = True
        self._finalizer.detach()
        self.watch.stop()
        try:
            self.native.close(int(deadline_s * 1000))
        except holdfast_native.NativeError as error:
            raise translated(error) from error
        finally:
            self.prompts.close(deadline_s)
            self.metadata.close()
            self.completions.close()
            self.watch.join(deadline_s)
            if self.rdma is not None:
                self.rdma.join(deadline_s)
