"""Runs the steps of a Containerfile without a container engine.

Each base image is a Debian root that debootstrap makes.
"""

import json
import os
import re
import shutil
import ssl
import subprocess
from collections.abc import Callable
from pathlib import Path

from ops.programs import find

BUILD_S = 3600
# Mounts and processes end with these namespaces.
_UNSHARE = ("unshare", "--mount", "--pid", "--fork", "--kill-child")
_MOUNTS = 'mount -t proc proc "$0/proc"; mount -t tmpfs tmpfs "$0/dev/shm"'


def run(*command, **options) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=BUILD_S, **options)
    assert done.returncode == 0, (done.stdout + done.stderr)[-6000:]
    return done.stdout


class Stage:
    """A root folder, and what the instructions so far have set."""

    def __init__(self, root: Path):
        self.root, self.user, self.directory = root, "0:0", "/"
        self.entrypoint, self.arguments = [], []
        self.variables = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root"}

    def path(self, inside: str) -> Path:
        return self.root / Path(self.directory, inside).relative_to("/")

    def run(self, *command: str, online: bool = False) -> str:
        network, script = ([], _MOUNTS) if online else (["--net"], f"{_MOUNTS}; ip link set lo up")
        return run(
            *(*_UNSHARE, *network, "sh", "-ec", f'{script}; exec "$@"', self.root),
            *("chroot", f"--userspec={self.user}", self.root),
            *("/usr/bin/env", "-i", f"--chdir={self.directory}"),
            *(f"{name}={value}" for name, value in self.variables.items()),
            *command,
        )

    def install(self, *packages: str) -> None:
        install = "apt-get install --yes --no-install-recommends"
        self.run("sh", "-ec", f"apt-get update; {install} {' '.join(packages)}", online=True)

    def trust_this_machines_cas(self) -> None:
        shutil.copy(ssl.get_default_verify_paths().cafile, self.path("/ca.pem"))
        self.variables |= dict.fromkeys(("PIP_CERT", "CARGO_HTTP_CAINFO"), "/ca.pem")
        self.variables |= {k: v for k, v in os.environ.items() if k == "PIP_DEFAULT_TIMEOUT"}


def debian(base: Path, root: Path) -> Stage:
    """Returns a copy of the minimal Debian in `base`, which is made if it does not exist."""
    if not base.exists():
        partial = root.with_name("debootstrap")
        run("unshare", "--mount", find("debootstrap"), "--variant=minbase", "bookworm", partial)
        shutil.copy("/etc/hosts", partial / "etc/hosts")
        for archive in partial.glob("var/cache/apt/archives/*.deb"):
            archive.unlink()
        partial.rename(base)
    run("cp", "-a", base, root)
    return Stage(root)


def context_of(checkout: Path) -> list[str]:
    """The files and folders that .dockerignore lets into a build."""
    return re.findall(r"^!(.*)", (checkout / ".dockerignore").read_text(), re.MULTILINE)


def instructions_of(checkout: Path) -> list[tuple[str, str]]:
    text = (checkout / "ops/container/Containerfile").read_text().replace("\\\n", "")
    return re.findall(r"^([^#\s]+) (.*)", text, re.MULTILINE)


def build(instructions, context: Path, base_image: Callable[[str], Stage]) -> Stage:
    """Returns the last stage. `context` is a tar archive, and `base_image` serves each FROM."""
    stages = {}
    for instruction, rest in instructions:
        match instruction, *rest.split():
            case "FROM", name, *_:
                assert re.fullmatch(r"rust:[\d.]+-bookworm|debian:bookworm-slim", name), name
                stage = stages[rest.split()[-1]] = base_image(name)
            case "RUN", *_:
                stage.run("sh", "-c", rest, online=True)
            case "WORKDIR", directory:
                stage.directory = directory
                stage.path(".").mkdir(exist_ok=True)
            case "COPY", ".", target:
                run("tar", "-xf", context, "-C", stage.path(target))
            case "COPY", origin, source, target:
                other = stages[origin.removeprefix("--from=")]
                run("cp", "-alT", other.path(source), stage.path(target))
            case "ENV", assignment:
                stage.variables.update([assignment.split("=", 1)])
            case "USER", user:
                account = stage.run("getent", "passwd", user.partition(":")[0])
                stage.user, stage.variables["HOME"] = user, account.split(":")[5]
            case "ENTRYPOINT", *_:
                stage.entrypoint = json.loads(rest)
            case "CMD", *_:
                stage.arguments = json.loads(rest)
            case _:
                raise AssertionError(f"cannot run `{instruction} {rest}`")
    return stage
