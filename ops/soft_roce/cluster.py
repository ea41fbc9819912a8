"""A small cluster that serves on the address of an RDMA device, for scenarios.

`holdfast.local` keeps to the loopback; this one is reached from other machines, as a real one is.
"""

from __future__ import annotations

import contextlib
import json
import secrets
import shutil
import tempfile
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import tomli_w

import holdfast
from holdfast import DaemonProcess
from holdfast._meta.admin import AdminClient
from holdfast._session import Transport
from holdfast.local_cluster.layout import free_ports
from holdfast_kvstore.security.secret import load_secret
from holdfast_proto import meta_pb2 as pb
from ops.soft_roce.certificate import write_certificate
from ops.soft_roce.waiting import wait_for

T = TypeVar("T")
PAIRS_MAX = {"data-1": 32, "data-2": 512}
"""Queue pairs of each data node: few, so that places which are not given back show, and many."""
DATA_NODES = len(PAIRS_MAX)
ARENA_MIB = 128
TENANT = "rig"
START_LIMIT_S = 300.0
PATIENT = holdfast.Timeouts(get_s=120, put_s=120, metadata_s=120, connect_s=60, close_s=60)
"""Guests are slow, and slower on a busy machine."""


@dataclass(frozen=True, slots=True)
class ClusterAccess:
    """How a cluster is reached, also from another machine."""

    address: str
    tenant: str
    key: str
    authority: str
    """The certificate that members are checked with, PEM."""

    @contextlib.contextmanager
    def connect(
        self,
        transport: Transport = "auto",
        lanes: int = 2,
        rdma_device: str = "",
        gpu: int | None = None,
    ) -> Iterator[holdfast.Cluster]:
        """A cluster object with long deadlines."""
        with tempfile.NamedTemporaryFile("w", suffix=".pem") as authority:
            authority.write(self.authority)
            authority.flush()
            with holdfast.connect(
                self.address,
                tenant=self.tenant,
                key=self.key,
                transport=transport,
                connections_per_node=lanes,
                rdma_device=rdma_device,
                gpu=gpu,
                tls=holdfast.Tls(Path(authority.name)),
                timeouts=PATIENT,
            ) as cluster:
                yield cluster

    @contextlib.contextmanager
    def engine_settings(self) -> Iterator[dict[str, Any]]:
        """The same for an engine's plugin, by RDMA."""
        with tempfile.TemporaryDirectory() as folder:
            key, authority = Path(folder, "key"), Path(folder, "authority.pem")
            key.write_text(self.key)
            authority.write_text(self.authority)
            yield {
                "address": self.address,
                "tenant": self.tenant,
                "key": f"file:{key}",
                "ca_file": authority,
                "transport": "rdma",
                "connections_per_node": 1,
                "load_deadline_ms": int(PATIENT.get_s * 1000),
                "save_deadline_ms": int(PATIENT.put_s * 1000),
            }


@dataclass(frozen=True, slots=True)
class RigCluster:
    """A cluster of this machine's processes."""

    access: ClusterAccess
    admin: AdminClient
    member: DaemonProcess
    data_nodes: tuple[DaemonProcess, ...]

    def connect(
        self, transport: Transport = "auto", lanes: int = 2
    ) -> contextlib.AbstractContextManager[holdfast.Cluster]:
        """A cluster object with long deadlines."""
        return self.access.connect(transport, lanes)

    def address_of(self, name: str) -> str:
        """`host:port` of a data node."""
        return next(it.tcp_address for it in self.admin.list_nodes().nodes if it.host == name)

    def figure(self, name: str) -> float:
        """One of the data nodes' metrics, added up over all of them."""
        total = 0.0
        for node in self.data_nodes:
            ready = node.config_path.with_name(node.name) / "ready.json"
            address = json.loads(ready.read_text())["metrics_address"]
            with urllib.request.urlopen(f"http://{address}/", timeout=START_LIMIT_S) as answer:
                lines = answer.read().decode().splitlines()
            (value,) = (line.split()[1] for line in lines if line.startswith(f"{name} "))
            total += float(value)
        return total

    def wait_until_serving(self) -> None:
        """Until every data node is up and has its groups."""

        def are_serving() -> bool:
            for daemon in (self.member, *self.data_nodes):
                daemon.check_running()
            listed = _unless_retryable(self.admin.list_nodes)
            if listed is None or len(listed.nodes) < len(self.data_nodes):
                return False
            return all(_is_serving(node, listed.epoch) for node in listed.nodes)

        wait_for("start of the data nodes", are_serving, START_LIMIT_S)


