"""`weights_load_vs_streamer`: a checkpoint of 1 GiB from a volume, and from MinIO."""

from __future__ import annotations

import json
import os
import select
import subprocess
import sys
import zlib
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
from safetensors.numpy import save

import holdfast
from bench.figure import Bound, Figure
from bench.peers.folders import PEERS, ROOT
from bench.peers.gateways.s3 import Bed
from bench.peers.gateways.s3_client import REGION, Endpoint, Request, send
from bench.peers.gateways.store import BUCKET, HOLDFAST, TIMEOUT_S, Measurement, compare, in_turns
from bench.peers.gateways.stores import Minio
from tests.support.servers import HUGE_PAGES

BOUND = Bound(1.5, 3)
SHARDS, LAYERS_PER_SHARD = 4, 2
HIDDEN, INTERMEDIATE = 2048, 8192
"""A layer of 16-bit weights then has 128 MiB, and two norms."""
STREAMER_SETTINGS: dict[str, tuple[bool, dict[str, str]]] = {
    "streamer": (True, {}),
    "streamer, reused buffers": (False, {"RUNAI_STREAMER_MEMORY_LIMIT": str(256 << 20)}),
    "streamer, reused buffers, 2 threads": (
        False,
        {"RUNAI_STREAMER_MEMORY_LIMIT": str(256 << 20), "RUNAI_STREAMER_CONCURRENCY": "2"},
    ),
}
"""Whether the caller owns the tensors, and the environment. The fastest one is the baseline."""


@dataclass(frozen=True)
class Loader:
    """A worker process, and the arguments of one way to load."""

    worker: subprocess.Popen[str]
    arguments: Mapping[str, Any]

    def load(self, *, verify: bool) -> dict[str, Any]:
        """Returns the worker's response."""
        assert self.worker.stdin is not None and self.worker.stdout is not None
        print(json.dumps({**self.arguments, "verify": verify}), file=self.worker.stdin, flush=True)
        is_ready, _, _ = select.select([self.worker.stdout], [], [], TIMEOUT_S)
        if not is_ready or not (line := self.worker.stdout.readline()):
            raise RuntimeError(f"{self.worker.args!r} did not load the checkpoint")
        return dict(json.loads(line))

    def sample(self) -> dict[str, Measurement]:
        """Times one load."""
        done = self.load(verify=False)
        cpu_s = {"client": done["cpu_s"] / done["nbytes"]}
        return {"load": Measurement(done["nbytes"] / done["seconds"], cpu_s)}


def measure(rounds: int) -> list[Figure]:
    """Returns the figure, after a round that warms up each loader and verifies its tensors."""
    layout = holdfast.LocalLayout(arena_mib=1536, flash_mib=2048)
    with ExitStack() as stack:
        local = stack.enter_context(holdfast.LocalCluster(layout))
        volume = stack.enter_context(local.connect()).volume(BUCKET, create=True)
        minio = stack.enter_context(Minio())
        endpoint = minio.serve_s3()
        Bed(minio, endpoint, bytes(2 << 20)).create_bucket()
        paths, checksums = store_checkpoint(volume, endpoint)
        ours = stack.enter_context(_worker(Path(sys.executable), "holdfast", _reach(local)))
        theirs = stack.enter_context(_worker(PEERS / "bin/python", "streamer", aws(endpoint)))
        urls = [f"s3://{BUCKET}/{path}" for path in paths]
        loaders = {HOLDFAST: Loader(ours, {"url": f"holdfast://{BUCKET}/model"})}
        for name, (owned, environment) in STREAMER_SETTINGS.items():
            arguments = {"urls": urls, "owned": owned, "environment": environment}
            loaders[name] = Loader(theirs, arguments)
        os.sync()
        for name, loader in loaders.items():
            if loader.load(verify=True)["checksums"] != checksums:
                raise RuntimeError(f"{name} loaded other tensors than were stored")
        samples = in_turns(loaders, rounds, Loader.sample)["load"]
    figure = compare("weights_load_vs_streamer", samples, list(STREAMER_SETTINGS), BOUND, True)
    beside = {
        name: f"{figure.beside[name]}, "
        f"{np.median([it.cpu_s['client'] for it in taken]) * 1e9:.2f} client CPU s/GB"
        for name, taken in samples.items()
    }
    return [replace(figure, beside=beside)]


def store_checkpoint(
    volume: holdfast.Volume, endpoint: Endpoint | None, shards: int = SHARDS
) -> tuple[list[str], dict[str, int]]:
    """Puts the same shards into a volume and a bucket. Returns their paths and tensors' CRC-32."""
    shapes = {
        **dict.fromkeys(("input_norm", "output_norm"), (HIDDEN,)),
        **dict.fromkeys(("q", "k", "v", "o"), (HIDDEN, HIDDEN)),
        **dict.fromkeys(("gate", "up", "down"), (INTERMEDIATE, HIDDEN)),
    }
    random, paths = np.random.default_rng(1), []
    checksums: dict[str, int] = {}
    for shard in range(shards):
        tensors = {
            f"layers.{layer}.{name}": random.integers(0, 1 << 16, shape, np.uint16).view(np.float16)
            for layer in range(shard * LAYERS_PER_SHARD, (shard + 1) * LAYERS_PER_SHARD)
            for name, shape in shapes.items()
        }
        checksums |= {name: zlib.crc32(tensor.data) for name, tensor in tensors.items()}
        path, content = f"model/model-{shard}.safetensors", save(tensors)
        volume.put(path, content)
        if endpoint is not None:
            send(endpoint, iter([Request("PUT", f"/{BUCKET}/{path}", content, 0, len(content))]), 1)
        paths.append(path)
    return paths, checksums


def _reach(local: holdfast.LocalCluster) -> dict[str, str]:
    return {
        "HOLDFAST_ADDRESS": local.address,
        "HOLDFAST_TENANT": local.tenant,
        "HOLDFAST_KEY": f"file:{local.directory / 'tenant.key'}",
    }


def aws(endpoint: Endpoint, host: str = "127.0.0.1") -> dict[str, str]:
    """Returns the variables with which the streamer reaches the bucket."""
    return {
        "AWS_ENDPOINT_URL": f"http://{host}:{endpoint.port}",
        "AWS_ACCESS_KEY_ID": endpoint.key_id,
        "AWS_SECRET_ACCESS_KEY": endpoint.secret,
        "AWS_DEFAULT_REGION": REGION,
        "AWS_EC2_METADATA_DISABLED": "true",
        "RUNAI_STREAMER_S3_USE_VIRTUAL_ADDRESSING": "0",
    }


@contextmanager
def _worker(
    python: Path, system: str, environment: Mapping[str, str]
) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(
        [python, "-m", "bench.peers.weights.worker", system],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        cwd=ROOT,
        env={**os.environ, **HUGE_PAGES, **environment},
        text=True,
    ) as process:
        try:
            yield process
        finally:
            process.kill()
