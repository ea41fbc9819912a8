"""A bucket of mixed sizes comes from MinIO: by `holdfast sync`, and by rclone through S3."""

from __future__ import annotations

import hashlib
import io
import os
import random
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import count

import boto3

from bench.figure import Bound, Figure
from bench.peers.gateways.s3_client import REGION, Endpoint
from bench.peers.gateways.store import BUCKET, HOLDFAST, TIMEOUT_S, Measurement, compare, in_turns
from bench.peers.gateways.stores import Holdfast, Minio
from ops.programs import find

_SIZES = ((4000, 4 << 10), (800, 128 << 10), (64, 2 << 20), (4, 64 << 20))
"""How many objects have which size."""
_MULTIPART_BYTES = 8 << 20
"""From this size on, boto3 and the AWS CLI upload in parts."""
_DIRECTORIES = 40
_ROUNDS_MAX = 5
"""All copies stay, and must fit into the data node's flash file."""
_RCLONE_FLAGS = (
    *("--transfers=16", "--checkers=16", "--fast-list", "--s3-no-check-bucket", "--s3-no-head"),
    *("--s3-chunk-size=8M", "--metadata", "--config", os.devnull),
)
"""As many transfers as `holdfast sync`, the same metadata, and no request that can be saved."""


def _fill(endpoint: Endpoint) -> dict[str, bytes]:
    """Creates the bucket, and returns the digest of each object."""
    session = boto3.Session(endpoint.key_id, endpoint.secret, region_name=REGION)
    sizes = [size for number, size in _SIZES for _ in range(number)]
    random.Random(0).shuffle(sizes)
    with closing(session.client("s3", endpoint_url=_url(endpoint))) as client:

        def put(number: int) -> tuple[str, bytes]:
            key = f"part-{number % _DIRECTORIES}/object-{number}"
            content = os.urandom(sizes[number])
            if len(content) < _MULTIPART_BYTES:
                client.put_object(Bucket=BUCKET, Key=key, Body=content)
            else:
                client.upload_fileobj(io.BytesIO(content), BUCKET, key)
            return key, hashlib.sha256(content).digest()

        client.create_bucket(Bucket=BUCKET)
        with ThreadPoolExecutor(8) as pool:
            return dict(pool.map(put, range(len(sizes))))


def _url(endpoint: Endpoint) -> str:
    return f"http://127.0.0.1:{endpoint.port}"


def _remote(name: str, endpoint: Endpoint, provider: str) -> dict[str, str]:
    settings = {
        "TYPE": "s3",
        "PROVIDER": provider,
        "ENDPOINT": _url(endpoint),
        "REGION": REGION,
        "ACCESS_KEY_ID": endpoint.key_id,
        "SECRET_ACCESS_KEY": endpoint.secret,
    }
    return {f"RCLONE_CONFIG_{name}_{setting}": value for setting, value in settings.items()}


def _seconds(command: Sequence[str], environment: Mapping[str, str]) -> float:
    began_s = time.perf_counter()
    subprocess.run(
        command, env=environment, stdout=subprocess.DEVNULL, timeout=TIMEOUT_S, check=True
    )
    return time.perf_counter() - began_s


def measure(rounds: int) -> list[Figure]:
    """Times both commands from their start to their exit, and checks every byte of each copy."""
    with Minio() as minio, Holdfast() as store:
        source, gateway = minio.serve_s3(), store.serve_s3()
        digests, total_bytes = _fill(source), sum(number * size for number, size in _SIZES)
        cluster, numbers = store.stack.enter_context(store.connect()), count()
        environment = {
            **{name: it for name, it in os.environ.items() if not name.startswith("AWS_")},
            **store.environment(),
            **_remote("MINIO", source, "Minio"),
            **_remote("GATEWAY", gateway, "Other"),
            "HOME": str(store.folder),
            "AWS_ENDPOINT_URL": _url(source),
            "AWS_ACCESS_KEY_ID": source.key_id,
            "AWS_SECRET_ACCESS_KEY": source.secret,
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        commands = {
            HOLDFAST: (sys.executable, "-m", "holdfast_cli", "sync", f"s3://{BUCKET}"),
            "rclone": (str(find("rclone")), "sync", *_RCLONE_FLAGS, f"minio:{BUCKET}"),
        }
        schemes = {HOLDFAST: "holdfast://", "rclone": "gateway:"}

        def take(name: str) -> dict[str, Measurement]:
            volume = cluster.volume(f"copy-{next(numbers)}", create=True)
            command = (*commands[name], schemes[name] + volume.name)
            sample = store.sample(lambda: (total_bytes, _seconds(command, environment)))
            found = [hashlib.sha256(content).digest() for content in volume.batch.get(digests)]
            if found != list(digests.values()):
                raise RuntimeError(f"the copy that {name} has made has wrong bytes")
            return {"import": sample}

        names = {name: name for name in commands}
        samples = in_turns(names, min(rounds, _ROUNDS_MAX), take)["import"]
    return [compare("import_bucket_vs_rclone", samples, ["rclone"], Bound(1, 2), is_bytes=True)]
