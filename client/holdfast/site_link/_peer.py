"""The link to one other site: its connections, its list of shared volumes, and its read leases."""

from __future__ import annotations

import itertools
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from threading import Event, Lock, Thread

import grpc
import structlog

from holdfast._volumes.slice_leases import now_s
from holdfast.errors import Busy, HoldfastError, PermissionDenied, Unauthenticated, Unavailable
from holdfast.site_link._local import LocalSite
from holdfast.site_link._window import CALLS_MAX, Grant, Window
from holdfast_kvstore.cluster.sites import (
    LINK_OPTIONS,
    PAGE_BYTES_MAX,
    READ_LEASE_MS,
    checked_reply,
    link_credentials,
)
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.security.tls_files import is_unknown_issuer
from holdfast_proto import sites_pb2 as pb

_LOG = structlog.get_logger("gateway")
CALL_S = 1.7
"""The deadline of a call that a client waits for. It is shorter than the deadline with which the
metadata node relays the call to this gateway."""
_BULK_S = 60.0
_GRANTED_S = 30.0
_BYTES_PER_S_MIN = 4 << 10
"""The lowest expected bandwidth. A call's deadline includes time for its data at this rate."""
_POLL_S = 3.0
_LOST_POLLS, _LOST_S = 3, 5.0
"""A site counts as unreachable once this many polls in a row have failed, over this much time."""
_RETRY_S = 0.25
_REFUSED_RETRY_S = 3.0
_READ_LEASE_S = 0.9 * READ_LEASE_MS / 1000
"""How long a read lease is trusted. The margin allows for clock drift."""
_BULK_CONNECTIONS = 4
_TRANSFERS = 16


class Connection:
    """One connection to another site's gateway. `count` gets the bytes sent and received."""

    def __init__(
        self,
        site: pb.SiteInfo,
        key: bytes,
        certificate: bytes,
        count: Callable[[int, int], None] | None = None,
    ) -> None:
        self._site = site
        credentials = link_credentials(site, key, certificate)
        self.channel = grpc.secure_channel(site.address, credentials, LINK_OPTIONS)
        self._call: grpc.UnaryUnaryMultiCallable[bytes, bytes] = self.channel.unary_unary(
            "/holdfast.v1.SiteGateway/Call"
        )
        self._count = count

    def call(self, call: pb.SiteCall, deadline_s: float) -> pb.SiteReply:
        """Makes one call, and returns the reply. Raises the other site's error, or Unavailable."""
        where, body = f"site {self._site.name!r} at {self._site.address}", call.SerializeToString()
        try:
            reply: bytes | None = self._call(body, timeout=deadline_s)
            if reply is None:
                raise Unavailable(f"the call to {where} ended without a response")
            if self._count is not None:
                self._count(len(body), len(reply))
            return checked_reply(pb.SiteReply.FromString(reply))
        # Change the error, or it would suggest that the client's key is wrong.
        except Unauthenticated as error:
            raise PermissionDenied(f"{where} refuses this site: {error.message}") from None
        except grpc.RpcError as error:
            if error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED:
                raise Busy(f"the gateway of {where} has too many calls in progress") from None
            why = (error.details() or "")[:300]
            if is_unknown_issuer(why):  # Reword it, or clients would blame their own certificate.
                why = "its gateway has another identity: it is starting, or the site was rebuilt"
            raise Unavailable(f"{where} is unreachable: {why}", reason=Reason.LINK_FAILED) from None
        except ValueError:  # The channel was closed.
            raise Unavailable(f"the link to {where} is being closed") from None


