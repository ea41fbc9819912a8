"""The operator's view of sites: links, shared volumes and residency policies."""

from __future__ import annotations

from holdfast_gateways.console.api.call import Call, plain


def describe(call: Call) -> object:
    """Returns no local site in a cluster that is not one."""
    sites = call.admin.sites.list()
    if not sites.HasField("local"):
        return {"local": None}
    for info in (sites.local, *(peer.info for peer in sites.peers)):
        info.ClearField("certificate")
    volumes = sorted(call.admin.sites.sharing().items())
    return plain(sites) | {
        "volumes": [plain(status) | {"name": name} for name, status in volumes],
        "policies": plain(call.admin.policies.list()),
    }
