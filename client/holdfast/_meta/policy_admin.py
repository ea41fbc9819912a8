"""Operators' calls on residency policies."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast._meta import metadata_methods as methods
from holdfast._meta.audit.log import Call
from holdfast_kvstore.checks import check_lookup_name
from holdfast_kvstore.objects.names import check_volume_name
from holdfast_proto import residency_pb2 as pb

Selectors = str | Sequence[str]


class PolicyAdmin:
    """Manages residency policies, as `AdminClient.policies`. Call it at the volumes' home site.

    admin.policies.set("team-a", "records", store="region=eu", read="region=uk")
    """

    def __init__(self, call: Call) -> None:
        self._call = call

    def set(
        self,
        tenant: str,
        volume: str | None = None,
        *,
        store: Selectors = (),
        cache: Selectors = (),
        read: Selectors = (),
        replicas: Selectors = (),
        no_export: bool = False,
    ) -> pb.PolicyStatus:
        """Replaces a policy, which is enforced at once. See `list` for the progress of purges.

        A selector is `*`, or labels that a site must all have, such as `region=eu,tier=gold`.

        Args:
            tenant: The tenant.
            volume: One of its volumes. By default, the policy applies to all its volumes whose home
                is this site.
            store: The sites that may be the home or keep a replica. By default they are those of
                `cache`, or else of `read`, or else all.
            cache: Further sites that may cache the data.
            read: Further sites that may read and write it, without keeping it.
            replicas: For each selector, a matching site other than the home keeps a replica.
            no_export: Forbids copies to other object stores. It needs feature level 10.
        """
        request = _request(tenant, volume)
        request.rule.SetInParent()
        request.rule.no_export = bool(no_export)
        given = {"store": store, "cache": cache, "read": read, "replicas": replicas}
        for field, selectors in given.items():
            for selector in [selectors] if isinstance(selectors, str) else selectors:
                check_lookup_name("a selector", selector)
                getattr(request.rule, field).append(selector)
        return next(iter(self._call(methods.SET_POLICY, request).policies), pb.PolicyStatus())

    def clear(self, tenant: str, volume: str | None = None) -> None:
        """Removes a tenant's policy, or with `volume` that volume's own and inherited rules."""
        self._call(methods.SET_POLICY, _request(tenant, volume))

    def list(self, tenant: str = "", volume: str | None = None) -> Sequence[pb.PolicyStatus]:
        """Returns policies, each with the sites that have yet to confirm a purge."""
        return tuple(self._call(methods.LIST_POLICIES, _request(tenant, volume)).policies)

    def explain(
        self, tenant: str, volume: str | None = None, site: str = ""
    ) -> Sequence[pb.PolicyVerdict]:
        """Explains whether each site, or only `site`, may store, cache and read the data."""
        check_lookup_name("name of a site", site)
        request = _request(tenant, volume)
        request.site = site
        return tuple(self._call(methods.EXPLAIN_POLICY, request).verdicts)


def _request(tenant: str, volume: str | None) -> pb.PolicyRequest:
    check_lookup_name("name of a tenant", tenant)
    # Refuse an empty name, which would apply the change to the whole tenant.
    if volume is not None:
        check_volume_name("volume", volume)
    return pb.PolicyRequest(tenant=tenant, volume=volume or "")
