"""Checks the site gateway, and its link to each paired site."""

from __future__ import annotations

import socket
import ssl

from holdfast.errors import DeadlineExceeded, Unavailable
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.runtime.checks import GatewayTarget
from holdfast_kvstore.settings.addresses import split_address
from holdfast_proto import sites_pb2 as pb


def check(target: GatewayTarget) -> str:
    """Checks the gateway's certificate, and asks the metadata nodes for the state of its links.

    The check cannot ask the gateway, which accepts calls only from sites. A link is up while the
    other site's metadata nodes answer this gateway's calls.
    """
    sites = target.admin.sites.list()
    if not sites.HasField("local"):
        socket.create_connection(split_address(target.address), target.tenant.deadline_s).close()
        return "it listens; `holdfast site init` makes this cluster a site"
    try:
        wait_for("the links", lambda: not _fault(target, sites.local), target.wait_s)
    except DeadlineExceeded:
        if fault := _fault(target, sites.local):
            raise Unavailable(fault) from None
    if not sites.peers:
        return f"it serves site {sites.local.name}, which is not paired yet"
    return f"site {sites.local.name} reaches {', '.join(peer.info.name for peer in sites.peers)}"


def _fault(target: GatewayTarget, local: pb.SiteInfo) -> str:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname = False  # The certificate is pinned.
    tls.load_verify_locations(cadata=local.certificate.decode())
    tls.set_alpn_protocols(["h2"])
    address, timeout = split_address(target.address), target.tenant.deadline_s
    try:
        # This needs no client certificate: in TLS 1.3, the client's handshake is complete before
        # the server checks for one.
        with socket.create_connection(address, timeout) as plain, tls.wrap_socket(plain):
            pass
    except ssl.SSLCertVerificationError:
        return f"it is not the gateway of site {local.name}, or cannot reach the metadata nodes"
    except OSError as error:
        return str(error)
    return "; ".join(
        f"site {peer.info.name} is not reachable: {peer.link.problem}"
        for peer in target.admin.sites.list().peers
        if not peer.link.is_up
    )
