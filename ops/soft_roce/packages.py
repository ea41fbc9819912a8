"""Debian's packages: what the rig takes from them, and how it gets what is missing."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path

from ops.soft_roce.fault import RigError, run

HOST_PACKAGES = ("qemu-system-x86", "kmod", "busybox-static", "cpio", "e2fsprogs")
"""What builds and runs a guest."""
GUEST_PACKAGES = (
    *("iproute2", "ibverbs-providers", "ibverbs-utils", "rdmacm-utils"),
    *("perftest", "python3-pyverbs", "libc6"),
)
"""What is copied into the guest."""
DEBIAN_MODULES = Path("/usr/lib/python3/dist-packages")
"""Where python3-pyverbs lies."""
APT = ("env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-o", "DPkg::Lock::Timeout=300")
DEBIAN = "http://deb.debian.org/debian"
INSTALL_LIMIT_S = 900.0
ASK_LIMIT_S = 60.0


def installed_versions(names: tuple[str, ...]) -> dict[str, str]:
    """Versions of those packages that are installed, by name. Raises RigError where there is no
    Debian."""
    if shutil.which("dpkg-query") is None or shutil.which("apt-get") is None:
        raise RigError(
            "the guest is built from Debian's packages, and this machine has no apt-get. With an "
            "RDMA device in this machine, run `python -m ops.soft_roce --here` instead"
        )
    form = "${db:Status-Status} ${Package} ${Version}\n"
    listed = run(("dpkg-query", "--show", f"--showformat={form}"), ASK_LIMIT_S)
    found = (line.split() for line in listed.splitlines())
    return {
        fields[1]: fields[2]
        for fields in found
        if len(fields) == 3 and fields[0] == "installed" and fields[1] in names
    }


def require_packages(say: Callable[[str], None], further: tuple[str, ...] = ()) -> dict[str, str]:
    """Versions of every package that the rig needs; installs what is missing where it may.
    further: names of others.

    Raises RigError that names the packages where this is not root.
    """
    return install_missing((*HOST_PACKAGES, *GUEST_PACKAGES, *further), say)


def install_missing(names: tuple[str, ...], say: Callable[[str], None]) -> dict[str, str]:
    """Installs the packages that are missing, as `require_packages` does; returns all versions."""
    found = installed_versions(names)
    missing = [name for name in names if name not in found]
    if not missing:
        return found
    if os.geteuid() != 0:
        raise RigError(f"packages are missing: sudo apt-get install {' '.join(missing)}")
    say(f"installing {' '.join(missing)}")
    run((*APT, "update"), INSTALL_LIMIT_S)
    run((*APT, "install", "--yes", "--no-install-recommends", *missing), INSTALL_LIMIT_S)
    return installed_versions(names)


def download(package: str, folder: Path) -> Path:
    """Fetches the newest version of a package into `folder` without installing it.

    A package that only names another one, as linux-image-amd64 does, stands for that one.
    PACKAGE@RELEASE, as in linux-image-amd64@bullseye, takes it from another release of Debian.
    """
    package, _, release = package.partition("@")
    if os.geteuid() == 0:
        run((*APT, "update"), INSTALL_LIMIT_S)  # an old list names versions that are gone
    with _own_lists(f"deb {DEBIAN} {release} main") if release else nullcontext(()) as options:
        named = run(("apt-cache", *options, "depends", "--important", package), ASK_LIMIT_S)
        depends = [it.split()[-1] for it in named.splitlines() if "Depends: linux-image-" in it]
        wanted = depends[0] if depends else package
        folder.mkdir(parents=True, exist_ok=True)
        # As root, apt downloads as another user, who may not be allowed into this folder.
        sandbox = ("-o", "APT::Sandbox::User=root") if os.geteuid() == 0 else ()
        run((*APT, *options, *sandbox, "download", wanted), INSTALL_LIMIT_S, folder)
    (archive,) = folder.glob(f"{wanted}_*.deb")
    return archive


def unpack_source(package: str, target: Path) -> None:
    """Fetches a source package from this machine's mirror of Debian, and unpacks it as `target`."""
    form = "deb-src $(REPO_URI) $(RELEASE) $(COMPONENT)"
    if os.geteuid() == 0:
        run((*APT, "update"), INSTALL_LIMIT_S)  # a mirror is known by its list of packages
    ask = ("apt-get", "indextargets", "--format", form, "Created-By: Packages", "Origin: Debian")
    with _own_lists(run(ask, ASK_LIMIT_S)) as options, tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch)
        run((*APT, *options, "source", "--download-only", package), INSTALL_LIMIT_S, folder)
        (description,) = folder.glob("*.dsc")
        run(("dpkg-source", "--no-copy", "--extract", str(description), str(target)), ASK_LIMIT_S)


@contextmanager
def _own_lists(sources: str) -> Iterator[tuple[str, ...]]:
    """Yields the options with which apt uses `sources`. The machine's settings stay as they are."""
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch)
        (folder / "lists/partial").mkdir(parents=True)
        (folder / "sources.list").write_text(sources)
        settings = (
            f"Dir::Etc::SourceList={folder}/sources.list",
            f"Dir::Etc::SourceParts={os.devnull}",
            f"Dir::State::Lists={folder}/lists",
            f"Dir::Cache={folder}",
        )
        options = tuple(f"--option={setting}" for setting in settings)
        run((*APT, *options, "update"), INSTALL_LIMIT_S)
        yield options
