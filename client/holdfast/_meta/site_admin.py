"""Operators' calls on sites."""

from __future__ import annotations

from collections.abc import Mapping

from holdfast._meta import metadata_methods as methods
from holdfast._meta.audit.log import Call
from holdfast_kvstore.checks import check_lookup_name, check_text, checked_ms
from holdfast_proto import sites_pb2 as pb

Labels = Mapping[str, str] | None


class SiteAdmin:
    """`AdminClient.sites`: pairs sites. Most calls return a `holdfast_proto.sites_pb2.SiteList`.

    eu.sites.init("eu", "eu.example.com:7380", {"region": "eu"})
    us.sites.init("us", "us.example.com:7380", {"region": "us"})
    us.sites.add(eu.sites.token(labels={"region": "us"}), labels={"region": "eu"})
    eu.sites.link("demo", "us")
    us.sites.link("demo", "eu")
    """

    def __init__(self, call: Call) -> None:
        self._call = call

    def init(self, name: str, address: str, labels: Labels = None) -> pb.SiteList:
        """Makes this cluster a site, whose gateway is reached at `address`."""
        return self._call(methods.INIT_SITE, _request(name, address, labels))

    def token(self, expires_in: float = 3600, labels: Labels = None) -> str:
        """Returns a secret with which one other site can pair with this one.

        Args:
            expires_in: Its lifetime in seconds, up to 7 days.
            labels: The labels that this site gives the other site, whose own labels are ignored.
        """
        request = _request("", "", labels)
        request.lifetime_ms = checked_ms("expires_in", expires_in, 7 * 86_400_000)
        return self._call(methods.INVITE_SITE, request).token

    def add(self, token: str, *, address: str = "", labels: Labels = None) -> pb.SiteList:
        """Pairs this site with the one that made `token`. Both site gateways must be running.

        `labels` are the labels that this site gives the peer. `address` overrides the peer's own.
        """
        check_text("token", token)
        request = _request("", address, labels)
        request.token = token
        return self._call(methods.ADD_SITE, request)

    def update(self, name: str, *, address: str = "", labels: Labels = None) -> pb.SiteList:
        """Changes the address or labels of this site or a peer. An empty value removes a label."""
        return self._call(methods.UPDATE_SITE, _request(name, address, labels))

    def remove(self, name: str, *, force: bool = False) -> pb.SiteList:
        """Unpairs a peer. With `force`, this ends the sharing of volumes with it."""
        return self._call(methods.REMOVE_SITE, _request(name, force=force))

    def forget(self, name: str) -> pb.SiteList:
        """Declares that a removed site has no copies left, so that purges stop waiting for it."""
        return self._call(methods.FORGET_SITE, _request(name))

    def link(self, tenant: str, site: str) -> pb.SiteList:
        """Lets a tenant share volumes with a peer's tenant of that name. Call it at both sites."""
        return self._call(methods.LINK_TENANT, _request(site, tenant=tenant))

    def unlink(self, tenant: str, site: str, *, force: bool = False) -> pb.SiteList:
        """Undoes `link`. With `force`, this ends the sharing of the tenant's volumes."""
        return self._call(methods.UNLINK_TENANT, _request(site, tenant=tenant, force=force))

    def list(self) -> pb.SiteList:
        """Returns this site, and its peers with the state of their links."""
        return self._call(methods.LIST_SITES, pb.SiteRequest())

    def sharing(self) -> Mapping[str, pb.SharingStatus]:
        """Returns the status of every shared volume, by `TENANT/VOLUME`."""
        return dict(self._call(methods.LIST_SHARING, pb.SiteRequest()).volumes)


def _request(
    name: str, address: str = "", labels: Labels = None, tenant: str = "", *, force: bool = False
) -> pb.SiteRequest:
    for text in (name, address, tenant, *(labels or {}), *(labels or {}).values()):
        check_lookup_name("a name, address or label", text)
    return pb.SiteRequest(
        name=name, address=address, labels=labels, tenant=tenant, force=bool(force)
    )
