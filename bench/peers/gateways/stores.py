"""One node of each system, set to sync a write before it acknowledges it."""

from __future__ import annotations

import json
import secrets
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import tomli_w

import holdfast
from bench.peers.gateways.s3_client import REGION, Endpoint
from bench.peers.gateways.store import BUCKET, HOLDFAST, TIMEOUT_S, UNSYNCED, MountableStore, Store
from holdfast.local_cluster.layout import free_ports
from ops.programs import find
from tests.support.servers import is_listening

_SEAWEED_WARM_UP_S = 16
"""For three heartbeats after its election, the master refuses to assign space."""


class Holdfast(MountableStore):
    """One metadata node and one data node, which always sync."""

    key_volumes: tuple[str, ...] | None = None
    mounted_volume = BUCKET
    """The volume of the next mount."""
    gc_grace_s = holdfast.LocalLayout().gc_grace_s

    def serve_s3(self) -> Endpoint:
        self._start("s3")
        with self._local.connect() as cluster:
            key = cluster.keys.create(
                volumes=self.key_volumes, actions=["read", "list", "write", "delete", "manage"]
            )
        port = int(self._local.gateway_address("s3").rpartition(":")[2])
        return Endpoint(port, key.id, key.secret)

    def serve_files(self) -> None:
        self._start()
        with self._local.connect() as cluster:
            cluster.volume(BUCKET, create=True)

    def start_mount(self, directory: Path, *options: str) -> subprocess.Popen[bytes]:
        source = f"holdfast://{self.mounted_volume}"
        command = (sys.executable, "-m", "holdfast_cli", "mount", source, directory)
        return self.spawn(
            "mount", (*command, "--foreground", *options), directory.is_mount, self.environment()
        )

    def environment(self) -> dict[str, str]:
        """Returns the variables that connect a command to the running cluster."""
        return {
            "HOLDFAST_ADDRESS": self._local.address,
            "HOLDFAST_TENANT": self._local.tenant,
            "HOLDFAST_KEY": f"file:{self._local.directory / 'tenant.key'}",
        }

    def connect(self) -> holdfast.Cluster:
        """Returns a client of the running cluster."""
        return self._local.connect(timeouts=holdfast.Timeouts(metadata_s=60))

    def drop_caches(self) -> None:
        self._local.restart()  # The data node's memory tier holds what was written.
        super().drop_caches()

    def pids(self) -> dict[str, int]:
        daemons = (*self._local.members, *self._local.data_nodes, *self._local.gateways.values())
        pids = {daemon.name: daemon.pid for daemon in daemons}
        for gateway in self._local.gateways.values():
            workers = Path(f"/proc/{gateway.pid}/task/{gateway.pid}/children").read_text().split()
            pids |= {f"{gateway.name}-{at}": int(pid) for at, pid in enumerate(workers, 2)}
        return pids | super().pids()

    def _start(self, *gateways: str) -> None:
        layout = holdfast.LocalLayout(
            arena_mib=1024, durable_flash=True, serve=gateways, gc_grace_s=self.gc_grace_s
        )
        self._local = self.stack.enter_context(holdfast.LocalCluster(layout, self.folder / "data"))


class ScopedHoldfast(Holdfast):
    """With a key for one bucket, the gateway reads through a socket instead of shared memory."""

    key_volumes = (BUCKET,)


class Minio(Store):
    """MinIO syncs an object's files by default. MINIO_FS_OSYNC would sync the whole machine."""

    listen_host = "127.0.0.1"

    def serve_s3(self) -> Endpoint:
        endpoint = _new_endpoint()
        environment = {
            **dict.fromkeys(("MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"), "off"),
            "MINIO_ROOT_USER": endpoint.key_id,
            "MINIO_ROOT_PASSWORD": endpoint.secret,
            "MINIO_API_REQUESTS_MAX": "1024",
        }
        address = f"{self.listen_host}:{endpoint.port}"
        command = (find("minio"), "server", "--address", address, self.folder / "data")
        self.spawn("minio", command, partial(is_listening, endpoint.port), environment)
        return endpoint


