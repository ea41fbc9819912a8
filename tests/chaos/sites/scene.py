"""Three sites, the models of their volumes, and the checks that compare the two."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import cycle
from random import Random
from typing import Any

import holdfast
from tests.chaos.sites.model import VolumeModel, require, require_equal
from tests.chaos.sites.reader import View, read_volume
from tests.chaos.sites.waiting import DEADLINE_S, eventually, keep_checking, retry
from tests.chaos.sites.writer import CHANGES, Writer
from tests.support.sites.group import SiteGroup

TENANT = "local"
SPARE_NODE = 2
_PATIENT = holdfast.Timeouts(30, 30, metadata_s=DEADLINE_S, connect_s=10, file_s=DEADLINE_S)
_QUIET_S = 2.5
"""A volume that has not changed for this long gets read leases."""


def in_parallel(call: Callable[[Any], Any], items: Iterable[Any]) -> list[Any]:
    with ThreadPoolExecutor(16) as pool:
        return list(pool.map(call, items))


class Scene:
    """Each site is the home of one lasting volume, replicates a second, and caches the third."""

    def __init__(self, group: SiteGroup, random: Random, stack: ExitStack) -> None:
        self.group, self.random, self._stack = group, random, stack
        self.clients: dict[str, holdfast.Cluster] = {}
        self.volumes: list[VolumeModel] = []
        self._changes = cycle(random.sample(CHANGES, len(CHANGES)))
        sites = random.sample(list(group.clusters), 3)
        in_parallel(self.prepare_site, sites)
        for n in range(3):
            self.create(f"volume-{n}", *sites[n:], *sites[:n], is_versioned=n > 0)
        self.lasting = tuple(self.volumes)

    def prepare_site(self, site: str) -> None:
        """A new site uses only one of its two data nodes, so that it can grow."""
        cluster = self.group.clusters[site]
        cluster.admin.set_node_weight(SPARE_NODE, 0)
        cluster.wait_for_nodes(2)
        self.clients[site] = self._stack.enter_context(cluster.connect(timeouts=_PATIENT))

    def admin(self, site: str) -> holdfast.AdminClient:
        return self.group.clusters[site].admin

    def sharing(self, volume: VolumeModel, site: str = "") -> holdfast.Sharing:
        return self.clients[site or volume.home].sharing(volume.name)

    def writer(self, volume: VolumeModel, site: str = "") -> Writer:
        opened = retry(self.clients[site or volume.home].volume, volume.name)
        return Writer(opened, volume, self.random)

    def create(
        self, name: str, *roles: str, is_versioned: bool = True, is_shared: bool = True
    ) -> VolumeModel:
        """Creates a volume with some history. `roles` are its home, replica and cache."""
        self.volumes.append(volume := VolumeModel(name, *roles, is_versioned))
        created = retry(self.clients[volume.home].volume, name, create=True)
        if is_versioned:
            retry(created.objects.configure, versioning="enabled")
        writer = self.writer(volume)
        path = writer.put()
        writer.snapshot()
        writer.put(path)
        if is_shared:
            self.share(volume)
        return volume

    def share(self, volume: VolumeModel) -> None:
        """Gives the volume to the sites that lack it, and waits for its replica."""
        for site in sorted({volume.replica, volume.cache} - volume.shared_with):
            retry(self.sharing(volume).share, site, replica=site == volume.replica)
            volume.shared_with.add(site)
        self.catch_up(volume)

    def unshare(self, volume: VolumeModel) -> None:
        for site in sorted(volume.shared_with):
            self.sharing(volume).unshare(site)
            require(not self.lists(site, volume), "not_dropped", f"{site} lists {volume.name}")
        volume.shared_with.clear()

    def delete(self, volume: VolumeModel) -> None:
        retry(self.clients[volume.home].delete_volume, volume.name, force=True)
        self.volumes.remove(volume)

    def move(self, volume: VolumeModel) -> None:
        """The home and the replica change places."""
        before = self.read(volume)
        self.sharing(volume).move_home(volume.replica, timeout=DEADLINE_S)
        volume.shared_with ^= {volume.home, volume.replica}
        volume.home, volume.replica = volume.replica, volume.home
        require_equal(self.read(volume).assigned, before.assigned, "sites_differ", volume.name)

    def separate(self, how: str, site: str, peer: str) -> None:
        """Runs a forced "remove" or "unlink" at `site`, which withdraws that site's volumes."""
        if how == "remove":
            self.admin(site).sites.remove(peer, force=True)
        else:
            self.admin(site).sites.unlink(TENANT, peer, force=True)
        for volume in self.volumes:
            if volume.home == site:
                volume.shared_with.discard(peer)

    def change(self, volume: VolumeModel, site: str = "") -> None:
        """Makes the next kind of change, by default at any site that has the volume."""
        next(self._changes)(self.writer(volume, site or self.random.choice(volume.readers)))

    def lists(self, site: str, volume: VolumeModel) -> bool:
        return volume.name in retry(self.clients[site].volumes)

    def has_replica(self, volume: VolumeModel) -> bool:
        """Asks the replica's own site."""
        site = volume.replica
        status = retry(self.admin(site).sites.sharing).get(f"{TENANT}/{volume.name}")
        return status is not None and status.copies[0].has_replica

    def catch_up(self, volume: VolumeModel) -> None:
        """Waits until the home shows no lag. An operator can ask while the tenant is suspended."""

        def has_no_lag() -> bool:
            copies = self.admin(volume.home).sites.sharing()[f"{TENANT}/{volume.name}"].copies
            return volume.replica in [c.site for c in copies if c.has_replica and not c.lag_changes]

        eventually(has_no_lag, "replica_stale", f"{volume.name} lags at {volume.replica}")

    def wait_for_links(self) -> None:
        def are_up() -> bool:
            lists = [self.admin(site).sites.list() for site in self.clients]
            return all(peer.link.is_up for each in lists for peer in each.peers)

        eventually(are_up, "not_healed", "a link is down")

    def wait_for_lists(self) -> None:
        """Waits until each site lists exactly its volumes, each with its present home."""
        for site, client in self.clients.items():
            homes = {each.name: each.home for each in self.volumes if site in each.readers}

            def is_right(site=site, client=client, homes=homes) -> bool:
                return homes == {it.name: it.home or site for it in client.describe_volumes()}

            eventually(is_right, "wrong_volumes", f"{site} does not list exactly {homes}")

    def read(self, volume: VolumeModel, site: str = "") -> View:
        """The first answer must agree with the model."""
        site = site or volume.home
        view = retry(read_volume, self.clients[site], volume.name)
        require_equal(view.modelled, volume.view(), "wrong_view", f"{volume.name} at {site}")
        return view

    def compare(self, volume: VolumeModel) -> None:
        """Compares every site with the model, and with the home."""
        self.wait_for_archive(volume)
        views = in_parallel(lambda site: self.read(volume, site), volume.readers)
        for site, view in zip(volume.readers, views, strict=True):
            require_equal(view, views[0], "sites_differ", f"{volume.name} at {site}")

    def wait_for_archive(self, volume: VolumeModel) -> None:
        info = self.writer(volume).volume.info
        eventually(lambda: not info().is_deleting, "no_progress", "a tree is being deleted")

    def take_leases(self, *volumes: VolumeModel) -> None:
        """Leaves each site with the results of all reads, which the next change must recall."""
        opened = [self.writer(it, site).volume for it in volumes for site in it.shared_with]
        keep_checking(lambda: in_parallel(lambda volume: volume.exists("a"), opened), _QUIET_S)
        in_parallel(self.compare, volumes)

    def settle(self) -> None:
        """Checks what a fault has left, restores the roles, and changes each volume once."""
        self.wait_for_lists()
        added = self.volumes[len(self.lasting) :]
        in_parallel(self.compare, added)
        in_parallel(self.unshare, added)
        for volume in added:
            self.delete(volume)
        in_parallel(self.share, self.volumes)
        self.take_leases(*self.volumes)
        for volume in self.volumes:
            self.change(volume)
        in_parallel(self.compare, self.volumes)
        in_parallel(self.catch_up, self.volumes)
