"""Runs the Containerfile's steps on the last commit, and starts daemons from the result.

No container engine takes part. Each base image is a Debian root that debootstrap makes, and the
Rust image also gets a C compiler, and this machine's Rust toolchain and trusted CAs.
"""

import json
import os
import re
import shutil
import ssl
import subprocess
from pathlib import Path

import pytest

from ops.programs import find
from tests.support.privileges import require_namespaces, require_root
from tests.support.source_files import ROOT

BUILD_S = 3600
pytestmark = [
    pytest.mark.programs,
    pytest.mark.heavy,
    pytest.mark.process,
    pytest.mark.timeout(2 * BUILD_S),
]
# Mounts and processes end with these namespaces.
UNSHARE = ("unshare", "--mount", "--pid", "--fork", "--kill-child")
MOUNTS = 'mount -t proc proc "$0/proc"; mount -t tmpfs tmpfs "$0/dev/shm"'
SESSION = """
holdfast up --detach --arena 64MiB --flash 256MiB --serve all >&2
holdfast volume create datasets >&2
printf 'amount\\n4000\\n321\\n' >sales.csv
holdfast cp sales.csv holdfast://datasets/ >&2
holdfast sql "SELECT sum(amount) FROM 'holdfast://datasets/sales.csv'"
holdfast down >&2
"""


def run(*command) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=BUILD_S)
    assert done.returncode == 0, (done.stdout + done.stderr)[-6000:]
    return done.stdout


class Stage:
    def __init__(self, root: Path):
        self.root, self.user, self.directory, self.entrypoint = root, "0:0", "/", []
        self.variables = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root"}

    def path(self, inside: str) -> Path:
        return self.root / Path(self.directory, inside).relative_to("/")

    def run(self, *command: str, online: bool = False) -> str:
        network, script = ([], MOUNTS) if online else (["--net"], f"{MOUNTS}; ip link set lo up")
        return run(
            *(*UNSHARE, *network, "sh", "-ec", f'{script}; exec "$@"', self.root),
            *("chroot", f"--userspec={self.user}", self.root),
            *("/usr/bin/env", "-i", f"--chdir={self.directory}"),
            *(f"{name}={value}" for name, value in self.variables.items()),
            *command,
        )

    def add_rust(self, version: str) -> None:
        install = "apt-get install --yes --no-install-recommends g++ make"
        self.run("sh", "-ec", f"apt-get update; {install}", online=True)
        toolchain = Path(run("rustc", "--print=sysroot").strip())
        run("cp", "-a", toolchain / "bin", toolchain / "lib", self.path("/usr/local"))
        found = self.run("rustc", "--version").split()[1]
        assert int(found.split(".")[1]) >= int(version.split(".")[1])
        shutil.copy(ssl.get_default_verify_paths().cafile, self.path("/ca.pem"))
        self.variables |= dict.fromkeys(("PIP_CERT", "CARGO_HTTP_CAINFO"), "/ca.pem")
        self.variables |= {k: v for k, v in os.environ.items() if k == "PIP_DEFAULT_TIMEOUT"}


def base_image(folder: Path, name: str) -> Stage:
    found = re.fullmatch(r"rust:([\d.]+)-bookworm|debian:bookworm-slim", name)
    assert found, f"this test cannot make the image {name}"
    if not (base := folder / "base").exists():
        run("unshare", "--mount", find("debootstrap"), "--variant=minbase", "bookworm", base)
        shutil.copy("/etc/hosts", base / "etc/hosts")
    stage = Stage(folder / name.partition(":")[0])
    run("cp", "-a", base, stage.root)
    if found[1]:
        stage.add_rust(found[1])
    return stage


def build(folder: Path) -> Stage:
    sources = re.findall(r"^!(.*)", (ROOT / ".dockerignore").read_text(), re.MULTILINE)
    run("git", "-C", ROOT, "archive", f"--output={folder}/context.tar", "HEAD", *sources)
    text = (ROOT / "ops/container/Containerfile").read_text().replace("\\\n", "")
    stages = {}
    for instruction, rest in re.findall(r"^([^#\s]+) (.*)", text, re.MULTILINE):
        match instruction, *rest.split():
            case "FROM", name, *_:
                stage = stages[rest.split()[-1]] = base_image(folder, name)
            case "RUN", *_:
                stage.run("sh", "-c", rest, online=True)
            case "WORKDIR", directory:
                stage.directory = directory
                stage.path(".").mkdir(exist_ok=True)
            case "COPY", ".", target:
                run("tar", "-xf", folder / "context.tar", "-C", stage.path(target))
            case "COPY", origin, source, target:
                other = stages[origin.removeprefix("--from=")]
                run("cp", "-aT", other.path(source), stage.path(target))
            case "ENV", assignment:
                stage.variables.update([assignment.split("=", 1)])
            case "USER", user:
                account = stage.run("getent", "passwd", user.partition(":")[0])
                stage.user, stage.variables["HOME"] = user, account.split(":")[5]
            case "ENTRYPOINT" | "CMD", *_:
                stage.entrypoint += json.loads(rest)
            case _:
                pytest.fail(f"this test cannot run `{instruction} {rest}`")
    return stage


def check(image: Stage) -> None:
    assert image.run("id", "-u") == "10001\n"
    assert "datanode" in image.run(*image.entrypoint)
    assert "fusermount3 version" in image.run("fusermount3", "--version")
    count_cas = "import ssl; print(len(ssl.create_default_context().get_ca_certs()))"
    assert int(image.run("python", "-c", count_cas)) > 100
    image.run("python", "-c", "import pyverbs.device, grpc_health.v1.health_pb2")
    assert "4321" in image.run("sh", "-ec", SESSION).replace(",", "")


def test_the_image_builds_and_runs_a_cluster_as_its_user(tmp_path):
    require_root("make a Debian root and enter it")
    require_namespaces("--net", "--mount", "--pid", "--fork")
    check(build(tmp_path))
    shutil.rmtree(tmp_path / "rust")  # It takes gigabytes.
