"""The configuration files, gateway processes and flash files of a local cluster."""

from __future__ import annotations

import json
import os
import resource
import shutil
from collections.abc import Container
from pathlib import Path
from typing import Any

import tomli_w

from holdfast.local_cluster.daemon_process import DaemonProcess
from holdfast.local_cluster.directory import ClusterDirectory, Ports
from holdfast.local_cluster.gateway_kinds import GATEWAYS
from holdfast.local_cluster.layout import FLASH_MIB_MIN, LocalLayout
from holdfast.local_cluster.security import CA_FILE, encryption_settings, tls_settings
from holdfast_kvstore.runtime.cores import default_reactors, usable_cores

DURABLE_FLASH_MIB = 8 << 10


def loopback(port: int) -> str:
    """Returns the loopback address with this port, as `host:port`."""
    return f"127.0.0.1:{port}"


def member_config(
    directory: ClusterDirectory, layout: LocalLayout, ports: Ports, member: int
) -> Path:
    """Writes the configuration of metadata member `member`, counted from 1."""
    folder = directory.daemon(f"meta-{member}")
    peers = [
        {"id": number, "address": loopback(port)}
        for number, port in enumerate(ports.metadata, start=1)
    ]
    tls = {"require_tls": True, "ca_file": str(directory.path / CA_FILE)} if layout.tls else {}
    scan = {"delay_ms": layout.scan_delay_ms, "retry_ms": layout.scan_delay_ms}
    identity = {"identity": {"issuers": list(map(dict, layout.issuers))}} if layout.issuers else {}
    text = tomli_w.dumps(
        {
            "ticket_life_s": layout.ticket_life_s,
            "temporary": directory.temporary,
            **identity,
            "member": {
                "id": member,
                "data": str(folder / "state"),
                "listen": loopback(ports.metadata[member - 1]),
            },
            "cluster": {
                "secret": f"file:{directory.secret_path}",
                "initial_members": peers,
                "planned_nodes": max(1, layout.data_nodes),
            },
            "volumes": {"gc_grace_s": layout.gc_grace_s},
            "nodes": {
                "heartbeat_interval_ms": layout.heartbeat_interval_ms,
                "down_after_ms": layout.down_after_ms,
                "out_after_ms": layout.out_after_ms,
                **tls,
            },
            **encryption_settings(directory.path),
            **({"scan": scan} if layout.scan_delay_ms else {}),
        }
    )
    return _write(folder, text)


