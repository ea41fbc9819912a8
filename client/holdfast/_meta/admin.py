"""Operators' calls to the metadata cluster, authenticated by the cluster secret."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from google.protobuf.message import Message

from holdfast._closing import Closing
from holdfast._meta import metadata_methods as methods
from holdfast._meta.all_spaces import all_spaces
from holdfast._meta.audit.log import AuditLog
from holdfast._meta.backup_admin import BackupAdmin, ScanReport, scan
from holdfast._meta.credentials import ClusterCredential, TokenCredential
from holdfast._meta.policy_admin import PolicyAdmin
from holdfast._meta.site_admin import SiteAdmin
from holdfast._meta.tls import Tls, pems_of
from holdfast.errors import FailedPrecondition, HoldfastError, InvalidArgument, Unauthenticated
from holdfast_kvstore.checks import check_integer, check_lookup_name, check_text
from holdfast_kvstore.metadata.calls import Method, Reply
from holdfast_kvstore.metadata.client import MetadataClient
from holdfast_kvstore.metadata.members import check_address
from holdfast_kvstore.policies import TIMES
from holdfast_kvstore.qos import check_qos
from holdfast_kvstore.security.secret import Secret, load_secret, naming_origin
from holdfast_kvstore.settings.addresses import split_addresses
from holdfast_proto import (
    accounts_pb2,
    activity_pb2,
    cache_pb2,
    clock_pb2,
    members_pb2,
    recovery_pb2,
    reencoding_pb2,
)
from holdfast_proto import meta_pb2 as pb

DEADLINE_S = TIMES.metadata_deadline_ms / 1000
_UINT32_MAX, _UINT64_MAX = 2**32 - 1, 2**64 - 1
_OTHERS_S = 2.0
"""The time limit for asking other members for the leader, if the first member does not know it."""


def _leader_in(status: pb.StatusReply) -> str:
    return next((it.address for it in status.members if it.id == status.leader_id), "")


class AdminClient(Closing):
    """The calls of operators: tenants, data nodes and Raft membership.

        with holdfast.AdminClient("meta-1:7300", "file:cluster.secret") as admin:
            key = admin.create_tenant("demo").api_key

    Calls return the messages of `holdfast_proto.meta_pb2`. A change is applied only once, even if
    it is retried after a lost response. Every call raises the cluster's error, Unavailable,
    DeadlineExceeded or InvalidArgument.

    Args:
        addresses: The metadata nodes as `host:port`, in a sequence or separated by commas.
        secret: The cluster secret, or a reference to it: "file:PATH" or "env:NAME".
        deadline_s: The deadline of each call in seconds.
        tls: TLS files, required for metadata nodes on other hosts.
        token: A token from `holdfast admin-token`, instead of the secret.
        protocol: With a token: the protocol that audit records name.
        gateway_token: With a token: as for `connect`.
    """

    def __init__(
        self,
        addresses: str | Iterable[str],
        secret: str | Secret | None = None,
        deadline_s: float = DEADLINE_S,
        tls: Tls | None = None,
        *,
        token: str | None = None,
        protocol: str = "native",
        gateway_token: Callable[[], str] | None = None,
    ) -> None:
        if (secret is None) == (token is None):
            raise InvalidArgument("pass either the cluster secret or an admin token")
        if isinstance(addresses, str):
            addresses = split_addresses(addresses)
        if isinstance(secret, str):
            secret = load_secret(secret, what="cluster secret")
        self._secret = secret
        credential = (
            TokenCredential(token or "", protocol, gateway_token)
            if secret is None
            else ClusterCredential(secret)
        )
        self._metadata = MetadataClient(addresses, credential, pems_of(tls))
        self._deadline_s = deadline_s

    @property
    def audit(self) -> AuditLog:
        """The audit records of the cluster and of all tenants."""
        return AuditLog(self._call, "AdminAudit")

    @property
    def sites(self) -> SiteAdmin:
        """The calls that pair this cluster with other sites, and link tenants."""
        return SiteAdmin(self._call)

    @property
    def policies(self) -> PolicyAdmin:
        """The calls that control at which sites data may be stored, cached and read."""
        return PolicyAdmin(self._call)

    def status(self, *, with_jobs: bool = False) -> pb.StatusReply:
        """Returns the members, data nodes and totals, from the leader if there is one.

        Args:
            with_jobs: Also fill `daemon_jobs`, with the background jobs of every daemon.
        """
        found, is_leaders = self._from_leader_or_not()
        # Ask the leader, because a follower does not know the other members' progress.
        if is_leaders and not with_jobs:
            return found
        return self._call(methods.STATUS, pb.StatusRequest(with_jobs=with_jobs))

    def activity(
        self, tenant: str = "", *, history_after_ms: int | None = None
    ) -> activity_pb2.ActivityReply:
        """Returns the data nodes' throughput and latency over the last seconds, and hit rates.

        Args:
            tenant: Whose traffic to report. By default it is the cluster's, by node and by tenant.
            history_after_ms: Also return the history after this Unix time, up to 15 minutes.
        """
        if tenant:
            check_lookup_name("name of a tenant", tenant)
        check_integer("history_after_ms", history_after_ms or 0, 0, _UINT64_MAX)
        request = activity_pb2.ActivityRequest(tenant=tenant, history_after_ms=history_after_ms)
        return self._call(methods.ACTIVITY, request)

    def cache_report(self, tenant: str) -> cache_pb2.CacheReport:
        """Returns what `Cluster.cache_report` returns to a tenant. Raises NotFound.

            curve = admin.cache_report("team-a").curve

        Args:
            tenant: The tenant's name.
        """
        check_lookup_name("name of a tenant", tenant)
        return self._call(methods.CACHE_REPORT, cache_pb2.CacheReportRequest(tenant=tenant))

    def _from_leader_or_not(self) -> tuple[pb.StatusReply, bool]:
        """Returns one member's status, and a flag that is False if another member is known to be
        the leader. Later calls then go to that leader."""
        found = self._call(methods.STATUS, pb.StatusRequest())
        members = self._metadata.members
        asked = members.current()
        leader = _leader_in(found) or self._ask_others_for_leader(asked)
        members.prefer(leader or asked)
        return found, leader in ("", asked)

    def _ask_others_for_leader(self, asked: str) -> str:
        """Asks the other members who leads, because `asked` may be isolated or removed."""
        members, end_s = self._metadata.members, time.monotonic() + _OTHERS_S
        for address in (it for it in members.all() if it != asked):
            members.prefer(address)
            left_s = min(self._deadline_s, end_s - time.monotonic())
            if left_s <= 0:
                break
            with suppress(HoldfastError):
                found = self._metadata.call(methods.STATUS, pb.StatusRequest(), left_s)
                if leader := _leader_in(found):
                    return leader
        return ""

    def create_tenant(self, name: str, limit_bytes: int = 0) -> pb.CreateTenantReply:
        """Creates a tenant and returns its API key, which cannot be retrieved later.

        Args:
            name: The tenant's name.
            limit_bytes: Its quota on each data node; 0 means none.
        """
        check_lookup_name("name of a tenant", name)
        check_integer("limit_bytes", limit_bytes, 0, _UINT64_MAX)
        request = pb.CreateTenantRequest(name=name, limit_bytes=limit_bytes)
        return self._call(methods.CREATE_TENANT, request)

    def delete_tenant(self, name: str, *, with_data: bool = False) -> pb.TenantReply:
        """Deletes a tenant. Raises FailedPrecondition while it has spaces, volumes or topics.

        Args:
            name: The tenant's name.
            with_data: Also delete its spaces, volumes and topics. If the reply's `state` is
                TENANT_STATE_DELETING, the cluster deletes the rest in the background.
        """
        request = self._tenant(name)
        request.with_data = bool(with_data)
        return self._call(methods.DELETE_TENANT, request)

    def suspend_tenant(self, name: str) -> pb.TenantReply:
        """Makes the cluster refuse all keys of a tenant until `resume_tenant`. Its data stays."""
        return self._update_tenant(name, suspended=True)

    def resume_tenant(self, name: str) -> pb.TenantReply:
        """Ends the suspension of a tenant."""
        return self._update_tenant(name, suspended=False)

    def set_tenant_limits(
        self, name: str, *, storage_bytes: int | None = None, metadata_bytes: int | None = None
    ) -> pb.TenantReply:
        """Limits a tenant's physical usage in the whole cluster. None leaves a limit unchanged.

            admin.set_tenant_limits("team-a", storage_bytes=20 << 40)

        `list_tenants` returns the limits and the usage, as `account`.

        Args:
            name: The tenant's name.
            storage_bytes: Flash for its files, versions, snapshots and topics, with their
                redundancy; 0 means no limit.
            metadata_bytes: The size of its rows in the metadata store; 0 means the default share.
        """
        for what, value in (("storage_bytes", storage_bytes), ("metadata_bytes", metadata_bytes)):
            if value is not None:
                check_integer(what, value, 0, _UINT64_MAX)
        return self._update_tenant(
            name, storage_limit_bytes=storage_bytes, metadata_limit_bytes=metadata_bytes
        )

    def _update_tenant(self, name: str, **settings: Any) -> pb.TenantReply:
        check_lookup_name("name of a tenant", name)
        return self._call(
            methods.UPDATE_TENANT, accounts_pb2.UpdateTenantRequest(name=name, **settings)
        )

    def list_tenants(self) -> list[pb.TenantInfo]:
        """Returns every tenant. `usage` is unset while the cluster has no leader."""
        self._from_leader_or_not()
        return list(self._call(methods.LIST_TENANTS, pb.ListTenantsRequest()).tenants)

    def list_spaces(self, tenant: str | None) -> list[pb.SpaceInfo]:
        """Returns a tenant's spaces, sorted by name, or with None every tenant's in turn. Raises
        NotFound for an unknown tenant."""
        if tenant is None:
            return all_spaces(partial(self._call, methods.LIST_TENANT_SPACES), self.list_tenants)
        check_lookup_name("name of a tenant", tenant)
        request = pb.TenantSpacesRequest(tenant=tenant, with_usage=True)
        return list(self._call(methods.LIST_TENANT_SPACES, request).spaces)

    def delete_space(self, tenant: str, name: str) -> None:
        """Deletes a tenant's space with all its blocks. Raises NotFound."""
        check_lookup_name("name of a tenant", tenant)
        check_lookup_name("name of a space", name)
        request = pb.DeleteTenantSpaceRequest(tenant=tenant, name=name)
        self._call(methods.DELETE_TENANT_SPACE, request)

    def rotate_key(self, name: str) -> pb.CreateTenantReply:
        """Issues a second API key. The first stays valid until `revoke_old_keys`."""
        return self._call(methods.ROTATE_KEY, self._tenant(name))

    def revoke_old_keys(self, name: str, *, created: str | None = "revoke") -> pb.TenantReply:
        """Revokes all of a tenant's API keys except the newest.

        `created` says whether to "revoke" or "keep" the access keys, roles, topics' tables and
        triggers of earlier API keys. With None, FailedPrecondition lists them if there are any.
        """
        check_text("created", created or "")
        request = self._tenant(name)
        request.created = created or ""
        reply = self._call(methods.REVOKE_OLD_KEYS, request)
        if created != "keep" and not reply.HasField("created"):
            raise FailedPrecondition(
                "the old API keys are revoked, but the metadata nodes are too old to find what "
                "they have created: review the tenant's access keys, roles and triggers"
            )
        return reply

    def set_tenant_limit(self, name: str, limit_bytes: int) -> pb.TenantReply:
        """Sets a tenant's quota on each data node in bytes; 0 means none."""
        check_integer("limit_bytes", limit_bytes, 0, _UINT64_MAX)
        request = self._tenant(name)
        request.limit_bytes = limit_bytes
        return self._call(methods.SET_TENANT_LIMIT, request)

    def set_volume_quota(
        self, name: str, *, quota_bytes: int | None = None, quota_files: int | None = None
    ) -> pb.TenantReply:
        """Sets the total quota for all volumes of a tenant. 0 removes a limit; None keeps it."""
        request = pb.VolumeQuotaRequest(name=self._tenant(name).name)
        for what, value in (("quota_bytes", quota_bytes), ("quota_files", quota_files)):
            if value is not None:
                check_integer(what, value, 0, _UINT64_MAX)
                setattr(request, what, value)
        return self._call(methods.SET_VOLUME_QUOTA, request)

    def set_tenant_qos(
        self,
        name: str,
        *,
        weight: int | None = None,
        max_bandwidth: int | None = None,
        max_ops: int | None = None,
    ) -> pb.TenantReply:
        """Sets a tenant's weight and its cluster-wide limits. None leaves a setting unchanged.

            admin.set_tenant_qos("batch", weight=1, max_bandwidth=500 << 20)

        `list_tenants` returns the settings, as `qos`.

        Args:
            name: The tenant's name.
            weight: Its share of a busy node relative to other tenants, 1 (the default) to 1,000.
            max_bandwidth: Bytes per second on all data nodes together; 0 means no limit.
            max_ops: Block operations per second on all data nodes together, and separately
                metadata operations per second; 0 means no limit.
        """
        check_lookup_name("name of a tenant", name)
        check_qos(weight, max_bandwidth, max_ops)
        request = pb.TenantQosRequest(
            name=name, weight=weight, max_bandwidth=max_bandwidth, max_ops=max_ops
        )
        return self._call(methods.SET_TENANT_QOS, request)

    def list_nodes(self) -> pb.ListNodesReply:
        """Returns every data node. `load` is unset while the cluster has no leader."""
        self._from_leader_or_not()
        return self._call(methods.LIST_NODES, pb.ListNodesRequest())

    def drain_node(self, node: int) -> pb.NodeInfo:
        """Moves a node's groups to other nodes. It keeps serving the blocks that it still holds."""
        return self._call(methods.DRAIN_NODE, self._node(node)).node

    def undrain_node(self, node: int) -> pb.NodeInfo:
        """Ends a drain, so that groups are assigned to the node again."""
        return self._call(methods.UNDRAIN_NODE, self._node(node)).node

    def remove_node(self, node: int, force: bool = False) -> pb.NodeInfo:
        """Removes a node from the map. `force` removes it even if it still holds blocks."""
        request = self._node(node)
        request.force = force
        return self._call(methods.REMOVE_NODE, request).node

    def set_node_weight(self, node: int, weight: float) -> pb.NodeInfo:
        """Changes a node's share of the groups."""
        _check_weight(weight)
        request = self._node(node)
        request.weight = weight
        return self._call(methods.SET_NODE_WEIGHT, request).node

    def set_maintenance(self, host: str, duration_s: int, *, force: bool = False) -> dict[str, int]:
        """Keeps the data nodes of a host from being marked out, so that it can reboot.

            admin.set_maintenance("store-3", 2 * 3600)

        Returns, for every host in maintenance, the Unix time in milliseconds at which that ends.
        Raises FailedPrecondition if data would be unreadable without the host.

        Args:
            host: The name that `list_nodes` shows.
            duration_s: Seconds from now, up to 7 days; 0 ends the maintenance.
            force: Accept that data is unreadable meanwhile.
        """
        check_text("host", host)
        check_integer("duration_s", duration_s, 0, _UINT32_MAX)
        request = pb.MaintenanceRequest(host=host, duration_s=duration_s, force=bool(force))
        return {it.host: it.until_ms for it in self._call(methods.SET_MAINTENANCE, request).windows}

    def split_groups(self, factor: int) -> int:
        """Splits every placement group into `factor` groups and returns the new epoch."""
        check_integer("factor", factor, 1, _UINT32_MAX)
        request = pb.SplitGroupsRequest(factor=factor)
        return self._call(methods.SPLIT_GROUPS, request).epoch

    def bootstrap(self) -> None:
        """Lets a majority of the initial members form a new cluster without the others.

        It needs the cluster secret. Raises FailedPrecondition if a cluster is known to exist.
        """
        self._call(methods.BOOTSTRAP, members_pb2.BootstrapRequest())

    def add_member(self, member: int, address: str) -> list[pb.MemberStatus]:
        """Records a metadata node's address. The node joins the Raft group when it starts."""
        check_text("address", address)
        check_address(address)
        request = _member(member)
        request.address = address
        return list(self._call(methods.ADD_MEMBER, request).members)

    def remove_member(self, member: int) -> list[pb.MemberStatus]:
        """Removes a metadata member. Raises FailedPrecondition if it is the leader or the last."""
        request = _member(member)
        try:
            return list(self._call(methods.REMOVE_MEMBER, request).members)
        except FailedPrecondition:
            if [present.id for present in self.status().members] != [member]:
                raise
            raise FailedPrecondition(
                f"member {member} is the only metadata node and holds all metadata: add another "
                "one first (`cluster.join` in its configuration), transfer leadership to it, "
                "then remove this one"
            ) from None

    def transfer_leader(self, member: int) -> list[pb.MemberStatus]:
        """Transfers Raft leadership to `member`."""
        return list(self._call(methods.TRANSFER_LEADER, _member(member)).members)

    def forget_gateway(self, address: str) -> None:
        """Ends the report that the gateway at `address` has died. Raises NotFound."""
        self._call(methods.FORGET_GATEWAY, pb.ForgetGatewayRequest(address=address))

    def raise_level(self, level: int) -> pb.StatusReply:
        """Raises the cluster's feature level. It cannot be lowered again."""
        check_integer("level", level, 0, _UINT32_MAX)
        return self._call(methods.RAISE_LEVEL, pb.RaiseLevelRequest(level=level))

    @property
    def backups(self) -> BackupAdmin:
        """Backups and recovery mode. These calls need the cluster secret."""
        return BackupAdmin(self._call)

    def weak_data(self) -> reencoding_pb2.WeakData:
        """Returns the volumes and topics that tolerate fewer failures than a new one would, and
        those whose redundancy is being changed."""
        return self._call(methods.FIND_WEAK_DATA, reencoding_pb2.WeakDataRequest())

    def scan(self, timeout_s: float = 86_400, *, accepts_last: bool = False) -> ScanReport:
        """Compares the metadata with the stored chunks, and names the files that are lost.

            for file in admin.scan().lost:
                print(file.tenant, file.volume, file.path)

        Args:
            timeout_s: Seconds to wait for the result.
            accepts_last: Return the result of the last scan, if there is one, instead of starting a
                scan.
        """
        return scan(self._call, timeout_s, accepts_last=accepts_last)

    def approve_orphans(self) -> None:
        """Lets scans delete all the orphaned chunks that exist now, even if there are very many."""
        self._call(methods.APPROVE_ORPHANS, recovery_pb2.ApproveOrphansRequest())

    def confirm_time(self, unix_ms: int | None = None) -> clock_pb2.ConfirmTimeReply:
        """Confirms that a time is correct, by default this machine's. It needs the cluster secret.

        Raises FailedPrecondition unless the time matches the cluster's or the leader's wall clock.
        """
        unix_ms = time.time_ns() // 1_000_000 if unix_ms is None else unix_ms
        check_integer("unix_ms", unix_ms, 0, _UINT64_MAX)
        return self._call(methods.CONFIRM_TIME, clock_pb2.ConfirmTimeRequest(unix_ms=unix_ms))

    def rotate_signing_key(self) -> pb.RotateSigningKeyReply:
        """Generates a new ticket signing key. The previous one is trusted until the next rotation.

        Raises FailedPrecondition while tickets signed by the key to be dropped may still be valid.
        """
        return self._call(methods.ROTATE_SIGNING_KEY, pb.RotateSigningKeyRequest())

    def close(self) -> None:
        """Closes every connection."""
        self._metadata.close()

    def _call(self, method: Method[Reply], request: Message) -> Reply:
        try:
            if "sequence" in request.DESCRIPTOR.fields_by_name:
                return self._metadata.change(method, request, self._deadline_s)
            return self._metadata.call(method, request, self._deadline_s)
        except Unauthenticated as error:
            if self._secret is None:
                raise
            raise naming_origin(error, self._secret) from error

    def _tenant(self, name: str) -> pb.TenantRequest:
        check_lookup_name("name of a tenant", name)
        return pb.TenantRequest(name=name)

    def _node(self, node: int) -> pb.NodeRequest:
        check_integer("id of the node", node, 1, _UINT64_MAX)
        return pb.NodeRequest(node=node)


def _member(member: int) -> pb.MemberRequest:
    check_integer("id of the member", member, 1, _UINT64_MAX)
    return pb.MemberRequest(id=member)


def _check_weight(weight: float) -> None:
    # Only the range is checked here. The cluster checks that the weight is a whole number.
    try:
        possible = 0 <= weight <= _UINT32_MAX
    except (TypeError, ValueError):
        possible = False
    if not possible:
        raise InvalidArgument(f"weight is {weight!r}, it must be a number from 0 to {_UINT32_MAX}")
