"""The configuration files of a local cluster's daemons."""

from __future__ import annotations

from pathlib import Path

import tomli_w

from holdfast.local_cluster.directory import ClusterDirectory, Ports
from holdfast.local_cluster.durable_flash import prepare_flash
from holdfast.local_cluster.gateway_kinds import GATEWAYS
from holdfast.local_cluster.layout import LocalLayout
from holdfast.local_cluster.security import CA_FILE, encryption_settings, tls_settings


def loopback(port: int) -> str:
    """`host:port` on this machine."""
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
    text = tomli_w.dumps(
        {
            "ticket_life_s": layout.ticket_life_s,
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
        }
    )
    return _write(folder, text)


def data_node_config(
    directory: ClusterDirectory, layout: LocalLayout, ports: Ports, node: int
) -> Path:
    """Writes the configuration of data node `node`, counted from 1.

    Each node is a host of its own to placement, so that copies go to different processes.
    """
    name = f"data-{node}"
    folder = directory.daemon(name)
    flash: dict[str, object] = {}
    if layout.flash_mib:
        flash = {"path": str(folder / "flash"), "size_mib": layout.flash_mib}
    elif layout.durable_flash:
        size_mib = prepare_flash(folder, layout.data_nodes)
        flash = {"path": str(folder / "flash"), "size_mib": size_mib, "durable_only": True}
    # No NIC has a loopback address, and RDMA would keep the arena locked in memory.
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
            "serving": {"spin_us": layout.spin_us},
            "qos": {"network_mib_per_s": layout.network_mib_per_s},
            **security,
        }
    )
    return _write(folder, text)


def gateway_config(directory: ClusterDirectory, ports: Ports, gateway: str) -> Path:
    """Writes the configuration of a gateway into its folder."""
    folder = directory.daemon(f"gateway-{gateway}")
    settings = {
        "gateway": gateway,
        "members": ",".join(map(loopback, ports.metadata)),
        "listen": loopback(ports.gateways[gateway]),
        "secret": f"file:{directory.secret_path}",
        # The daemons share the machine with whatever uses them.
        "metadata_s": 20.0,
        "options": {
            f"{name}_url": GATEWAYS[name].url(loopback(ports.gateways[name]))
            for name in GATEWAYS[gateway].needs
        },
    }
    return _write(folder, tomli_w.dumps(settings))


def _write(folder: Path, text: str) -> Path:
    path = folder / "config.toml"
    header = "# Generated at every start of the local cluster: edits are lost.\n"
    # Under an ASCII locale the non-ASCII bytes of a path are surrogates.
    path.write_text(header + text, encoding="utf-8", errors="surrogateescape")
    return path
