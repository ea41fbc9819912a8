"""Gets of small blocks beside 5,000 idle clients, against the same gets without them."""

from __future__ import annotations

import time

import numpy as np

import holdfast
from bench.batches import all_hit
from bench.bed import BATCH, keys, load_set
from bench.cpu import resident_kib
from bench.figure import Bound, Figure
from bench.pairs import SAMPLE_S, Pairs, Sample
from bench.raw_peer import SEED
from holdfast_kvstore.runtime.files import raise_descriptor_limit
from tests.support.client.idle_clients import CONNECTIONS_PER_CLIENT, idle_clients

CLIENTS = 5_000
BLOCK_BYTES = 4 << 10
"""Small, so that a reactor's cost for each turn is not hidden behind copying."""
BLOCKS = 16_384


def measure(pairs: int) -> list[Figure]:
    """The idle clients reconnect for each pair, to a node with default settings."""
    raise_descriptor_limit()
    with holdfast.local() as local, local.connect(transport="tcp") as cluster:
        space = cluster.space("bench-idle", block_bytes=BLOCK_BYTES, create=True)
        load_set(space, BLOCK_BYTES, BLOCKS * BLOCK_BYTES, SEED)
        blocks, all_keys = space.allocate(BATCH * BLOCK_BYTES).blocks(), keys(0, BLOCKS)
        picks = all_keys[np.random.default_rng(SEED).integers(0, BLOCKS, (512, BATCH))]

        def sample() -> Sample:
            gets, began_s = 0, time.perf_counter()
            while (seconds := time.perf_counter() - began_s) < SAMPLE_S:
                all_hit(space.get(picks[gets % len(picks)], blocks))
                gets += 1
            return Sample(gets * BATCH * BLOCK_BYTES, seconds)

        sample()
        pid, beside, alone = local.data_nodes[0].pid, [], []
        before_kib, grown_kib = resident_kib(pid), 0
        for _ in range(pairs):
            with idle_clients(local, CLIENTS):
                beside.append(sample())
                grown_kib = grown_kib or resident_kib(pid) - before_kib
            alone.append(sample())
    found = Pairs(tuple(beside), tuple(alone))
    memory = {"each connection": f"{grown_kib / CLIENTS / CONNECTIONS_PER_CLIENT:.1f} KiB"}
    notes = found.rates_beside("GB/s", 1e-9) | memory
    return [Figure("get_beside_5000_idle_clients", "", found.rate_ratios(), Bound(0.9, 1), notes)]