@contextlib.contextmanager
def serving_cluster(
    address: str,
    logs: Path | None = None,
    rails: Sequence[str] = (),
    flash_mib: int = 0,
    data_nodes: int = DATA_NODES,
    arena_mib: int = ARENA_MIB,
    **rdma: object,
) -> Iterator[RigCluster]:
    """One metadata member and some data nodes on `address`; their logs are copied to `logs`.

    rails: further addresses of this machine, on which the data nodes serve as well. rdma: their
    settings of that section. flash_mib: the size of each data node's flash file; 0 for none.
    """
    with tempfile.TemporaryDirectory(prefix="rig-") as folder:
        files = Path(folder)
        (files / "secret").write_text(secrets.token_hex(32))
        write_certificate(address, files / "tls.pem", files / "tls.key")
        member_port, *ports = free_ports(1 + data_nodes)
        member_address = f"{address}:{member_port}"
        settings = _member(files, member_address, data_nodes)
        member = _daemon(files, "meta-1", "holdfast_metanode", settings)
        names = [f"data-{number}" for number in range(1, data_nodes + 1)]
        nodes = tuple(
            _daemon(
                files,
                name,
                "holdfast_datanode",
                {
                    **_data_node(files, name, member_address, port, rails, rdma),
                    "arena_mib": arena_mib,
                    "serving": {"pin_mib_max": arena_mib},
                    "flash": _flash(files / f"{name}.flash", flash_mib),
                },
            )
            for name, port in zip(names, ports, strict=True)
        )
        admin = AdminClient(
            [member_address],
            load_secret(f"file:{files / 'secret'}"),
            PATIENT.metadata_s,
            holdfast.Tls(files / "tls.pem"),
        )
        try:
            yield _start(admin, member, nodes, member_address, (files / "tls.pem").read_text())
        finally:
            for daemon in (*nodes, member):
                daemon.stop(deadline_s=60)
            admin.close()
            if logs is not None:
                logs.mkdir(parents=True, exist_ok=True)
                for log in files.glob("*.log"):
                    shutil.copy(log, logs)


def _start(
    admin: AdminClient,
    member: DaemonProcess,
    nodes: tuple[DaemonProcess, ...],
    address: str,
    authority: str,
) -> RigCluster:
    member.start()
    for node in nodes:
        node.load()  # loading code is most of the start, and goes on beside the member's

    def has_leader() -> bool:
        member.check_running()
        status = _unless_retryable(admin.status)
        return status is not None and status.leader_id != 0 and status.epoch > 0

    wait_for("election of a metadata leader", has_leader, START_LIMIT_S)
    key = admin.create_tenant(TENANT).api_key
    for node in nodes:
        node.start()
    cluster = RigCluster(ClusterAccess(address, TENANT, key, authority), admin, member, nodes)
    cluster.wait_until_serving()
    return cluster


def _member(files: Path, address: str, data_nodes: int) -> Mapping[str, object]:
    founders = [{"id": 1, "address": address}]
    return {
        "member": {"id": 1, "data": str(files / "meta-1"), "listen": address},
        "cluster": {
            "secret": f"file:{files / 'secret'}",
            "initial_members": founders,
            "planned_nodes": data_nodes,
        },
        "raft": {"command_deadline_ms": 60_000},
        "nodes": {"down_after_ms": 60_000, "out_after_ms": 1_800_000},
        "tls": {
            "certificate": str(files / "tls.pem"),
            "key": str(files / "tls.key"),
            "ca_file": str(files / "tls.pem"),
        },
    }


def _data_node(
    files: Path, name: str, member: str, port: int, rails: Sequence[str], rdma: Mapping[str, object]
) -> Mapping[str, object]:
    address = member.rpartition(":")[0]
    return {
        "data_directory": str(files / name),
        "members": [member],
        "members_ca_file": str(files / "tls.pem"),
        "secret": f"file:{files / 'secret'}",
        "listen": f"{'0.0.0.0' if rails else address}:{port}",
        "advertise": f"{address}:{port}",
        "rails": [f"{rail}:{port}" for rail in rails],
        "unix_path": str(files / f"{name}.socket"),
        "insecure_network": True,
        "host": name,
        "metadata_deadline_ms": 60_000,
        "join_deadline_s": int(START_LIMIT_S),
        "rdma": {"pairs_max": PAIRS_MAX.get(name, max(PAIRS_MAX.values())), **rdma},
        "metrics": {"listen": f"{address}:0"},
    }


def _flash(path: Path, size_mib: int) -> Mapping[str, object]:
    return {"path": str(path), "size_mib": size_mib} if size_mib else {}


def _daemon(files: Path, name: str, module: str, settings: Mapping[str, object]) -> DaemonProcess:
    config = files / f"{name}.toml"
    config.write_text(tomli_w.dumps(settings))
    return DaemonProcess(name, module, config, files / f"{name}.log")


def _unless_retryable(ask: Callable[[], T]) -> T | None:
    """What a metadata member answers; None while it is not there yet."""
    try:
        return ask()
    except holdfast.HoldfastError as error:
        if not error.retryable:
            raise
        return None


def _is_serving(node: pb.NodeInfo, epoch: int) -> bool:
    up = node.state == pb.NODE_STATE_UP and node.load.epoch >= epoch
    return up and node.groups > 0 and not node.groups_to_move
