"""A first copy over a slow link that keeps breaking, beside a small volume that keeps changing."""

from __future__ import annotations

import time
from random import Random

import holdfast
from bench.bed import MIB
from bench.figure import Bound, Figure
from tests.support.sites.group import SiteGroup

DELAY_S, BYTES_PER_S, RESET_S = 0.15, 125_000, 30.0
"""1 Mbit/s, with a round trip of 300 ms."""
SIZES = (16 * MIB, *[300_000] * 10, *[5_000] * 200, *[200] * 1000)
_WRITE_S, _WRITE_BYTES = 5.0, 2000
_LOOK_S = 0.25
_LIMIT_S = 900.0


def first_copy(sites: SiteGroup, home: holdfast.Cluster) -> list[Figure]:
    """Copies a volume from the site `home` to the site `far`."""
    random, small = Random(1), home.volume("small", create=True)
    files = {f"file-{number}": random.randbytes(size) for number, size in enumerate(SIZES)}
    home.volume("large", create=True).batch.put(files)
    end_s = time.monotonic() + _LIMIT_S

    def copy_of(name: str) -> holdfast.SiteCopy:
        time.sleep(_LOOK_S)
        if (copy := home.sharing(name).status().copy_at("far")) is None or time.monotonic() > end_s:
            raise RuntimeError(f"the replica of {name!r} is not complete: {copy}")
        return copy

    home.sharing("small").share("far", replica=True)
    while not copy_of("small").has_replica:
        pass
    before, began_s = sites.link_bytes("home", "far"), time.monotonic()
    home.sharing("large").share("far", replica=True)
    resets, writes, lag_s = 0, 0, 0.0
    while not copy_of("large").has_replica:
        if time.monotonic() > began_s + (resets + 1) * RESET_S:
            resets += 1
            for proxy in sites.proxies.values():
                proxy.reset()
        if time.monotonic() > began_s + writes * _WRITE_S:
            writes += 1
            small.put(f"order-{writes}", random.randbytes(_WRITE_BYTES))
        lag_s = max(lag_s, copy_of("small").lag_s)
    sent = (sites.link_bytes("home", "far") - before) / sum(SIZES)
    beside = {"took": f"{time.monotonic() - began_s:.0f} s", "resets": str(resets)}
    return [
        Figure("site_slow_copy_bytes", "", [sent], Bound(1.3, 1.1, at_least=False), beside),
        Figure("site_slow_copy_lag", "s", [lag_s], Bound(60, 10, at_least=False), {}),
    ]


def measure(_rounds: int) -> list[Figure]:
    """Returns the figures of one run."""
    layouts = dict.fromkeys(("home", "far"), holdfast.LocalLayout(arena_mib=64, flash_mib=512))
    with (
        SiteGroup(layouts, DELAY_S, BYTES_PER_S) as sites,
        sites.clusters["home"].connect() as home,
    ):
        return first_copy(sites, home)
