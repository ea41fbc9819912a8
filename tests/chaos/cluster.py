"""The daemons of a run, configured and watched as an operator would."""

from __future__ import annotations

import json
import secrets
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Literal

import tomli_w

import holdfast
from holdfast._meta.admin import AdminClient
from holdfast.local_cluster.directory import write_private
from holdfast.local_cluster.layout import free_ports
from holdfast.local_cluster.security import Authority
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.security.bearer import GATEWAY_TOKEN
from holdfast_kvstore.security.secret import load_secret
from holdfast_proto import meta_pb2 as pb
from tests.chaos.network import Network
from tests.support.faults.clock import ShiftedClock
from tests.support.faults.own_disk import OwnDisk
from tests.support.patience import PATIENT
from tests.support.processes import ExecutedDaemon
from tests.support.rounds import SECURE

METADATA_HOSTS = ("meta-1", "meta-2", "meta-3")
DATA_HOSTS = tuple(f"data-{number}" for number in range(1, 10))
DATA_NODES_AT_START = 7
"""One more than the widest space has owners, so that a node can drain or be marked out."""
FLASH_MIB = 128
DOWN_AFTER_S = 2
OUT_AFTER_S = 15
GC_GRACE_S = 8
START_DEADLINE_S = 120.0
_TENANT = "chaos"


class Daemon(ExecutedDaemon):
    """A daemon whose command is prefixed with the words that put it on its host."""

    def __init__(self, folder: Path, module: str, launcher: Sequence[str]) -> None:
        super().__init__(folder.name, module, folder / "config.toml", folder.with_suffix(".log"))
        self.folder = folder
        self.launcher = launcher

    def is_ready(self) -> bool:
        """Whether the present process of a data node serves. Raises Unavailable if it ended."""
        self.check_running()
        try:
            ready = json.loads((self.folder / "state" / "ready.json").read_bytes())
        except FileNotFoundError:
            return False
        return bool(ready["process"] == self.pid)


