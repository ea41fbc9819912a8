"""Manages a shared volume: its sites, its replicas and its home."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from threading import Event
from time import monotonic

from holdfast._meta import metadata_methods as methods
from holdfast._volumes.namespace import Namespace
from holdfast.errors import FailedPrecondition, HoldfastError, Unavailable
from holdfast_kvstore.checks import checked_ms
from holdfast_kvstore.cluster.sites import FENCE_MS_MAX
from holdfast_kvstore.objects.names import check_volume_name
from holdfast_proto import sites_pb2 as pb

_LOOK_S = 0.1
_STUCK_S = 15.0
"""A move of the home is cancelled when it has had a problem for this long."""


@dataclass(frozen=True, slots=True)
class SiteCopy:
    """What one site other than the home has of a volume."""

    site: str
    role: str
    """One of "cache", "replica", "standby" (see `Sharing.share`) and "leaving"."""
    is_current: bool
    """Whether the site has carried out the latest change of the sharing."""
    has_replica: bool
    """Whether the replica's first copy is complete."""
    position: int
    """The change log position of the newest change that the replica has."""
    lag_changes: int
    """The number of changes that the replica lacks. A replica counts only those it knows of."""
    lag_s: float
    """The age of the oldest change that the replica lacks. Only the home reports it."""
    as_of_ms: int
    """The Unix time as of which the replica is a complete copy of the home."""
    problem: str
    is_refused: bool = False
    """Whether `problem` keeps the site from applying the latest change of the sharing."""
    held_bytes: int = 0
    """About how much space the home cannot free until the replica has caught up."""


@dataclass(frozen=True, slots=True)
class SharingStatus:
    """A shared volume, as one site sees it."""

    site: str
    """The site that made this report."""
    home: str
    sites: tuple[str, ...]
    """The other sites that the volume is shared with."""
    fence_after_s: float
    """How long the home serves without contact with the standby, or 0 without a standby."""
    moving_to: str
    copies: tuple[SiteCopy, ...]
    """The other sites' copies if the home reports, or else only the reporting site's copy."""
    problem: str
    """Why the home does not serve the volume at present."""
    is_cut_off: bool = False
    """Whether the site that reports cannot reach the home."""

    def copy_at(self, site: str) -> SiteCopy | None:
        """Returns the report on one site, or None."""
        return next((copy for copy in self.copies if copy.site == site), None)


