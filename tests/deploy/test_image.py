"""Runs the Containerfile's steps on the last commit, and starts daemons from the result.

No container engine takes part. Unlike `make test-kubernetes`, this compiles the native module in
the first stage, which gets a C compiler, and this machine's Rust toolchain and trusted CAs.
"""

import shutil
from functools import partial
from pathlib import Path

import pytest

from tests.support.deploy.containerfile import (
    BUILD_S,
    Stage,
    build,
    context_of,
    debian,
    instructions_of,
    run,
)
from tests.support.privileges import require_namespaces, require_root
from tests.support.source_files import ROOT

pytestmark = [
    pytest.mark.programs,
    pytest.mark.heavy,
    pytest.mark.process,
    pytest.mark.timeout(2 * BUILD_S),
]
SESSION = """
holdfast up --detach --arena 64MiB --flash 256MiB --serve all >&2
holdfast volume create datasets >&2
printf 'amount\\n4000\\n321\\n' >sales.csv
holdfast cp sales.csv holdfast://datasets/ >&2
holdfast sql "SELECT sum(amount) FROM 'holdfast://datasets/sales.csv'"
holdfast down >&2
"""


def base_image(folder: Path, name: str) -> Stage:
    repository, _, tag = name.partition(":")
    stage = debian(folder / "base", folder / repository)
    if repository == "rust":
        stage.install("g++", "make")
        toolchain = Path(run("rustc", "--print=sysroot").strip())
        run("cp", "-a", toolchain / "bin", toolchain / "lib", stage.path("/usr/local"))
        found = stage.run("rustc", "--version").split()[1]
        assert int(found.split(".")[1]) >= int(tag.partition("-")[0].split(".")[1])
        stage.trust_this_machines_cas()
    return stage


def check(image: Stage) -> None:
    assert image.run("id", "-u") == "10001\n"
    assert "datanode" in image.run(*image.entrypoint, *image.arguments)
    assert "fusermount3 version" in image.run("fusermount3", "--version")
    count_cas = "import ssl; print(len(ssl.create_default_context().get_ca_certs()))"
    assert int(image.run("python", "-c", count_cas)) > 100
    image.run("python", "-c", "import pyverbs.device, grpc_health.v1.health_pb2")
    assert "4321" in image.run("sh", "-ec", SESSION).replace(",", "")


def test_the_image_builds_and_runs_a_cluster_as_its_user(tmp_path):
    require_root("make a Debian root and enter it")
    require_namespaces("--net", "--mount", "--pid", "--fork")
    context = tmp_path / "context.tar"
    run("git", "-C", ROOT, "archive", f"--output={context}", "HEAD", *context_of(ROOT))
    check(build(instructions_of(ROOT), context, partial(base_image, tmp_path)))
    shutil.rmtree(tmp_path / "rust")  # It takes gigabytes.
