"""The services of a member, and the route to each of their methods."""

from __future__ import annotations

from collections.abc import Callable

from google.protobuf.descriptor_pool import Default

from holdfast_metanode.audit.rules import check_declared
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.services.calls.admission import schedule_calls
from holdfast_metanode.services.calls.dispatcher import Route
from holdfast_metanode.services.calls.key_uses import MemberKeysService
from holdfast_metanode.services.nodes.clocks import ClocksService
from holdfast_metanode.services.nodes.members import MembersService
from holdfast_metanode.services.nodes.membership import MembershipService
from holdfast_metanode.services.nodes.raft import RaftService
from holdfast_metanode.services.operators.admin import AdminService
from holdfast_metanode.services.operators.backups import BackupsService
from holdfast_metanode.services.sites.admin import SiteAdminService
from holdfast_metanode.services.sites.link import SiteLinkService
from holdfast_metanode.services.sites.tenants import SitesService
from holdfast_metanode.services.tenants.audit import (
    AdminAuditService,
    MemberAuditService,
    TenantAuditService,
)
from holdfast_metanode.services.tenants.gateway import GatewayService
from holdfast_metanode.services.tenants.namespace import NamespaceService
from holdfast_metanode.services.tenants.roles import RolesService, TokenExchangeService
from holdfast_metanode.services.tenants.streams import StreamsService
from holdfast_metanode.services.tenants.tenancy import TenancyService
from holdfast_metanode.services.tenants.triggers import TriggersService

_SERVICERS: dict[str, Callable[[MemberContext], object]] = {
    "Tenancy": TenancyService,
    "Admin": AdminService,
    "Membership": MembershipService,
    "Raft": RaftService,
    "Members": MembersService,
    "Backups": BackupsService,
    "Clocks": ClocksService,
    "Namespace": NamespaceService,
    "MemberKeys": MemberKeysService,
    "Streams": StreamsService,
    "Triggers": TriggersService,
    "Roles": RolesService,
    "TokenExchange": TokenExchangeService,
    "Sites": SitesService,
    "SiteAdmin": SiteAdminService,
    "SiteLink": SiteLinkService,
    "Gateway": GatewayService,
    "TenantAudit": TenantAuditService,
    "AdminAudit": AdminAuditService,
    "MemberAudit": MemberAuditService,
}
_DESCRIPTORS = {name: Default().FindServiceByName(f"holdfast.v1.{name}") for name in _SERVICERS}
"""The descriptor of each service, which its servicer's module has registered on import."""
SERVICES = tuple(service.full_name for service in _DESCRIPTORS.values())
_SCHEDULED = ("Tenancy", "Namespace", "Streams", "Triggers", "TenantAudit", "Roles")
"""The services that pass the tenants' scheduler. Operators and daemons bypass it."""


def routes_of(member: MemberContext) -> dict[str, Route]:
    """Creates the services, and returns their methods by full name."""
    routes = []
    for name, servicer in _SERVICERS.items():
        check_declared(_DESCRIPTORS[name], servicer)
        instance = servicer(member)
        if name in _SCHEDULED:
            schedule_calls(_DESCRIPTORS[name], instance, member)
        routes += [Route.of(method, instance) for method in _DESCRIPTORS[name].methods]
    return {route.path: route for route in routes}