class ChaosCluster:
    """Three metadata nodes and the data nodes, on `network` or else on the loopback."""

    def __init__(self, folder: Path, network: Network | None, *, has_own_disk: bool) -> None:
        self.network = network
        self.folder = folder
        self.clock = ShiftedClock(folder)
        hosts = (*METADATA_HOSTS, *DATA_HOSTS)
        ips = network.addresses if network else dict.fromkeys(hosts, "127.0.0.1")
        ports = zip(hosts, free_ports(len(hosts)), strict=True)
        self._addresses = {host: f"{ips[host]}:{port}" for host, port in ports}
        self._members = [self._addresses[host] for host in METADATA_HOSTS]
        self._certificate = folder / "ca.pem"
        key_pair = folder / "certificate.pem", folder / "key.pem"
        Authority(self._certificate).issue(*key_pair, set(ips.values()))
        self._key_pair = {"certificate": str(key_pair[0]), "key": str(key_pair[1])}
        write_private(folder / "master.key", secrets.token_hex(32))
        self._at_rest = {"encryption": {"key_file": str(folder / "master.key")}} if SECURE else {}
        write_private(folder / "secret", secrets.token_hex(32))
        self._secret = f"file:{folder / 'secret'}"
        self._tls = holdfast.Tls(self._certificate)
        self._api_key = ""
        self.admin = AdminClient(
            self._members, load_secret(self._secret), PATIENT.metadata_s, self._tls
        )
        self.metadata_nodes = [self._metadata_node(host) for host in METADATA_HOSTS]
        self.data_nodes = [self._data_node(host) for host in DATA_HOSTS[:DATA_NODES_AT_START]]
        self.disk = OwnDisk(folder, FLASH_MIB + 64) if has_own_disk else None
        """The file system of the first data node."""
        if self.disk:
            (state := self.data_nodes[0].folder / "state").mkdir(0o700)
            self.disk.adopt(state, state.with_name("flash"))

    def start(self) -> None:
        for daemon in (*self.metadata_nodes, *self.data_nodes):
            daemon.start()
        wait_for("the start of the cluster", lambda: not self.unhealthy(), START_DEADLINE_S)
        self._api_key = self.admin.create_tenant(_TENANT).api_key
        write_private(self.folder / "tenant.key", self._api_key)
        token = GATEWAY_TOKEN.issue(load_secret(self._secret), int(time.time()), 2 * 86_400)
        write_private(self.folder / "gateway.token", token)

    def stop(self) -> None:
        for daemon in (*self.data_nodes, *self.metadata_nodes):
            daemon.kill()
        self.admin.close()
        if self.disk:
            self.disk.close()

    def connect(
        self, transport: Literal["tcp", "shm"], timeouts: holdfast.Timeouts | None = None
    ) -> holdfast.Cluster:
        return holdfast.connect(
            self._members,
            tenant=_TENANT,
            key=self._api_key,
            transport=transport,
            tls=self._tls,
            timeouts=timeouts or holdfast.Timeouts(metadata_s=PATIENT.metadata_s),
        )

    def tenant_options(self) -> list[str]:
        """The options with which a command of `holdfast` connects as the tenant."""
        return [*self._options(), "--tenant", _TENANT, "--key", f"file:{self.folder}/tenant.key"]

    def gateway_options(self) -> list[str]:
        return [*self._options(), "--token", f"file:{self.folder}/gateway.token"]

    def _options(self) -> list[str]:
        return ["--address", ",".join(self._members), "--ca-cert", str(self._certificate)]

    def add_data_node(self) -> Daemon:
        """Configures the data node of the next free host, without starting it."""
        self.data_nodes.append(self._data_node(DATA_HOSTS[len(self.data_nodes)]))
        return self.data_nodes[-1]

    def leader(self) -> Daemon:
        leader_id = wait_for("an election", lambda: self.admin.status().leader_id, START_DEADLINE_S)
        return self.metadata_nodes[leader_id - 1]

    def node_info(self, daemon: Daemon) -> pb.NodeInfo:
        return {node.host: node for node in self.admin.list_nodes().nodes}[daemon.name]

    def unhealthy(self) -> str:
        """Returns what is still to heal, or "". Raises Unavailable if a daemon has ended."""
        for daemon in self.metadata_nodes:
            daemon.check_running()
        if starting := [daemon.name for daemon in self.data_nodes if not daemon.is_ready()]:
            return f"not ready: {', '.join(starting)}"
        try:
            status, listed = self.admin.status(), self.admin.list_nodes()
        except holdfast.HoldfastError as error:
            if not error.retryable:
                raise
            return f"the metadata cluster does not respond: {error}"
        if not status.leader_id:
            return "the metadata cluster has no leader"
        if len(listed.nodes) != len(self.data_nodes):
            return f"{len(listed.nodes)} of {len(self.data_nodes)} data nodes have joined"
        return "; ".join(
            f"{node.host} is {pb.NodeState.Name(node.state)} at epoch {node.load.epoch} of "
            f"{listed.epoch} with {node.groups} groups, {node.groups_to_move} to move and "
            f"{node.load.chunks_to_rebuild} chunks to rebuild"
            for node in listed.nodes
            if node.state != pb.NODE_STATE_UP
            or node.load.epoch < listed.epoch
            or not node.groups
            or node.groups_to_move
            or node.load.chunks_to_rebuild
        )

    def _metadata_node(self, host: str) -> Daemon:
        members: list[dict[str, str | int]] = [
            {"id": number, "address": address} for number, address in enumerate(self._members, 1)
        ]
        config = tomli_w.dumps(
            {
                "member": {
                    "id": METADATA_HOSTS.index(host) + 1,
                    "data": str(self.folder / host / "state"),
                    "listen": self._addresses[host],
                },
                "cluster": {"secret": self._secret, "initial_members": members, "groups": 128},
                "nodes": {"down_after_ms": DOWN_AFTER_S * 1000, "out_after_ms": OUT_AFTER_S * 1000},
                "volumes": {"gc_grace_s": GC_GRACE_S},
                "tls": {**self._key_pair, "ca_file": str(self._certificate)},
                **self._at_rest,
            }
        )
        return self._daemon(host, "holdfast_metanode", config)

    def _data_node(self, host: str) -> Daemon:
        config = tomli_w.dumps(
            {
                "data_directory": "state",
                "members": self._members,
                "members_ca_file": str(self._certificate),
                "secret": self._secret,
                "listen": self._addresses[host],
                "unix_path": "socket",
                "insecure_network": self.network is not None and not SECURE,
                **({"tls": self._key_pair} if SECURE else {}),
                **self._at_rest,
                "host": host,
                "arena_mib": 32,
                "extent_mib": 2,
                "flash": {"path": "flash", "size_mib": FLASH_MIB},
                "rdma": {"enabled": False},
                # Only the periodic survey repairs what a node missed without noticing.
                "workers": {"rebuild_interval_s": 20},
            }
        )
        daemon = self._daemon(host, "holdfast_datanode", config)
        daemon.launcher = (*daemon.launcher, *self.clock.launcher)
        return daemon

    def _daemon(self, host: str, module: str, config: str) -> Daemon:
        folder = self.folder / host
        folder.mkdir()
        daemon = Daemon(folder, module, self.network.launcher(host) if self.network else ())
        daemon.config_path.write_text(config)
        return daemon
