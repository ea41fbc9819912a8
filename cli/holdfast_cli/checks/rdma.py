"""The checks for RDMA: devices, addresses, permissions, and pyverbs for clients."""

from __future__ import annotations

import os
from ipaddress import IPv6Address
from pathlib import Path

from holdfast.errors import Unsupported
from holdfast.rdma import check_library, check_queue_pair
from holdfast_cli.checks.finding import Finding, fine, note
from holdfast_native import RdmaResolver, rdma_devices

_SUBJECT = "RDMA"


def check_rdma(root: Path = Path("/")) -> list[Finding]:
    """Checks each RDMA device, its permissions and pyverbs. `root` contains `sys` and `dev`."""
    folder = root / "sys/class/infiniband"
    devices = sorted(folder.iterdir()) if folder.is_dir() else []
    if not devices:
        advice = (
            "TCP and shared memory work without one; nothing to do "
            "(for an RDMA NIC: docs/operations/rdma.md)"
        )
        return [note(_SUBJECT, "no device", advice)]
    found = [_device(device) for device in devices]
    denied = _rights(root / "dev/infiniband") or _opening(devices)
    return [*found, *denied, _verbs([] if denied else rdma_devices())]


def _device(device: Path) -> Finding:
    ports = sorted((device / "ports").iterdir())
    states = [f"port {port.name}: {(port / 'state').read_text().split()[-1]}" for port in ports]
    text = f"{device.name}, {', '.join(states)}"
    active = [port for port, state in zip(ports, states, strict=True) if "ACTIVE" in state]
    if not active:
        return note(_SUBJECT, text, "no port is active: check the cable and the link (`rdma link`)")
    addresses = [f"{device.name}:{port.name}:{it}" for port in active for it in _addresses(port)]
    if not addresses:
        advice = "no address: assign one to the port's network interface (`ip address add`)"
        return note(_SUBJECT, text, advice)
    return fine(_SUBJECT, f"{text}; {', '.join(addresses)}")


def _addresses(port: Path) -> list[str]:
    """Returns the index and address of each routable GID of a port. The link-local GID, which every
    Ethernet port has, is left out."""
    if (port / "link_layer").read_text().strip() == "InfiniBand":
        return ["0 is InfiniBand"]
    found = []
    for kind in sorted((port / "gid_attrs" / "types").iterdir(), key=lambda it: int(it.name)):
        try:
            is_usable = kind.read_text().strip() == "RoCE v2"
            gid = IPv6Address((port / "gids" / kind.name).read_text().strip())
        except OSError:  # This entry of the GID table is unused.
            continue
        if is_usable and not gid.is_unspecified and not gid.is_link_local:
            found.append(f"{kind.name} is {gid.ipv4_mapped or gid}")
    return found


def _rights(folder: Path) -> list[Finding]:
    if not any(folder.glob("uverbs*")):
        advice = "load the module ib_uverbs; give a container `--device /dev/infiniband`"
        return [note(_SUBJECT, "no /dev/infiniband/uverbs*", advice)]
    denied = [
        path.name
        for path in sorted(folder.glob("uverbs*"))
        if not os.access(path, os.R_OK | os.W_OK)
    ]
    if not denied:
        return []
    text = f"{', '.join(denied)} may not be opened by this user"
    return [note(_SUBJECT, text, "grant read and write access with a udev rule or a group")]


def _opening(devices: list[Path]) -> list[Finding]:
    found = []
    for device in devices:
        try:
            RdmaResolver(device.name)
        except OSError as error:
            advice = "install libibverbs1 and ibverbs-providers, or the NIC vendor's driver"
            found.append(note(_SUBJECT, f"{device.name} cannot be opened: {error}", advice))
    return found


def _verbs(devices: list[str]) -> Finding:
    """Checks that pyverbs can create a queue pair on each device, as a client does."""
    try:
        check_library()
    except Unsupported as error:
        return note(
            _SUBJECT,
            "pyverbs is missing: clients in this Python environment use TCP",
            f"{error}; data nodes do not need it",
        )
    for name in devices:
        try:
            check_queue_pair(name)
        except Exception as error:  # pyverbs raises its own exception types.
            advice = "" if isinstance(error, Unsupported) else "; see locked memory above"
            text = f"cannot create a queue pair on {name}: clients use TCP there"
            return note(_SUBJECT, text, f"{error}{advice}")
    return fine(_SUBJECT, "pyverbs is installed for clients")