class Sharing:
    """Manages how a volume is shared. Changes need the tenant's API key, and are made at the home.

        cluster.sharing("datasets").share("us", replica=True)

    If the other site is unreachable, a change still takes effect, but raises Unavailable.
    """

    def __init__(self, namespace: Namespace, name: str) -> None:
        check_volume_name("volume", name)
        self._namespace = namespace
        self._name = name
        self._wait_s = namespace.session.timeouts.file_s

    def status(self) -> SharingStatus:
        """Returns what this site knows, without asking any other."""
        request = pb.SharingRequest(name=self._name)
        return _status_of(self._namespace.call(methods.DESCRIBE_SHARING, request))

    def share(
        self,
        site: str,
        *,
        replica: bool | None = None,
        fence_after: float | None = None,
        force: bool = False,
    ) -> SharingStatus:
        """Shares the volume with another site, and waits until that site has confirmed it.

        Args:
            site: A site with which the tenant is linked.
            replica: Whether that site keeps a full replica. None leaves this unchanged.
            fence_after: A value above 0 makes the replica the standby. The home stops serving after
                this many seconds without contact with the standby. The standby can therefore be
                promoted safely even if the home is only cut off. 0 makes it a plain replica, which
                is the default for a new replica.
            force: Makes the home stop waiting for `site`, which is unreachable. After a downtime,
                the home waits for each replica to confirm that it was not promoted. It also waits
                for a standby to confirm that it has lost that role. With `force`, you guarantee
                that the replica at `site` is not promoted.
        """
        request = self._request(site, force)
        if replica is not None:
            request.replica = bool(replica)
        if fence_after is not None:
            request.fence_ms = checked_ms("fence_after", fence_after, FENCE_MS_MAX)
        is_new = site not in self.status().sites
        self._namespace.change(methods.SHARE_VOLUME, request)

        def has_answered(status: SharingStatus) -> bool:
            copy = status.copy_at(site)
            return force or copy is None or copy.is_current or copy.is_refused

        status = self._wait(has_answered, self._wait_s, site)
        if (copy := status.copy_at(site)) and copy.is_refused:
            if is_new:
                self._namespace.change(methods.UNSHARE_VOLUME, self._request(site, False))
            raise FailedPrecondition(f"site {site!r} refuses volume {self._name!r}: {copy.problem}")
        return status

    def unshare(self, site: str, *, force: bool = False) -> None:
        """Stops sharing the volume with a site, and waits until it has dropped its copy and cache.

        Args:
            site: The site.
            force: Do not wait for the site, and guarantee that its replica is not promoted. A site
                other than the home can pass its own name, to drop its copy of a lost volume.
        """
        self._namespace.change(methods.UNSHARE_VOLUME, self._request(site, force))
        if not force:
            self._wait(lambda status: status.copy_at(site) is None, self._wait_s, site)

    def move_home(
        self,
        site: str,
        *,
        timeout: float = 86_400.0,
        progress: Callable[[SharingStatus], None] | None = None,
    ) -> SharingStatus:
        """Moves the volume's home to `site` while it is in use. This site keeps a replica.

        A move that fails or is interrupted is cancelled, and leaves a replica at `site`.

        Args:
            site: A site that the volume is shared with. Naming the current home cancels a move.
            timeout: Seconds for copying the volume.
            progress: Is called periodically with the status.
        """
        home = self._namespace.change(methods.MOVE_HOME, self._request(site, False)).site
        well_at_s = monotonic()

        def has_left(status: SharingStatus) -> bool:
            nonlocal well_at_s
            if progress is not None:
                progress(status)
            if not status.moving_to or (copy := status.copy_at(site)) is None:
                return True
            if copy.is_current and not copy.problem:
                well_at_s = monotonic()
            elif monotonic() - well_at_s > max(_STUCK_S, self._wait_s / 2):
                why = copy.problem or "it does not respond"
                raise Unavailable(f"volume {self._name!r} cannot move to site {site!r}: {why}")
            return False

        try:
            status = self._wait(has_left, timeout, site)
        except BaseException:
            with suppress(HoldfastError):
                self._namespace.change(methods.MOVE_HOME, self._request(home, False))
            raise
        if status.home != site:
            raise FailedPrecondition(f"the move of volume {self._name!r} was cancelled")
        return self._wait(
            lambda now: all(c.is_current for c in now.copies) or site == home, self._wait_s, site
        )

    def promote(self, *, home_is_lost: bool = False, force: bool = False) -> SharingStatus:
        """Makes this site the volume's home after the old home was lost, and waits until it serves.

        Changes that the replica lacks are lost: see `status` first. The call waits until the old
        home is certain to have stopped serving.

        Args:
            home_is_lost: You confirm that the home is lost for good, not only cut off, and that no
                other replica is promoted. Only the standby can be promoted without this.
            force: Promote the standby although the home responds.
        """
        request = pb.SharingRequest(
            name=self._name, force=bool(force), home_is_lost=bool(home_is_lost)
        )
        wait_s = self._namespace.change(methods.PROMOTE_REPLICA, request).wait_ms / 1000
        return self._wait(lambda status: not status.problem, wait_s + self._wait_s, "")

    def _request(self, site: str, force: bool) -> pb.SharingRequest:
        check_volume_name("site", site)
        return pb.SharingRequest(name=self._name, site=site, force=bool(force))

    def _wait(
        self, is_done: Callable[[SharingStatus], bool], limit_s: float, site: str
    ) -> SharingStatus:
        end_s = monotonic() + limit_s
        while not is_done(status := self.status()):
            if monotonic() > end_s:
                raise Unavailable(
                    status.problem
                    or f"site {site!r} has not confirmed the change within {limit_s:g} s: see "
                    f"`holdfast volume sites {self._name}` and `holdfast site list`"
                )
            Event().wait(_LOOK_S)
        return status


def _status_of(status: pb.SharingStatus) -> SharingStatus:
    sharing = status.sharing
    roles = dict.fromkeys(sharing.sites, "cache") | dict.fromkeys(sharing.replicas, "replica")
    roles[sharing.standby] = "standby"
    copies = tuple(
        SiteCopy(
            each.site,
            roles.get(each.site, "leaving"),
            each.is_current,
            each.has_replica,
            each.position,
            each.lag_changes,
            each.lag_ms / 1000,
            each.as_of_ms,
            each.problem,
            bool(each.problem) and not (each.is_current or each.is_replication_problem),
            each.held_bytes,
        )
        for each in status.copies
    )
    return SharingStatus(
        status.site,
        sharing.home,
        tuple(sharing.sites),
        sharing.fence_ms / 1000,
        sharing.moving_to,
        copies,
        status.problem,
        status.is_cut_off,
    )
