"""The layout of sites, and waits for their links, leases and replicas."""

import secrets
from contextlib import contextmanager, suppress

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.patience import PATIENT
from tests.support.sites.group import SiteGroup

LAYOUT = {"arena_mib": 128, "flash_mib": 512, "down_after_ms": 60_000}
HASTY = holdfast.Timeouts(get_s=30, put_s=30, metadata_s=3, connect_s=10)
"""For calls that are expected to fail."""
FENCE_S = 20
"""Long enough for a home to take a write after it was cut off, although a process pauses."""


def is_linked(cluster):
    return all(peer.link.is_up for peer in cluster.admin.sites.list().peers)


def wait_for_link_to_eu(sites, *, is_up):
    """Waits for what the gateway of `us` reports. A single slow poll takes a link down."""

    def is_reported():
        peers = sites.clusters["us"].admin.sites.list().peers
        link = next(peer.link for peer in peers if peer.info.name == "eu")
        return link.is_up if is_up else "is unreachable" in link.problem

    wait_for("the link" if is_up else "the cut", is_reported, 60)


def answered(call):
    """Returns the result of a call with a short deadline, which is repeated if it times out."""

    def attempt():
        with suppress(holdfast.Unavailable, holdfast.DeadlineExceeded):
            return [call()]

    return wait_for("an answer", attempt, 60)[0]


def expect_unavailable(call, reason):
    """`call` must never succeed. It is repeated if its short deadline passes before the refusal."""

    def is_refused():
        with pytest.raises(holdfast.HoldfastError) as raised:
            call()
        print(error := raised.value)
        assert error.retryable
        return isinstance(error, holdfast.Unavailable) and reason in error.message

    wait_for(f"the refusal {reason!r}", is_refused, 60)


def wait_for_lease(sites, read, site="us"):
    """Repeats `read` until the site's gateway answers it without asking the home."""

    def is_local():
        before = sites.link_bytes(site, "eu")
        read()
        return sites.link_bytes(site, "eu") == before

    wait_for("a read lease", is_local, 60)


def wait_for_replica(sharing, site):
    def is_caught_up():
        copy = sharing.status().copy_at(site)
        return copy.has_replica and not copy.lag_changes

    wait_for("the replica", is_caught_up, 60)


def content(volume):
    """Everything that a listing and reads show, with the inode numbers and ETags."""
    entries = list(volume.list(recursive=True))
    return entries, volume.batch.get([entry.path for entry in entries if entry.kind == "file"])


def connect_as(cluster, key, tenant="local"):
    return holdfast.connect(cluster.address, tenant=tenant, key=key, timeouts=PATIENT)


@contextmanager
def two_sites(kinds=(), **options):
    """Yields sites of their own, for a test that disturbs them, and a client of `eu` and `us`.

    `kinds` has, by the name of a site, the class that stands in for `LocalCluster`.
    """
    group = SiteGroup(dict.fromkeys(("eu", "us"), holdfast.LocalLayout(**LAYOUT, **options)))
    for name, kind in dict(kinds).items():
        group.clusters[name] = kind(group.clusters[name].layout)
    with (
        group,
        group.clusters["eu"].connect(timeouts=PATIENT) as eu,
        group.clusters["us"].connect(timeouts=PATIENT) as us,
    ):
        yield group, eu, us


def replicated(eu, name, files):
    """Returns a new volume, once `us` has a replica of it."""
    home = eu.volume(name, create=True)
    home.batch.put(files)
    eu.sharing(name).share("us", replica=True)
    wait_for_replica(eu.sharing(name), "us")
    return home


def exchange_directories(home, site):
    """Returns when a site has merged the home's present directory, and the home that site's."""
    name = f"probe-{secrets.token_hex(4)}"
    home.volume(name, create=True)
    home.sharing(name).share(site)
    home.sharing(name).unshare(site)
    home.delete_volume(name)
