"""Local clusters that are paired as sites, with a delaying proxy between any two."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import replace
from itertools import combinations, permutations
from pathlib import Path

import holdfast
from tests.support.sites.proxy import DelayingProxy


class SiteGroup:
    """Each site has the label `region=NAME`, and its tenant is linked with every other site.

    Args:
        layouts: By the name of the site. The site gateway is added.
        delay_s: In each direction.
        bytes_per_s: The bandwidth of each proxy in each direction; by default there is no limit.
        directory: Where the clusters keep their files; by default in temporary directories.
    """

    def __init__(
        self,
        layouts: Mapping[str, holdfast.LocalLayout],
        delay_s: float = 0.0,
        bytes_per_s: float | None = None,
        directory: Path | None = None,
    ) -> None:
        self._delay_s, self._bytes_per_s = delay_s, bytes_per_s
        self._directory = directory
        self._stack = ExitStack()
        self.clusters = {
            name: holdfast.LocalCluster(
                replace(layout, serve=(*layout.serve, "site")), directory and directory / name
            )
            for name, layout in layouts.items()
        }
        self.proxies: dict[tuple[str, str], DelayingProxy] = {}
        """By the site that connects, and the one that it calls."""

    def cut(self, site: str, *others: str) -> None:
        """Cuts a site off from some others, or from all."""
        for pair, proxy in self.proxies.items():
            if site in pair and (not others or set(pair) & set(others)):
                proxy.cut()

    def heal(self) -> None:
        """Restores every link."""
        for proxy in self.proxies.values():
            proxy.heal()

    def link_bytes(self, one: str, other: str) -> int:
        """Returns what has crossed between two sites, in either direction."""
        return self.proxies[one, other].nbytes + self.proxies[other, one].nbytes

    def limit(self, one: str, other: str, bytes_per_s: float | None) -> None:
        """Changes the bandwidth between two sites. None lifts the limit."""
        self.proxies[one, other].limit(bytes_per_s)
        self.proxies[other, one].limit(bytes_per_s)

    def pair(self, one: str, other: str) -> None:
        """Pairs two sites through their proxies and links the tenant, unless that is done."""
        self.clusters[other].admin.sites.add(self.clusters[one].admin.sites.token())
        for name, peer in permutations((one, other)):
            cluster, address = self.clusters[name], self.proxies[name, peer].address
            cluster.admin.sites.update(peer, address=address, labels={"region": peer})
            cluster.admin.sites.link(cluster.tenant, peer)

    def rebuild(self, name: str) -> None:
        """Replaces a site with an empty cluster of the same name, which is not paired yet."""
        old = self.clusters[name]
        directory = self._directory and self._directory / f"{old.directory.name}-rebuilt"
        for peer in self.clusters.keys() - {name}:
            self.proxies[peer, name].close()
        old.stop()
        self.clusters[name] = holdfast.LocalCluster(old.layout, directory)
        self._start(name, self._stack)

    def _start(self, name: str, stack: ExitStack) -> None:
        """Starts a site, and the proxies that lead to it."""
        cluster = stack.enter_context(self.clusters[name])
        address = cluster.gateway_address("site")
        cluster.admin.sites.init(name, address, {"region": name})
        for peer in sorted(self.clusters.keys() - {name}):
            self.proxies[peer, name] = DelayingProxy(address, self._delay_s, self._bytes_per_s)
            stack.callback(self.proxies[peer, name].close)

    def __enter__(self) -> SiteGroup:
        with ExitStack() as stack:
            for name in self.clusters:
                self._start(name, stack)
            for one, other in combinations(self.clusters, 2):
                self.pair(one, other)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._stack.close()
