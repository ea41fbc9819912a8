"""A cluster whose processes start with a release, and are upgraded one by one."""

from __future__ import annotations

import os
import re
import secrets
import socket
import subprocess
import sys
from pathlib import Path

import tomli_w

import holdfast
from holdfast._meta.admin import AdminClient
from holdfast.local_cluster.directory import write_private
from holdfast.local_cluster.layout import free_ports
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.security.secret import load_secret
from holdfast_kvstore.version import VERSION
from holdfast_proto import meta_pb2 as pb
from tests.support.processes import ExecutedDaemon

ROOT = Path(__file__).resolve().parents[2]
DEADLINE_S = 180
BUILD_S = 1800
_DEBIAN_PYTHON = ROOT / "build/debian-python/bin/python"
_FOLDERS = ("proto", "kvstore", "datanode", "metanode", "client")


def as_release(commit: str, *, is_optimized: bool = False) -> tuple[str, ...]:
    """Returns the prefix of a command that makes Python import a release, which it may build.

    The prefix replaces the command's Python with Debian's, on which the releases were tested.

    is_optimized: whether its native module is built as for users, which takes minutes longer.
    """
    folder = ROOT / "build" / f"release-{commit}"
    kind, site = ("optimized", "optimized-site") if is_optimized else ("release", "site")
    stamp = f"build/{kind}-{commit}.stamp"
    if not (ROOT / stamp).exists():
        subprocess.run(["make", stamp], cwd=ROOT, check=True, timeout=BUILD_S)
    path = os.pathsep.join(str(folder / it) for it in (site, *_FOLDERS))
    return "env", f"PYTHONPATH={path}", "sh", "-c", 'shift; exec "$0" "$@"', str(_DEBIAN_PYTHON)


def runs_release(pid: int) -> bool:
    """Returns whether a process has loaded a release's native module."""
    maps = Path(f"/proc/{pid}/maps").read_text()
    return bool(re.search(r"/build/release-\w+/site/holdfast_native/", maps))


class Load:
    """A process that runs `kv_load`, `mixed_load` or `volume_load`."""

    def __init__(
        self, name: str, cluster: ReleaseCluster, *, is_release: bool, program: str = "kv_load"
    ) -> None:
        self._output = cluster.folder / f"{name}.keys"
        module = ("-m", f"tests.upgrade.{program}", name, str(cluster.key_file), *cluster.members)
        command = (*(cluster.as_release if is_release else ()), sys.executable, *module)
        with self._output.open("wb") as output:
            self.process = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=output)

    def acknowledged(self) -> list[str]:
        return self._output.read_text().split("\n")[:-1]

    def wait_for_progress(self) -> None:
        wanted = len(self.acknowledged()) + 5

        def has_progressed() -> bool:
            assert self.process.poll() is None, "the load has failed: see its standard error"
            return len(self.acknowledged()) >= wanted

        wait_for("progress of the load", has_progressed, DEADLINE_S)

    def stop(self) -> None:
        try:
            self.process.communicate(timeout=DEADLINE_S)
        finally:
            self.process.kill()
        assert self.process.returncode == 0, "the load has failed: see its standard error"


class ReleaseCluster:
    """Three metadata nodes, and three data nodes with flash. Without `commit`, this build runs."""

    def __init__(self, folder: Path, commit: str = "", host: str = "127.0.0.1") -> None:
        self.as_release = as_release(commit) if commit else ()
        self.folder = folder
        self.key_file = folder / "tenant.key"
        self._secret = f"file:{folder / 'secret'}"
        if not (folder / "secret").exists():
            write_private(folder / "secret", secrets.token_hex(32))
        addresses = [f"{host}:{port}" for port in free_ports(6)]
        self.members = addresses[:3]
        self.admin = AdminClient(self.members, load_secret(self._secret), 30)
        self.metadata_nodes = [self._metadata_node(number) for number in (1, 2, 3)]
        self.data_nodes = [self._data_node(*it) for it in enumerate(addresses[3:], 1)]
        self.daemons = [*self.metadata_nodes, *self.data_nodes]

    def start(self) -> None:
        for daemon in self.daemons:
            daemon.start()
        wait_for("the start of the cluster", self.is_settled, DEADLINE_S)
        if not self.key_file.exists():
            write_private(self.key_file, self.admin.create_tenant("load").api_key)

    def kill(self) -> None:
        for daemon in self.daemons:
            daemon.kill()

    def stop(self) -> None:
        self.kill()
        self.admin.close()

    def upgrade(self, daemon: ExecutedDaemon) -> None:
        """Restarts a daemon with this build, and waits until the cluster has settled."""
        assert runs_release(daemon.pid)
        daemon.stop(DEADLINE_S)
        daemon.launcher = ()
        daemon.start()

        def is_back() -> bool:
            if not self.is_settled():
                return False
            if daemon in self.data_nodes:
                nodes = self.admin.list_nodes().nodes
                return any(
                    node.host == daemon.name and node.load.version == VERSION for node in nodes
                )
            address = self.members[self.metadata_nodes.index(daemon)]
            return _is_listening(address)

        wait_for(f"the return of {daemon.name}", is_back, DEADLINE_S)
        assert not runs_release(daemon.pid)

    def is_settled(self) -> bool:
        for daemon in self.daemons:
            daemon.check_running()
        try:
            listed = self.admin.list_nodes()
        except holdfast.HoldfastError as error:
            if not error.retryable:
                raise
            return False
        return len(listed.nodes) == len(self.data_nodes) and all(
            node.state == pb.NODE_STATE_UP
            and node.groups
            and node.load.epoch == listed.epoch
            and not (node.groups_to_move or node.load.chunks_to_rebuild)
            for node in listed.nodes
        )

    def _metadata_node(self, number: int) -> ExecutedDaemon:
        members = [{"id": n, "address": address} for n, address in enumerate(self.members, 1)]
        data = str(self.folder / f"meta-{number}" / "state")
        config = {
            "member": {"id": number, "data": data, "listen": self.members[number - 1]},
            "cluster": {"secret": self._secret, "initial_members": members, "groups": 64},
            # Only the third member checkpoints a short log, so that an upgrade meets both kinds.
            "raft": {"compact_entries": 300, "keep_entries": 50} if number == 3 else {},
            "volumes": {"gc_grace_s": 3600},
        }
        return self._daemon(f"meta-{number}", "holdfast_metanode", config)

    def _data_node(self, number: int, address: str) -> ExecutedDaemon:
        config = {
            "data_directory": "state",
            "members": self.members,
            "secret": self._secret,
            "listen": address,
            "host": f"data-{number}",
            "arena_mib": 64,
            "extent_mib": 2,
            "flash": {"path": "flash", "size_mib": 512},
            "rdma": {"enabled": False},
        }
        return self._daemon(f"data-{number}", "holdfast_datanode", config)

    def _daemon(self, name: str, module: str, config: dict[str, object]) -> ExecutedDaemon:
        path = self.folder / name / "config.toml"
        path.parent.mkdir(exist_ok=True)
        path.write_text(tomli_w.dumps(config))
        daemon = ExecutedDaemon(name, module, path, self.folder / f"{name}.log")
        daemon.launcher = self.as_release
        return daemon


def _is_listening(address: str) -> bool:
    host, _, port = address.partition(":")
    with socket.socket() as probe:
        probe.settimeout(1)
        return probe.connect_ex((host, int(port))) == 0