class Garage(Store):
    """Garage on LMDB, with both of its fsync settings."""

    def serve_s3(self) -> Endpoint:
        endpoint, (rpc_port,) = _new_endpoint(), free_ports(1)
        settings = {
            "metadata_dir": str(self.folder / "metadata"),
            "data_dir": str(self.folder / "data"),
            "metadata_fsync": True,
            "data_fsync": True,
            "db_engine": "lmdb",
            "replication_factor": 1,
            "compression_level": "none",
            "rpc_secret": secrets.token_hex(32),
            "rpc_bind_addr": f"127.0.0.1:{rpc_port}",
            "rpc_public_addr": f"127.0.0.1:{rpc_port}",
            "s3_api": {"s3_region": REGION, "api_bind_addr": f"127.0.0.1:{endpoint.port}"},
        }
        (self.folder / "garage.toml").write_text(tomli_w.dumps(settings))
        garage = (find("garage"), "--config", self.folder / "garage.toml")
        is_ready = partial(is_listening, endpoint.port, rpc_port)
        self.spawn("garage", (*garage, "server"), is_ready, {"RUST_LOG": "warn"})
        node = _run(*garage, "node", "id", "--quiet").partition("@")[0]
        _run(*garage, "layout", "assign", "--zone", "local", "--capacity", "100G", node)
        _run(*garage, "layout", "apply", "--version", "1")
        _run(*garage, "key", "import", "--yes", "-n", "bench", endpoint.key_id, endpoint.secret)
        _run(*garage, "key", "allow", "--create-bucket", endpoint.key_id)
        return endpoint


class Seaweed(MountableStore):
    """SeaweedFS, with its master, volume server, filer and S3 gateway in one process.

    Its fsync setting reaches neither S3 nor the mount, and the filer's LevelDB never syncs. With
    `syncs`, its directory therefore gets the attribute that makes every write synchronous.
    """

    def __init__(self, syncs: bool) -> None:
        super().__init__()
        self._syncs = syncs
        self._filer = ""

    def serve_s3(self) -> Endpoint:
        endpoint = _new_endpoint()
        keys = [{"accessKey": endpoint.key_id, "secretKey": endpoint.secret}]
        identity = {"name": "bench", "credentials": keys, "actions": ["Admin", "Read", "Write"]}
        (self.folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
        self._start(
            *("-s3", f"-s3.port={endpoint.port}", "-s3.port.iceberg=0"),
            f"-s3.config={self.folder}/s3.json",
            f"-s3.localSocket={self.folder}/s3.sock",
            port=endpoint.port,
        )
        return endpoint

    def serve_files(self) -> None:
        self._start()

    def start_mount(self, directory: Path, *options: str) -> subprocess.Popen[bytes]:
        cache = self.folder / "cache"
        shutil.rmtree(cache, ignore_errors=True)
        cache.mkdir()
        command = (
            *(find("weed"), "-logtostderr", "mount", f"-filer={self._filer}", f"-dir={directory}"),
            *(f"-cacheDir={cache}", f"-localSocket={cache}/mount.sock", *options),
        )
        return self.spawn("mount", command, directory.is_mount)

    def _start(self, *options: str, port: int | None = None) -> None:
        data = self.folder / "data"
        data.mkdir()
        if self._syncs:
            _run("chattr", "+S", data)
        parts = ("master", "volume", "filer")
        names = [f"{part}.{kind}" for part in parts for kind in ("port", "port.grpc")]
        names.append("s3.port.grpc")
        own = dict(zip(names, free_ports(len(names)), strict=True))
        for name, number in own.items():  # It leaves a socket in /tmp for each gRPC port.
            left = Path(f"/tmp/seaweedfs-{name.partition('.')[0]}-grpc-{number}.sock")
            self.stack.callback(left.unlink, missing_ok=True)
        self._filer = f"127.0.0.1:{own['filer.port']}.{own['filer.port.grpc']}"
        command = (
            *(find("weed"), "-logtostderr", "server", f"-dir={data}", "-filer", *options),
            *("-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"),
            *("-master.peers=none", "-master.volumeSizeLimitMB=1024", "-volume.max=100"),
            f"-filer.localSocket={self.folder}/filer.sock",
            *(f"-{name}={number}" for name, number in own.items()),
        )
        self.spawn("weed", command, partial(is_listening, port or own["filer.port.grpc"]))
        self.usable_at_s = time.monotonic() + _SEAWEED_WARM_UP_S


MOUNTABLE: dict[str, Callable[[], MountableStore]] = {
    HOLDFAST: Holdfast,
    "seaweedfs": partial(Seaweed, syncs=True),
    UNSYNCED: partial(Seaweed, syncs=False),
}
STORES: dict[str, Callable[[], Store]] = {**MOUNTABLE, "minio": Minio, "garage": Garage}


def _new_endpoint() -> Endpoint:
    """Garage accepts only keys of this form."""
    return Endpoint(free_ports(1)[0], f"GK{secrets.token_hex(12)}", secrets.token_hex(32))


def _run(*command: str | Path) -> str:
    ended = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    if ended.returncode:
        raise RuntimeError(f"{command[0]} failed: {ended.stderr.strip()}")
    return ended.stdout