def data_node_config(
    directory: ClusterDirectory, layout: LocalLayout, ports: Ports, node: int
) -> Path:
    """Writes the configuration of data node `node`, counted from 1.

    Each node gets its own host name, so that placement puts replicas in different processes.
    """
    name = f"data-{node}"
    folder = directory.daemon(name)
    flash: dict[str, object] = {}
    if layout.flash_mib:
        flash = {"path": str(folder / "flash"), "size_mib": layout.flash_mib}
    elif layout.durable_flash:
        size_mib = prepare_flash(folder, layout.data_nodes)
        flash = {"path": str(folder / "flash"), "size_mib": size_mib, "durable_only": True}
    # RDMA is off by default: no NIC has a loopback address, and it would pin the whole arena.
    rdma = {"enabled": bool(layout.rdma_device), "device": layout.rdma_device}
    security = encryption_settings(directory.path)
    if layout.tls:
        security["tls"] = tls_settings(directory.path)
        rdma["insecure_network"] = bool(layout.rdma_device)
    text = tomli_w.dumps(
        {
            "data_directory": str(folder / "state"),
            "members": [loopback(port) for port in ports.metadata],
            "secret": f"file:{directory.secret_path}",
            "listen": loopback(ports.data[node - 1]),
            "unix_path": str(directory.socket_path(name)),
            "host": name,
            "arena_mib": layout.arena_mib,
            "fault_injection": layout.fault_injection,
            "flash": flash,
            "rdma": rdma,
            "serving": {
                **({} if layout.spin_us is None else {"spin_us": layout.spin_us}),
                "reactors": default_reactors(usable_cores() // layout.data_nodes),
            },
            "qos": {"network_mib_per_s": layout.network_mib_per_s},
            **security,
        }
    )
    return _write(folder, text)


def gateway_config(
    directory: ClusterDirectory, layout: LocalLayout, ports: Ports, gateway: str
) -> Path:
    """Writes the configuration of a gateway into its folder."""
    folder = directory.daemon(f"gateway-{gateway}")
    settings: dict[str, Any] = {
        "gateway": gateway,
        "members": ",".join(map(loopback, ports.metadata)),
        "listen": loopback(ports.gateways[gateway]),
        "secret": f"file:{directory.secret_path}",
        # A long timeout, because the daemons share the machine with their clients.
        "metadata_s": 20.0,
        "options": {
            f"{name}_url": GATEWAYS[name].url(loopback(ports.gateways[name]))
            for name in GATEWAYS[gateway].needs
        },
    }
    if GATEWAYS[gateway].extra == "tables":
        settings["options"]["schema_registry"] = list(layout.schema_registries)
    return _write(folder, tomli_w.dumps(settings))


def _write(folder: Path, text: str) -> Path:
    path = folder / "config.toml"
    header = "# Generated at every start of the local cluster: edits are lost.\n"
    # Under an ASCII locale, Python represents a path's non-ASCII bytes as surrogates.
    path.write_text(header + text, encoding="utf-8", errors="surrogateescape")
    return path


def prepare_flash(folder: Path, data_nodes: int) -> int:
    """Creates a sparse flash file in a data node's folder unless it has one. Returns its MiB.

    An existing file is not resized. The new files of all nodes take at most half of the free space.
    """
    path = folder / "flash"
    if path.exists() and (found_mib := path.stat().st_size >> 20) >= FLASH_MIB_MIN:
        return found_mib
    size_mib = min(DURABLE_FLASH_MIB, shutil.disk_usage(folder).free // (2 * data_nodes) >> 20)
    if (limit := resource.getrlimit(resource.RLIMIT_FSIZE)[0]) != resource.RLIM_INFINITY:
        size_mib = min(size_mib, limit >> 20)
    size_mib = max(FLASH_MIB_MIN, size_mib - size_mib % FLASH_MIB_MIN)
    _create_sparse(path, size_mib << 20)
    return size_mib


def reset_if_removed(folder: Path, node_ids: Container[int]) -> None:
    """Lets a stopped data node that was removed from the cluster join as a new one.

    A node refuses the flash store of another node id, so that store is renamed to `flash.removed`.
    """
    identity, path = folder / "state" / "identity.json", folder / "flash"
    try:
        # A node that was running when it was removed has already renamed its identity file.
        left = not identity.exists() and any(identity.parent.glob("identity-removed-*.json"))
        if left and not path.stat().st_blocks:
            return  # The store has already been replaced.
        if not left and json.loads(identity.read_bytes())["node"] in node_ids:
            return
        size_bytes = path.stat().st_size
    except (OSError, ValueError, KeyError, TypeError):
        return  # The node has never joined, or it reports the damaged file when it starts.
    path.replace(folder / "flash.removed")
    _create_sparse(path, size_bytes)
    identity.unlink(missing_ok=True)


def _create_sparse(path: Path, size_bytes: int) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        os.ftruncate(descriptor, size_bytes)
    finally:
        os.close(descriptor)


def gateway_process(
    directory: ClusterDirectory, layout: LocalLayout, ports: Ports, gateway: str
) -> DaemonProcess:
    """Writes a gateway's configuration, and returns its process, which is not started yet."""
    name = f"gateway-{gateway}"
    config = gateway_config(directory, layout, ports, gateway)
    config.with_name("ready").unlink(missing_ok=True)
    log = directory.path / f"{name}.log"
    return DaemonProcess(name, f"holdfast_gateways.{gateway}", config, log)


def is_serving(gateway: DaemonProcess) -> bool:
    """Returns whether the process has written its ready file. Raises Unavailable if it exited."""
    gateway.check_running()
    ready = gateway.config_path.with_name("ready")
    return ready.exists() and ready.read_text() == f"{gateway.pid}\n"
