"""A gateway's own calls to the metadata cluster, authenticated by a gateway token."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass

from holdfast._meta import metadata_methods as methods
from holdfast._meta.admin import DEADLINE_S
from holdfast._meta.credentials import BearerCredential
from holdfast._meta.tls import Tls, pems_of
from holdfast.errors import InvalidArgument
from holdfast_kvstore.metadata.client import MetadataClient
from holdfast_kvstore.settings.addresses import split_addresses
from holdfast_kvstore.version import VERSION
from holdfast_proto import audit_pb2, streams_pb2
from holdfast_proto import gateway_pb2 as pb


@dataclass(frozen=True, slots=True)
class GatewayInfo:
    """A running gateway."""

    address: str
    """The `host:port` at which clients reach it."""
    tls: bool


class GatewayClient:
    """A gateway's own calls: it looks up access keys, and reports refusals. Thread-safe.

    Every call raises Unauthenticated for an invalid token, Unavailable or DeadlineExceeded.

    Args:
        addresses: The metadata nodes as `host:port`, in a sequence or separated by commas.
        token: Returns the gateway token. It is asked for each call, so the token can be replaced.
        deadline_s: The deadline of each call in seconds.
        tls: TLS files, required for metadata nodes on other hosts.
    """

    def __init__(
        self,
        addresses: str | Iterable[str],
        token: Callable[[], str],
        deadline_s: float = DEADLINE_S,
        tls: Tls | None = None,
    ) -> None:
        if isinstance(addresses, str):
            addresses = split_addresses(addresses)
        self._metadata = MetadataClient(addresses, BearerCredential(token), pems_of(tls))
        self._deadline_s = deadline_s

    def find_access_keys(self, key_ids: Iterable[str]) -> set[str]:
        """Returns the ids among `key_ids` (at most 256) that belong to valid access keys."""
        request = pb.AccessKeyIds(ids=key_ids)
        return set(self._metadata.call(methods.FIND_ACCESS_KEYS, request, self._deadline_s).ids)

    def secret_of(self, key_id: str) -> tuple[str, str]:
        """Returns the tenant and the secret of an access key. The call is audited.

        Raises NotFound, and FailedPrecondition if the key's cluster secret has been retired.
        """
        request = pb.AccessKeySecretRequest(id=key_id)
        reply = self._metadata.call(methods.GET_ACCESS_KEY_SECRET, request, self._deadline_s)
        return reply.tenant, reply.secret

    def report_refusals(self, refusals: Iterable[audit_pb2.Refusal]) -> None:
        """Reports up to 256 kinds of requests that the gateway has refused, for the audit log."""
        request = audit_pb2.RefusalReport(refusals=refusals)
        self._metadata.call(methods.REPORT_REFUSALS, request, self._deadline_s)

    def announce(self, announcement: pb.GatewayAnnouncement) -> pb.GatewayList:
        """Renews this gateway's lease, and returns the running gateways of its protocol."""
        request = pb.GatewayAnnouncement(version=VERSION, unix_ms=time.time_ns() // 1_000_000)
        request.MergeFrom(announcement)
        if request.jobs:
            with suppress(InvalidArgument):  # Too many jobs must not cost the gateway its lease.
                return self._metadata.call(methods.ANNOUNCE_GATEWAY, request, self._deadline_s)
            request.ClearField("jobs")
        return self._metadata.call(methods.ANNOUNCE_GATEWAY, request, self._deadline_s)

    def claim_table(self) -> streams_pb2.TopicRecord | None:
        """Claims a topic whose records this gateway must copy to the topic's table, if any."""
        claim = streams_pb2.TableClaim(is_new_writer=True)
        topic = self._metadata.call(methods.CLAIM_TABLE, claim, self._deadline_s)
        return topic if topic.id else None

    def report_table(self, report: streams_pb2.TableReport) -> None:
        """Reports the progress of a table that this gateway has claimed."""
        self._metadata.call(methods.REPORT_TABLE, report, self._deadline_s)

    def close(self) -> None:
        """Closes every connection."""
        self._metadata.close()
