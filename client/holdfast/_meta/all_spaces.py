"""Lists the spaces of all tenants, in pages."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

from holdfast.errors import NotFound
from holdfast_proto import meta_pb2 as pb


def all_spaces(
    ask: Callable[[pb.TenantSpacesRequest], pb.ListSpacesReply],
    tenants: Callable[[], Iterable[pb.TenantInfo]],
) -> list[pb.SpaceInfo]:
    """Returns the spaces with their usage, by tenant and then by name."""
    found: list[pb.SpaceInfo] = []
    request = pb.TenantSpacesRequest(with_usage=True, of_all_tenants_after=0)
    try:
        while page := ask(request).spaces:
            found += page
            request.of_all_tenants_after = page[-1].number
    except NotFound:  # A metadata node of 0.4.0 lists one tenant at a time.
        found.clear()
        for name in (tenant.name for tenant in tenants() if tenant.spaces):
            with suppress(NotFound):  # The tenant was deleted meanwhile.
                found += ask(pb.TenantSpacesRequest(tenant=name, with_usage=True)).spaces
    return sorted(found, key=lambda space: (space.tenant_number, space.name))
