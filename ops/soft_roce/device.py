"""RDMA devices as the kernel shows them, and a new one of rxe in a guest."""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass
from pathlib import Path

from ops.soft_roce.fault import RigError, run
from ops.soft_roce.waiting import wait_for

DEVICES = Path("/sys/class/infiniband")
MTU = 4200
"""Room for RDMA's largest packet, 4096 bytes, with its headers."""
PING_BYTES = 8192
"""What `rping` sends and fetches at once; both sides must be told the same."""
TRAFFIC_CLASS = 106
"""Of the second guest's cluster: DSCP 26, and ECN."""
STEP_LIMIT_S = 60.0
APPEAR_LIMIT_S = 60.0


@dataclass(frozen=True, slots=True)
class RdmaDevice:
    """An active port with an IPv4 address, as RoCE has it."""

    name: str
    port: int
    gid_index: int
    """Of the GID that stands for `address`."""
    interface: str
    address: str


def find_device(name: str = "", devices: Path = DEVICES) -> RdmaDevice | None:
    """The first one that can be used, or the one called `name`."""
    for port in sorted(devices.glob(f"{name or '*'}/ports/*")):
        if "ACTIVE" not in (port / "state").read_text():
            continue
        for gid in sorted((port / "gids").iterdir(), key=lambda path: int(path.name)):
            attributes = port / "gid_attrs"
            try:
                kind = (attributes / "types" / gid.name).read_text().strip()
                interface = (attributes / "ndevs" / gid.name).read_text().strip()
            except OSError:  # a free place of the table
                continue
            mapped = ipaddress.IPv6Address(gid.read_text().strip()).ipv4_mapped
            if kind == "RoCE v2" and mapped is not None:
                device = port.parent.parent.name
                return RdmaDevice(device, int(port.name), int(gid.name), interface, str(mapped))
    return None


def require_device(name: str = "") -> RdmaDevice:
    """`find_device`, or a RigError that says how to get one."""
    found = find_device(name)
    if found is None and name and (other := find_device()):
        raise RigError(f"{name} is no active RoCE device with an IPv4 address; {other.name} is")
    if found is None:
        raise RigError(
            f"this machine has no active RoCE device {name or 'with an IPv4 address'}. Where the "
            "kernel has rxe, `rdma link add rxe0 type rxe netdev INTERFACE` makes one of any "
            "network interface; `make rig` needs none"
        )
    return found


def make_rxe(name: str, interface: str, address: str) -> RdmaDevice:
    """A device on an interface of this guest; `veth` stands for a new one that leads nowhere."""
    if interface == "veth":
        interface = "v0"
        _ip("link", "add", interface, "type", "veth", "peer", "name", "v1")
        _ip("link", "set", "v1", "mtu", str(MTU), "up")
    _ip("link", "set", interface, "mtu", str(MTU), "up")
    _ip("address", "add", f"{address}/24", "dev", interface)
    run(("rdma", "link", "add", name, "type", "rxe", "netdev", interface), STEP_LIMIT_S)
    return wait_for(f"appearance of {name}", lambda: find_device(name), APPEAR_LIMIT_S)


def _ip(*arguments: str) -> None:
    run(("ip", *arguments), STEP_LIMIT_S)
