"""The guest's two disks: Python with tools and libraries, and this project.

The first changes with the lock file, the second with every line of code and takes a second.
"""

from __future__ import annotations

import shutil
import sys
import sysconfig
import tomllib
from collections.abc import Callable, Iterable, Mapping
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement

from ops.soft_roce import nic_limits, shared_libraries
from ops.soft_roce.build_once import build_once, digest_of, remove
from ops.soft_roce.fault import RigError, run
from ops.soft_roce.packages import DEBIAN_MODULES
from ops.soft_roce.shared_libraries import LIBRARIES, copy_shared_libraries, needed_libraries
from tests.support.cuda import library as simulated_cuda

ROOT = Path(__file__).resolve().parents[2]
NATIVE = "holdfast-native"
START = Path(__file__).with_name("start.sh")
DEBIAN_LIBRARIES = Path("/usr/lib/x86_64-linux-gnu")
TOOLS = (
    *("ip", "rdma", "ibv_devices", "ibv_devinfo", "ibv_rc_pingpong", "rping"),
    *("ib_write_bw", "ib_write_lat", "ib_read_bw", "ib_read_lat", "ib_send_bw", "ib_send_lat"),
)
TOOL_FOLDERS = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
UNUSED_OF_PYTHON = shutil.ignore_patterns(
    *("test", "tests", "idlelib", "tkinter", "turtledemo", "ensurepip", "lib2to3", "config-*"),
    *("site-packages", "dist-packages", "_tkinter*"),
)
MIB = 1 << 20
BLOCK = 4096
STEP_LIMIT_S = 300.0


def system_image(
    cache: Path, versions: Mapping[str, str], verbs: Path | None, say: Callable[[str], None]
) -> Path:
    """CPython with its library, what the project's packages import, pyverbs, tools for RDMA.

    versions: of Debian's packages, which are copied from this machine.
    verbs: another pyverbs than Debian's, as `newer_verbs` makes it.
    """
    needed = _distributions()
    module = (Path(str(file.locate())) for file in metadata.distribution(NATIVE).files or ())
    for_native = sorted(needed_libraries(path for path in module if path.suffix == ".so"))
    inputs = [
        *(f"{name} {version}" for name, version in sorted(versions.items())),
        *(f"{each.name} {each.version}" for each in needed),
        *(sys.version, sys.base_prefix),
        *map(str, for_native),
        verbs.name if verbs else "",
        *map(digest_of, (START, Path(__file__), Path(shared_libraries.__file__))),
    ]

    def build(image: Path) -> None:
        say("building the image of Python, its packages and tools")
        root = image.with_name("system")
        remove(root)
        _lay_python(root)
        for distribution in needed:
            _copy_distribution(distribution, root / _site_packages())
        if verbs is None:
            _lay_verbs(root)
        else:
            _lay_newer_verbs(root, verbs)
        _lay_tools(root)
        copy_shared_libraries(root, for_native)
        _pack(root, image)

    return build_once(cache / "system.ext4", inputs, build)


def project_image(cache: Path, say: Callable[[str], None]) -> Path:
    """This checkout's packages, its native module as it is installed, the scenarios, what runs
    them and what they measure with."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    packages = settings["tool"]["hatch"]["build"]["targets"]["wheel"]["packages"]
    sources = {ROOT / package: Path(package).name for package in packages}
    sources |= {ROOT / path: path for path in ("ops/soft_roce", "tests", "bench")}
    native = metadata.distribution(NATIVE)
    inputs = [native.read_text("RECORD") or "", digest_of(nic_limits.SOURCE)]
    inputs += map(digest_of, simulated_cuda.SOURCES)
    for source, target in sources.items():
        inputs += [f"{target} {digest_of(path)}" for path in sorted(source.rglob("*.py"))]

    def build(image: Path) -> None:
        say("building the image of this project")
        root = image.with_name("project")
        remove(root)
        for source, target in sources.items():
            shutil.copytree(source, root / target)
        _copy_distribution(native, root)
        for nic in nic_limits.NICS:
            nic_limits.compile_library(nic, root / "ops" / "soft_roce")
        simulated_cuda.compile_library(root / "tests" / "support" / "cuda")
        _pack(root, image)

    return build_once(cache / "project.ext4", inputs, build)


def _distributions() -> list[metadata.Distribution]:
    """What this project's packages and scenarios need to run, with what those need, by name."""
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    waiting = [Requirement(line) for line in (*declared, "pytest")]
    found: dict[str, metadata.Distribution] = {}
    while waiting:
        wanted = waiting.pop()
        if wanted.marker and not wanted.marker.evaluate({"extra": ""}):
            continue
        distribution = metadata.distribution(wanted.name)
        if distribution.name not in found:
            found[distribution.name] = distribution
            waiting += map(Requirement, distribution.requires or ())
    return [found[name] for name in sorted(found)]


