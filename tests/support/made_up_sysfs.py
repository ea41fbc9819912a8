"""Builds the parts of sysfs that say where GPUs and RDMA devices are."""

from pathlib import Path


def add_device(root: Path, path: str, numa_node: int, rdma_name: str = "", kind: int = 0x0302):
    """Adds an NVIDIA device, or else a NIC. path: from its root complex to its PCI address."""
    folder = root / "devices" / path
    folder.mkdir(parents=True)
    vendor, kind = ("0x15b3", 0x0207) if rdma_name else ("0x10de", kind)
    for name, text in (("vendor", vendor), ("class", f"0x{kind:04x}00"), ("numa_node", numa_node)):
        (folder / name).write_text(f"{text}\n")
    links = [root / "bus/pci/devices" / folder.name]
    links += [root / "class/infiniband" / rdma_name / "device"] if rdma_name else []
    for link in links:
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(folder)
