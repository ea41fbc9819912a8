"""`eight_workers_weights_vs_runai`: eight workers of a host load one model."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from bench.figure import Bound, Figure
from bench.limited_link import SERVERS, LimitedLink, cluster_behind_link, limited_link
from bench.peers.folders import PEERS
from bench.peers.gateways.s3 import Bed
from bench.peers.gateways.s3_client import Endpoint
from bench.peers.gateways.store import BUCKET, HOLDFAST, Node
from bench.peers.gateways.stores import Minio
from bench.peers.ranks.group import LINK_BYTES_PER_S, Group, Load, describe, median_rate
from bench.peers.ranks.worker import RANKS
from bench.peers.weights.comparison import aws, store_checkpoint

BOUND = Bound(2, 6)
ROUNDS_MAX = 3
_SHARDS = 2
"""512 MiB, which is twice what Holdfast's loader reads ahead."""
_DISTRIBUTED, _DEFAULT = "streamer, distributed", "streamer by default"


@dataclass(frozen=True)
class Model:
    """A stored model, and Holdfast's workers for it."""

    paths: list[str]
    nbytes: int
    checksums: Mapping[str, int]
    workers: Group
    arguments: Mapping[str, object]

    def verify(self, workers: Group, arguments: Mapping[str, object]) -> None:
        """Has `workers` load the model, which also warms them up, and compares every tensor."""
        if workers.call("checksums", arguments) != [self.checksums] * RANKS:
            raise RuntimeError(f"the load with {arguments} gave other tensors than were stored")

    def load(self) -> Load:
        return self.workers.load(self.nbytes, self.arguments)


def start_holdfast(node: Node, link: LimitedLink, endpoint: Endpoint | None = None) -> Model:
    """Stores the model in a new cluster, and at `endpoint` too. Starts and verifies the workers."""
    cluster = node.stack.enter_context(cluster_behind_link(arena_mib=512, flash_mib=1024))
    with cluster.access.connect() as client:
        volume = client.volume(BUCKET, create=True)
        paths, checksums = store_checkpoint(volume, endpoint, _SHARDS)
        nbytes = sum(volume.stat(path).size for path in paths)
    kind = "model_worker:holdfast_worker"
    workers = Group(node, link, Path(sys.prefix), kind, {}, cluster.environment)
    arguments = {"url": f"holdfast://{BUCKET}/model", "workers": RANKS}
    model = Model(paths, nbytes, checksums, workers, arguments)
    model.verify(workers, arguments)
    return model


def measure(rounds: int) -> list[Figure]:
    """Returns the figure. The streamer's slow default runs only once, and stands beside it."""
    with limited_link(LINK_BYTES_PER_S) as link, Minio() as minio:
        minio.listen_host = "0.0.0.0"  # Loopback and the link are all that this namespace has.
        endpoint = minio.serve_s3()
        Bed(minio, endpoint, bytes(2 << 20)).create_bucket()
        model = start_holdfast(minio, link, endpoint)
        # The streamer distributes over gloo only if it is told to.
        environment = {"RUNAI_STREAMER_DIST": "1", "GLOO_SOCKET_IFNAME": "lo"}
        environment |= aws(endpoint, SERVERS)
        streamers = Group(minio, link, PEERS, "model_worker:streamer_worker", {}, environment)
        urls = [f"s3://{BUCKET}/{path}" for path in model.paths]
        default = {"urls": urls, "owned": False, "environment": {}}
        distributed = {**default, "distributed": True}
        model.verify(streamers, distributed)
        loads: dict[str, list[Load]] = {HOLDFAST: [], _DISTRIBUTED: []}
        for _ in range(min(rounds, ROUNDS_MAX)):
            loads[HOLDFAST].append(model.load())
            loads[_DISTRIBUTED].append(streamers.load(model.nbytes, distributed))
        loads[_DEFAULT] = [streamers.load(model.nbytes, default)]
        limit = link.measure_limit(model.nbytes // 4)
    pairs = zip(loads[HOLDFAST], loads[_DISTRIBUTED], strict=True)
    ratios = [ours.bytes_per_s / theirs.bytes_per_s for ours, theirs in pairs]
    beside = {
        name: f"{model.nbytes / median_rate(taken):.1f} s ({describe(taken, limit)})"
        for name, taken in loads.items()
    }
    beside["link"] = f"{limit / 1e6:.1f} MB/s"
    return [Figure("eight_workers_weights_vs_runai", "", ratios, BOUND, beside)]