class Peer:
    """The link to another site, which it polls until it is closed. Thread-safe."""

    def __init__(
        self,
        info: pb.SiteInfo,
        identity: pb.LocalSite,
        local: LocalSite,
        on_directory: Callable[[str, pb.Directory], None],
    ) -> None:
        self.info = info
        self.holder = os.urandom(16)
        self.transfers = ThreadPoolExecutor(_TRANSFERS, f"holdfast-site-{info.name}")
        """Runs the transfers of chunks, so that a slow site holds up no other."""
        self.window = Window()
        self.downloads = ThreadPoolExecutor(CALLS_MAX, f"holdfast-fetch-{info.name}")
        """Runs the fetch calls that `window` has admitted."""
        self._is_too_old = False
        self.local_version = 0
        self.has_refused = False
        """Whether this site has refused some of the peer's volumes, or the peer no longer lists
        some. If so, `_merge_if_due` periodically stores the peer's list of volumes again."""
        self._local, self._on_directory = local, on_directory
        # Polls and small calls get their own connection, so that they never queue behind chunks.
        self._control, *self._bulk = (
            Connection(info, identity.private_key, identity.info.certificate, self._count)
            for _ in range(1 + _BULK_CONNECTIONS)
        )
        self._turn = itertools.count()
        self._lock = Lock()
        self._status = pb.LinkStatus(problem="it has not responded yet", may_be_up=True)
        self._failures = (0, 0.0)
        """The number of polls that have failed in a row, and when the first of them began."""
        self._heard_at_s = now_s()
        self._leases: tuple[frozenset[int], float] = (frozenset(), 0.0)
        """The serial numbers of the read leases that are held, and when they expire."""
        self._merged = (0, 0, 0, 0.0)
        """Recorded by the last merge in `_merge_if_due`: the version of the peer's directory, this
        site's state version at the merge, its state version before the poll, and the time."""
        self._closed = Event()
        Thread(target=self._poll, name=f"holdfast-poll-{info.name}", daemon=True).start()

    def close(self) -> None:
        self._closed.set()
        self._leases = (frozenset(), 0.0)
        for connection in (self._control, *self._bulk):
            connection.channel.close()
        self.transfers.shutdown(wait=False)
        self.downloads.shutdown(wait=False)

    def call(self, call: pb.SiteCall, deadline_s: float = CALL_S) -> pb.SiteReply:
        self.check_release()
        return self._control.call(call, deadline_s)

    def bulk_call(self, call: pb.SiteCall, deadline_s: float = _BULK_S) -> pb.SiteReply:
        self.check_release()
        return self._bulk[next(self._turn) % len(self._bulk)].call(call, deadline_s)

    def granted_call(self, call: pb.SiteCall, grant: Grant) -> pb.SiteReply:
        """Fetches chunks or rows under a grant, and reports the outcome to the window."""
        # The reply may exceed the grant, because a single row can be large.
        least_bytes = PAGE_BYTES_MAX if call.HasField("rows") else 0
        try:
            reply = self.bulk_call(call, _GRANTED_S + least_bytes / _BYTES_PER_S_MIN)
        except Unavailable as error:
            if error.reason is Reason.LINK_FAILED:
                self.window.note_failure()
            raise
        self.window.note_reply(grant, call.fetch.length or reply.ByteSize())
        return reply

    def held_leases(self) -> frozenset[int]:
        serials, until_s = self._leases
        return serials if now_s() < until_s else frozenset()

    def status(self) -> pb.LinkStatus:
        with self._lock:
            status = pb.LinkStatus.FromString(self._status.SerializeToString())
        status.is_cut_off = not status.is_up and now_s() - self._heard_at_s > _READ_LEASE_S
        return status

    def check_release(self) -> None:
        """Raises Unavailable if the last poll found a site that is too old for this one. The link
        then counts as cut in both directions, until that site is upgraded."""
        if self._is_too_old:
            raise Unavailable(
                f"site {self.info.name!r} runs a release before 0.4.0, or has a feature level "
                "below 10: upgrade it, and run `holdfast member raise-level` there",
                reason=Reason.LINK_FAILED,
            )

    def check_reachable(self) -> None:
        """Raises Unavailable if polls have been failing for as long as a read lease lasts."""
        status = self.status()
        if self._closed.is_set():
            raise Unavailable(f"the link to site {self.info.name!r} is being closed")
        if status.is_cut_off:
            raise Unavailable(
                f"site {self.info.name!r} is cut off: {status.problem}", reason=Reason.LINK_FAILED
            )

    def _count(self, sent_bytes: int, received_bytes: int) -> None:
        with self._lock:
            self._status.sent_bytes += sent_bytes
            self._status.received_bytes += received_bytes

    def _poll(self) -> None:
        """Polls the peer. Only this loop sets read leases, so no late reply can revive one."""
        poll, directory, deadline_s = pb.Poll(), pb.Directory(), _POLL_S
        while not self._closed.is_set():
            began_s = now_s()
            asked = pb.PeerDirectory(
                asked_at_ms=self._local.now_ms(), asked_at_version=self.local_version
            )
            try:
                call = pb.SiteCall(poll=poll, holder=self.holder)
                reply = self._control.call(call, deadline_s).poll
                # A gateway sets the first flag since 0.4.0, and a site the second at level 10.
                self._is_too_old = not reply.serves_ranges or (
                    reply.HasField("directory") and not reply.directory.confirms_purges
                )
                self.check_release()
            except HoldfastError as error:
                self._note(error.message, began_s)
                if self._failures[0] >= _LOST_POLLS:
                    deadline_s = _next_deadline_s(began_s)
                self._closed.wait(_REFUSED_RETRY_S if self._is_too_old else _RETRY_S)
                continue
            deadline_s = _next_deadline_s(began_s)
            self._leases = (frozenset(reply.held), began_s + _READ_LEASE_S)
            self._heard_at_s = now_s()
            self._note("", began_s)
            if reply.HasField("directory"):
                directory = reply.directory
                self._on_directory(self.info.name, directory)
            poll = pb.Poll(
                directory_version=directory.version,
                lease_changes=reply.lease_changes,
                released=reply.recalled,
            )
            self._merge_if_due(directory, asked)

    def _merge_if_due(self, directory: pb.Directory, asked: pb.PeerDirectory) -> None:
        """Stores the peer's directory (its list of shared volumes) in this site's metadata. That
        also confirms to this site that the peer has not promoted a replica."""
        name = self.info.name
        versions = (directory.version, self.local_version, asked.asked_at_version)
        periods_s = [
            e.sharing.fence_ms / 1000 / 10 for e in directory.entries if e.sharing.standby == name
        ]
        periods_s += [_REFUSED_RETRY_S] if self.has_refused else []
        is_old = now_s() - self._merged[3] > min(periods_s, default=float("inf"))
        if versions == self._merged[:3] and not is_old:
            return
        asked.directory.CopyFrom(directory)
        try:
            self._local.store(
                pb.SiteCommand(site=name, merge_directory=asked, certificate=self.info.certificate)
            )
            self._merged = (*versions, now_s())
        except HoldfastError as error:
            _LOG.info("failed to store a site's directory", site=name, error=error.message)

    def _note(self, problem: str, began_s: float) -> None:
        count, since_s = self._failures
        count, since_s = self._failures = count + 1 if problem else 0, since_s if count else began_s
        with self._lock:
            self._status.may_be_up = count < _LOST_POLLS or now_s() - since_s < _LOST_S
            was_up = self._status.is_up
            self._status.is_up, self._status.problem = not problem, problem
        if was_up == bool(problem) and not self._closed.is_set():
            _LOG.info(
                "link is down" if problem else "link is up", site=self.info.name, error=problem
            )


def _next_deadline_s(began_s: float) -> float:
    """Returns the next poll's deadline, which grows for a slow link or a large directory."""
    return min(max(2 * (now_s() - began_s), _POLL_S), _BULK_S)
