"""Puts every service on the server: this project's, health, reflection."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import grpc.aio
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from holdfast_metanode.audit.rules import check_declared
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.services.admin import AdminService
from holdfast_metanode.services.admission import schedule_calls
from holdfast_metanode.services.audit import (
    AdminAuditService,
    MemberAuditService,
    TenantAuditService,
)
from holdfast_metanode.services.backups import BackupsService
from holdfast_metanode.services.clocks import ClocksService
from holdfast_metanode.services.gateway import GatewayService
from holdfast_metanode.services.key_uses import MemberKeysService
from holdfast_metanode.services.membership import MembershipService
from holdfast_metanode.services.namespace import NamespaceService
from holdfast_metanode.services.raft import RaftService
from holdfast_metanode.services.sites.admin import SiteAdminService
from holdfast_metanode.services.sites.link import SiteLinkService
from holdfast_metanode.services.sites.tenants import SitesService
from holdfast_metanode.services.streams import StreamsService
from holdfast_metanode.services.tenancy import TenancyService
from holdfast_metanode.services.triggers import TriggersService
from holdfast_proto import (
    audit_pb2,
    audit_pb2_grpc,
    clock_pb2,
    clock_pb2_grpc,
    gateway_pb2,
    gateway_pb2_grpc,
    namespace_pb2,
    namespace_pb2_grpc,
    recovery_pb2,
    recovery_pb2_grpc,
    sites_pb2,
    sites_pb2_grpc,
    streams_pb2,
    streams_pb2_grpc,
    triggers_pb2,
    triggers_pb2_grpc,
)
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import meta_pb2_grpc as stubs

_SERVICERS: dict[str, tuple[Callable[[MemberContext], object], Callable[[Any, Any], None]]] = {
    "Tenancy": (TenancyService, stubs.add_TenancyServicer_to_server),
    "Admin": (AdminService, stubs.add_AdminServicer_to_server),
    "Membership": (MembershipService, stubs.add_MembershipServicer_to_server),
    "Raft": (RaftService, stubs.add_RaftServicer_to_server),
    "Backups": (BackupsService, recovery_pb2_grpc.add_BackupsServicer_to_server),
    "Clocks": (ClocksService, clock_pb2_grpc.add_ClocksServicer_to_server),
    "Namespace": (NamespaceService, namespace_pb2_grpc.add_NamespaceServicer_to_server),
    "MemberKeys": (MemberKeysService, namespace_pb2_grpc.add_MemberKeysServicer_to_server),
    "Streams": (StreamsService, streams_pb2_grpc.add_StreamsServicer_to_server),
    "Triggers": (TriggersService, triggers_pb2_grpc.add_TriggersServicer_to_server),
    "Sites": (SitesService, sites_pb2_grpc.add_SitesServicer_to_server),
    "SiteAdmin": (SiteAdminService, sites_pb2_grpc.add_SiteAdminServicer_to_server),
    "SiteLink": (SiteLinkService, sites_pb2_grpc.add_SiteLinkServicer_to_server),
    "Gateway": (GatewayService, gateway_pb2_grpc.add_GatewayServicer_to_server),
    "TenantAudit": (TenantAuditService, audit_pb2_grpc.add_TenantAuditServicer_to_server),
    "AdminAudit": (AdminAuditService, audit_pb2_grpc.add_AdminAuditServicer_to_server),
    "MemberAudit": (MemberAuditService, audit_pb2_grpc.add_MemberAuditServicer_to_server),
}
_DESCRIPTORS = {
    **audit_pb2.DESCRIPTOR.services_by_name,
    **clock_pb2.DESCRIPTOR.services_by_name,
    **recovery_pb2.DESCRIPTOR.services_by_name,
    **meta.DESCRIPTOR.services_by_name,
    **sites_pb2.DESCRIPTOR.services_by_name,
    **namespace_pb2.DESCRIPTOR.services_by_name,
    **streams_pb2.DESCRIPTOR.services_by_name,
    **triggers_pb2.DESCRIPTOR.services_by_name,
    **gateway_pb2.DESCRIPTOR.services_by_name,
}
SERVICES = tuple(_DESCRIPTORS[name].full_name for name in _SERVICERS)
"""Full names of this project's services."""
_SCHEDULED = ("Tenancy", "Namespace", "Streams", "Triggers", "TenantAudit")
"""Operators and daemons are never queued behind tenants."""
_HEALTH_INTERVAL_S = 0.2


def add_services(server: grpc.aio.Server, member: MemberContext) -> health.aio.HealthServicer:
    """Registers everything; returns the health service, which `Health` keeps up to date."""
    for name, (servicer, add) in _SERVICERS.items():
        check_declared(_DESCRIPTORS[name], servicer)
        instance = servicer(member)
        if name in _SCHEDULED:
            schedule_calls(_DESCRIPTORS[name], instance, member)
        add(instance, server)
    healthy = health.aio.HealthServicer()
    health_pb2_grpc.add_HealthServicer_to_server(healthy, server)
    names = (*SERVICES, health.SERVICE_NAME, reflection.SERVICE_NAME)
    reflection.enable_server_reflection(names, server)
    return healthy


class Health:
    """Serving means: the cluster is bootstrapped and a leader is known here."""

    def __init__(self, service: health.aio.HealthServicer, member: MemberContext) -> None:
        self._service = service
        self._member = member

    async def run(self) -> None:
        """Until cancelled."""
        shown = None
        while True:
            with self._member.machine.view() as view:
                bootstrapped = view.bootstrapped()
            serving = bootstrapped and self._member.host.role_status.leader is not None
            if serving is not shown:
                shown = serving
                names = health_pb2.HealthCheckResponse
                status = names.SERVING if serving else names.NOT_SERVING
                for name in ("", *SERVICES):
                    await self._service.set(name, status)
            await asyncio.sleep(_HEALTH_INTERVAL_S)
