"""Puts of single vectors to one index: 16 client processes beside one, through the gateway."""

from __future__ import annotations

import multiprocessing
import os
import time
import uuid
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from functools import cache

import numpy as np

import holdfast
from bench.figure import Bound, Figure
from bench.pairs import Pairs, Sample
from bench.peers.vectors import gateway

LAYOUT = holdfast.LocalLayout(arena_mib=512, flash_mib=2048, serve="vectors")
CLIENTS = 16
DIMENSION = 128
SAMPLE_S = 2.0
"""Longer than the pause between two passes of maintenance, whose cost is thus included."""
_SETTLE_S = 1.5
"""Lets the maintenance that one sample has caused end before the next."""
_WAIT_S = 120
_connect = cache(gateway.connect)


def put_until(login: tuple[str, str, str], end_s: float) -> int:
    """Puts one new vector after another, at least once. Returns their number."""
    api, random, count = _connect(*login), np.random.default_rng(), 0
    while not count or time.monotonic() < end_s:
        data = {"float32": random.standard_normal(DIMENSION).tolist()}
        vector = {"key": uuid.uuid4().hex, "data": data, "metadata": {"number": count}}
        api.put_vectors(vectorBucketName="bench", indexName="puts", vectors=[vector])
        count += 1
    return count


def sample(clients: list[ProcessPoolExecutor], login: tuple[str, str, str]) -> Sample:
    """Lets the clients put at the same time."""
    time.sleep(_SETTLE_S)
    began_s = time.monotonic()
    calls = [client.submit(put_until, login, began_s + SAMPLE_S) for client in clients]
    return Sample(sum(call.result(_WAIT_S) for call in calls), time.monotonic() - began_s)


def measure(rounds: int) -> list[Figure]:
    """Returns the ratio of the rates."""
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    context = multiprocessing.get_context("spawn")
    with holdfast.LocalCluster(LAYOUT) as local, local.connect() as cluster, ExitStack() as stack:
        index = cluster.vector_index("bench", "puts", create=True, dimension=DIMENSION)
        key = cluster.keys.create()
        login = (local.gateway_address("vectors"), key.id, key.secret)
        clients = [stack.enter_context(ProcessPoolExecutor(1, context)) for _ in range(CLIENTS)]
        samples = [(sample(clients, login), sample(clients[:1], login)) for _ in range(1 + rounds)]
        acknowledged = sum(many.amount + one.amount for many, one in samples)
        if (stored := index.count()) != acknowledged:
            raise RuntimeError(f"{acknowledged:.0f} puts have returned, but {stored} are stored")
    many, one = zip(*samples[1:], strict=True)  # The first round warms up.
    rates = {
        label: f"{np.median([each.rate for each in taken]):.0f} puts/s"
        for label, taken in ((f"{CLIENTS} clients", many), ("1 client", one))
    }
    return [Figure("vector_puts_16_vs_1", "x", Pairs(many, one).rate_ratios(), Bound(6, 12), rates)]
