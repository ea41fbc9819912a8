"""The guest's kernel, and the small first root that loads its modules."""

from __future__ import annotations

import lzma
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from ops.soft_roce.build_once import build_once, digest_of, remove
from ops.soft_roce.fault import RigError, run
from ops.soft_roce.packages import download

MODULES = (
    *("virtio_pci", "virtio_blk", "ext4", "9pnet_virtio", "9p", "virtio_net", "veth", "fuse"),
    # rxe asks the kernel for "crc32" by name, which loads nothing by itself here.
    *("crc32_generic", "ib_uverbs", "rdma_ucm", "ib_umad", "rdma_rxe"),
)
MODULES_OF_SOME_KERNELS = ("crc32c_generic",)
"""What ext4 needs where the kernel has not got it built in."""
BUSYBOX = Path("/bin/busybox")
FIRST_INIT = Path(__file__).with_name("first_init.sh")
STEP_LIMIT_S = 300.0


@dataclass(frozen=True, slots=True)
class Kernel:
    """What QEMU boots."""

    image: Path
    first_root: Path
    version: str


def prepare_kernel(package: str, cache: Path, say: Callable[[str], None]) -> Kernel:
    """Fetches a kernel once, and packs the modules that the rig needs. Raises RigError."""

    def fetch(folder: Path) -> None:
        say(f"fetching the kernel of {package}")
        archive = download(package, folder)
        run(("dpkg-deb", "--extract", archive.name, "."), STEP_LIMIT_S, folder)
        archive.unlink()
        # Where /lib is a link, modules lie below /usr; depmod looks below /lib.
        if not (folder / "lib").exists():
            (folder / "lib").symlink_to("usr/lib")
        run(("depmod", "-b", ".", _version(folder)), STEP_LIMIT_S, folder)

    tree = build_once(cache / package, [package], fetch)
    version = _version(tree)
    inputs = [version, *MODULES, *map(digest_of, (BUSYBOX, FIRST_INIT, Path(__file__)))]
    first_root = build_once(
        cache / f"{package}.cpio", inputs, lambda path: _pack_first_root(tree, version, path)
    )
    return Kernel(tree / "boot" / f"vmlinuz-{version}", first_root, version)


def _version(tree: Path) -> str:
    found = [path.name.removeprefix("vmlinuz-") for path in (tree / "boot").glob("vmlinuz-*")]
    if len(found) != 1:
        raise RigError(f"{tree} holds {len(found)} kernels, not one: remove that folder")
    return found[0]


def _pack_first_root(tree: Path, version: str, path: Path) -> None:
    """An archive with busybox, the modules and, in `order`, how they are loaded."""
    root = path.with_name("first-root")
    remove(root)
    for folder in ("bin", "modules", "proc", "sys", "dev", "system"):
        (root / folder).mkdir(parents=True)
    shutil.copy(BUSYBOX, root / "bin" / "busybox")
    shutil.copy(FIRST_INIT, root / "init")
    (root / "init").chmod(0o755)
    order = []
    for module in _load_order(tree, version):
        content = module.read_bytes()
        if module.suffix == ".xz":
            content = lzma.decompress(content)
        name = module.name.removesuffix(".xz")
        (root / "modules" / name).write_bytes(content)
        order.append(name)
    (root / "modules" / "order").write_text("\n".join(order) + "\n")
    names = "\n".join(str(found.relative_to(root)) for found in sorted(root.rglob("*")))
    archive = ("cpio", "--create", "--format=newc", "--quiet", "--owner=0:0", f"--file={path}")
    run(archive, STEP_LIMIT_S, root, names + "\n")
    remove(root)


def _load_order(tree: Path, version: str) -> list[Path]:
    """The files of all modules, each behind those that it needs."""
    ask = ("modprobe", "--show-depends", f"--dirname={tree.resolve()}", f"--set-version={version}")
    order: dict[Path, None] = {}
    for module in (*MODULES_OF_SOME_KERNELS, *MODULES):
        try:
            needed = run((*ask, module), STEP_LIMIT_S)
        except RigError:
            if module in MODULES_OF_SOME_KERNELS:
                continue
            raise
        for line in needed.splitlines():
            kind, _, path = line.strip().partition(" ")
            if kind == "insmod":
                order[Path(path.split()[0])] = None
    return list(order)
