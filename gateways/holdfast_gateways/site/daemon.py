"""Runs the link between sites as a gateway."""

from __future__ import annotations

from holdfast.site_link import Observation, SiteLink
from holdfast_gateways.runtime.gateway import Gateway
from holdfast_gateways.runtime.metrics import is_fault
from holdfast_kvstore.security.secret import load_secret


class SiteGateway(Gateway):
    """The gateway that links this cluster with other sites.

    It authenticates other sites by their certificates, and calls its cluster with the cluster
    secret.
    """

    name = "site"

    def listen(self) -> str:
        secret, listen = load_secret(self.config.secret), self.config.listener.address
        link = SiteLink(self.upstream.address, secret, listen, self.upstream.tls, self._observe)
        address = link.start()
        self.running.callback(link.stop)
        return address

    def _observe(self, call: Observation) -> None:
        self.metrics.observe(
            call.operation,
            "ok" if call.error is None else call.error.code,
            call.seconds,
            is_fault=call.error is not None and is_fault(call.error),
            tenant=call.tenant,
            received_bytes=call.received_bytes,
            sent_bytes=call.sent_bytes,
        )
