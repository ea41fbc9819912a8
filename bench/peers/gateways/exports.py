"""A later export of a large volume to MinIO, beside `rclone sync` from the S3 gateway.

Each round changes 100 of 100,000 files, and times both commands from their start to their exit.
rclone compares sizes and ETags from listings, which is its fastest setting that misses no change.
"""

from __future__ import annotations

import hashlib
import os
import random
import subprocess
import sys
import time
from collections.abc import Iterable, Mapping

import numpy as np

import holdfast
from bench.figure import Bound, Figure
from bench.pairs import PAIRS
from bench.peers.gateways.s3_client import REGION, Endpoint
from bench.peers.gateways.store import BUCKET
from bench.peers.gateways.stores import Holdfast, Minio
from ops.programs import find

FILES, QUICK_FILES, CHANGES, FILE_BYTES = 100_000, 10_000, 100, 4096
_TIMEOUT_S = 7200
_URL = "s3://exports/volume"
_SYNC = ("sync", f"ours:{BUCKET}", "minio:mirror", "--checksum", "--fast-list", "--transfers=16")


class _Source(Holdfast):
    def variables(self) -> dict[str, str]:
        return {
            "HOLDFAST_ADDRESS": self._local.address,
            "HOLDFAST_TENANT": self._local.tenant,
            "HOLDFAST_KEY": f"file:{self._local.directory / 'tenant.key'}",
        }


def measure(rounds: int) -> list[Figure]:
    """Returns `export_again_vs_rclone`. A quick run has a tenth of the files, and so no bound."""
    files = FILES if rounds >= PAIRS else QUICK_FILES
    chance, ours, theirs = random.Random(0), list[float](), list[float]()
    with _Source() as source, Minio() as target:
        variables = _variables(source.serve_s3(), target.serve_s3())
        variables |= source.variables() | {"HOME": str(target.folder)}
        export = (sys.executable, "-m", "holdfast_cli", "volume", "export", BUCKET, _URL)
        sync = (find("rclone"), *_SYNC)
        _timed((find("rclone"), "mkdir", "minio:exports"), variables)
        with source.connect() as cluster:
            volume = cluster.volume(BUCKET, create=True)
            for first in range(0, files, 500):
                _put(volume, range(first, first + 500))
            first_s = _timed(export, variables), _timed(sync, variables)
            for turn in range(rounds):
                _put(volume, chance.sample(range(files), CHANGES))
                for times, command in [(ours, export), (theirs, sync)][:: -1 if turn % 2 else 1]:
                    times.append(_timed(command, variables))
        _timed((*export[:4], "import", _URL, "--verify"), variables)
    beside = {
        "holdfast": f"{np.median(ours):.2f} s (first {first_s[0]:.0f} s)",
        "rclone": f"{np.median(theirs):.1f} s (first {first_s[1]:.0f} s)",
    }
    bound = Bound(0.2, 0.05, at_least=False) if files == FILES else None
    return [Figure("export_again_vs_rclone", "", np.divide(ours, theirs).tolist(), bound, beside)]


def _put(volume: holdfast.Volume, numbers: Iterable[int]) -> None:
    """Writes files with the ETags that the S3 gateway would give them."""
    contents = {f"{it // 1000:03}/{it % 1000:03}": os.urandom(FILE_BYTES) for it in numbers}
    puts = (
        holdfast.ObjectPut(key, it, hashlib.md5(it).hexdigest()) for key, it in contents.items()
    )
    for outcome in volume.objects.put_many(puts):
        if isinstance(outcome, Exception):
            raise outcome


def _variables(ours: Endpoint, minio: Endpoint) -> dict[str, str]:
    variables = {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{minio.port}",
        "AWS_ACCESS_KEY_ID": minio.key_id,
        "AWS_SECRET_ACCESS_KEY": minio.secret,
        "AWS_REGION": REGION,
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    for remote, provider, endpoint in (("OURS", "Other", ours), ("MINIO", "Minio", minio)):
        settings = {
            "TYPE": "s3",
            "PROVIDER": provider,
            "REGION": REGION,
            "ENDPOINT": f"http://127.0.0.1:{endpoint.port}",
            "ACCESS_KEY_ID": endpoint.key_id,
            "SECRET_ACCESS_KEY": endpoint.secret,
        }
        variables |= {f"RCLONE_CONFIG_{remote}_{name}": it for name, it in settings.items()}
    return variables


def _timed(command: tuple[object, ...], variables: Mapping[str, str]) -> float:
    inherited = {name: os.environ[name] for name in ("PATH", "PYTHONPATH") if name in os.environ}
    os.sync()
    began_s = time.perf_counter()
    done = subprocess.run(
        [str(word) for word in command],
        env=inherited | dict(variables),
        capture_output=True,
        text=True,
        timeout=_TIMEOUT_S,
        check=False,
    )
    if done.returncode:
        raise RuntimeError(f"{command} failed: {done.stderr[-2000:]}")
    return time.perf_counter() - began_s