def _site_packages() -> Path:
    return Path("python", "lib", f"python{sysconfig.get_python_version()}", "site-packages")


def _lay_python(root: Path) -> None:
    """The interpreter that runs this, which finds its library from where it lies."""
    version = sysconfig.get_python_version()
    binaries = root / "python" / "bin"
    binaries.mkdir(parents=True)
    shutil.copy(Path(sys.executable).resolve(), binaries / f"python{version}")
    (binaries / "python3").symlink_to(f"python{version}")
    library = Path(sysconfig.get_path("stdlib"))
    shutil.copytree(library, root / _site_packages().parent, ignore=UNUSED_OF_PYTHON)
    (root / _site_packages()).mkdir()
    # Debian's Python looks for packages under this name.
    (root / _site_packages()).with_name("dist-packages").symlink_to("site-packages")


def _copy_distribution(distribution: metadata.Distribution, target: Path) -> None:
    for file in distribution.files or ():
        if ".." in file.parts:  # a command beside site-packages
            continue
        source = Path(str(file.locate()))
        if source.is_file():
            (target / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(source, target / file)


def _lay_verbs(root: Path) -> None:
    """pyverbs, and the part of libibverbs that drives rxe."""
    built_for = f"cpython-{sys.version_info.major}{sys.version_info.minor}-"
    source = DEBIAN_MODULES / "pyverbs"
    if not any(source.glob(f"*.{built_for}*.so")):
        raise RigError(
            f"pyverbs in {source} is not built for Python {sysconfig.get_python_version()}, which "
            "runs this: use `make rig`, which runs Debian's own Python"
        )
    shutil.copytree(source, root / _site_packages() / "pyverbs")
    _lay_driver(root, DEBIAN_LIBRARIES / "libibverbs")


def _lay_newer_verbs(root: Path, verbs: Path) -> None:
    """The same from PyPI. Its libraries stand for Debian's with the tools as well."""
    shutil.copytree(verbs / "pyverbs", root / _site_packages() / "pyverbs")
    _lay_driver(root, verbs / "lib")
    for library in (verbs / "lib").glob("*.so.?"):
        shutil.copy(library, root / LIBRARIES)


def _lay_driver(root: Path, source: Path) -> None:
    drivers = root / LIBRARIES / "libibverbs"
    drivers.mkdir(parents=True)
    for driver in source.glob("librxe-*.so"):
        shutil.copy(driver, drivers)
    (root / "etc" / "libibverbs.d").mkdir(parents=True)
    (root / "etc" / "libibverbs.d" / "rxe.driver").write_text("driver rxe\n")


def _lay_tools(root: Path) -> None:
    """Commands, mount points and the few files that programs look for."""
    for folder in ("bin", "dev", "exchange", "proc", "project", "run", "sys", "tmp"):
        (root / folder).mkdir()
    (root / "usr").symlink_to(".")  # libraries are looked for by paths with and without it
    for tool in TOOLS:
        found = shutil.which(tool, path=TOOL_FOLDERS)
        if found is None:
            raise RigError(f"{tool} is not on this machine")
        shutil.copy(found, root / "bin" / tool)
    shutil.copy("/bin/busybox", root / "bin" / "busybox")
    listed = run(("/bin/busybox", "--list"), STEP_LIMIT_S)
    for applet in set(listed.split()) - {"busybox", *TOOLS}:
        (root / "bin" / applet).symlink_to("busybox")
    shutil.copy(START, root / "bin" / "start")
    (root / "bin" / "start").chmod(0o755)
    (root / "etc" / "passwd").write_text("root:x:0:0:root:/tmp:/bin/sh\n")
    (root / "etc" / "group").write_text("root:x:0:\n")
    (root / "etc" / "hosts").write_text("127.0.0.1 localhost\n")


def _pack(root: Path, image: Path) -> None:
    """Compiles what is not compiled yet (the guest's Python is slow) and makes an ext4 image."""
    run((sys.executable, "-m", "compileall", "-q", str(root)), STEP_LIMIT_S)
    files = [path for path in root.rglob("*") if not path.is_symlink()]
    blocks = sum(-(-path.stat().st_size // BLOCK) for path in files)
    inodes = _count(root.rglob("*")) + 64
    size_mib = (blocks * BLOCK + inodes * 256) * 21 // 20 // MIB + 16
    make = ("mke2fs", "-q", "-t", "ext4", "-O", "^has_journal", "-m", "0", "-b", str(BLOCK))
    what = ("-N", str(inodes), "-E", "root_owner=0:0", "-d", str(root), str(image), f"{size_mib}M")
    run((*make, *what), STEP_LIMIT_S)
    remove(root)


def _count(paths: Iterable[Path]) -> int:
    return sum(1 for _ in paths)
