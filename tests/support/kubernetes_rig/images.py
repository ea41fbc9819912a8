"""Builds the rig's images in layers, and keeps them in a store of containerd.

An image of Holdfast has two layers. The large one is the result of the Containerfile's steps
without Holdfast's own packages, and is rebuilt when those steps or the dependencies change. The
small one has the packages of the checkout's wheel, and is rebuilt when their sources change.
"""

import fcntl
import hashlib
import io
import json
import os
import platform
import runpy
import shutil
import sys
import tarfile
import tempfile
import tomllib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from ops.programs import find
from tests.support.deploy import containerfile
from tests.support.deploy.containerfile import Stage, run
from tests.support.source_files import ROOT

CACHE = (ROOT / "build").resolve() / "kubernetes"
RELEASE = ROOT / "build/release-5eaaf4c0"
HOLDFAST = "localhost/holdfast"
"""Its tags are the versions of this checkout and of RELEASE, and `next` for this checkout again."""
AGENT = "localhost/agent:1"
"""Debian with Python, git and fsx."""
PAUSE = "localhost/pause:1"
SIDECARS = {
    it: f"localhost/{it}:1" for it in ("provisioner", "resizer", "snapshotter", "registrar")
}
_HERE = Path(__file__).parent
_PACKAGES = "opt/holdfast/lib/python3.11/site-packages"
_STORE = CACHE / "containerd"
_ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
_OCI = "application/vnd.oci.image"
_IMPORT = r"""
mount -t tmpfs tmpfs /run
sed 's/^disabled_plugins = ./&"io.containerd.grpc.v1.cri",/' "$3" >"$2/containerd.toml"
"$0/containerd" --config "$2/containerd.toml" --root "$1" >"$2/containerd.log" 2>&1 &
"$0/ctr" --connect-timeout 2m --namespace k8s.io images import "$2/images.tar"
kill $!; wait
"""


@dataclass(frozen=True)
class _Layer:
    archive: Path
    digest: str
    config: dict
    """What the layer's steps have set, as in the configuration of an OCI image."""


def copy_store(target: Path) -> None:
    """Builds what is out of date, and makes `target` a root of containerd that has all images."""
    (CACHE / "layers").mkdir(parents=True, exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Each step of the holder has a time limit.
        _import(_images())
        run("cp", "-al", _STORE, target)
        for database in list(target.glob("*/*.db")):  # Only these are changed in place.
            database.unlink()
            shutil.copy(_STORE / database.relative_to(target), database)


def version_of(checkout: Path) -> str:
    return runpy.run_path(checkout / "kvstore/holdfast_kvstore/version.py")["VERSION"]


def _images() -> dict[str, tuple[list[_Layer], dict]]:
    native = os.environ.get("HOLDFAST_NATIVE_WHEEL") or _wheel_in(ROOT / "build/wheel")
    ours = _holdfast("checkout", ROOT, Path(native))
    released = _holdfast("release", RELEASE, _wheel_in(RELEASE / "wheel"))
    agent = _layer("agent", [find("fsx")], _build_agent)
    scripts = [_HERE / "sidecars.py", _HERE / "api.py"]
    sidecars = _layer("sidecars", scripts, partial(_copy, scripts))
    idle = {"Env": ["PATH=/usr/bin"], "Cmd": ["sh", "-c", "trap exit TERM; sleep infinity & wait"]}
    images = {
        f"{HOLDFAST}:{version_of(ROOT)}": (ours, ours[0].config),
        f"{HOLDFAST}:next": (ours, ours[0].config),
        f"{HOLDFAST}:{version_of(RELEASE)}": (released, released[0].config),
        AGENT: ([agent], idle),
        PAUSE: ([agent], idle),
    }
    for name, image in SIDECARS.items():
        config = {"Entrypoint": ["/opt/holdfast/bin/python", "/sidecars.py", name]}
        images[image] = ([*ours, sidecars], config)
    return images


def _wheel_in(folder: Path) -> Path:
    found = list(folder.glob("*.whl"))
    assert len(found) == 1, f"{folder} must have one native wheel: run `make test-kubernetes`"
    return found[0]


def _holdfast(name: str, checkout: Path, native: Path) -> list[_Layer]:
    project = tomllib.loads((checkout / "pyproject.toml").read_text())["project"]
    steps = json.dumps([containerfile.instructions_of(checkout), project])
    large = partial(_build_root, checkout, native)
    small = partial(_build_packages, checkout, native)
    return [
        _layer(f"{name}-root", [steps, checkout / "requirements.lock"], large),
        _layer(f"{name}-packages", [native, *_sources(checkout)], small),
    ]


def _layer(name: str, inputs: list[Path | str], build: Callable[[Path], dict]) -> _Layer:
    """`build` fills the folder that it is given. It is called only if an input has changed."""
    key = hashlib.sha256()
    for it in inputs:
        key.update(it.encode() if isinstance(it, str) else it.name.encode() + it.read_bytes())
    archive, record = (CACHE / f"layers/{name}.{suffix}" for suffix in ("tar", "json"))
    if not record.exists() or json.loads(record.read_text())["key"] != key.hexdigest():
        print(f"building the layer {name}", flush=True)
        record.unlink(missing_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
            config = build(root := Path(scratch, "layer"))
            run("tar", "--numeric-owner", "-C", root, "-cf", archive, ".")
        with archive.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
        record.write_text(json.dumps({"key": key.hexdigest(), "digest": digest, "config": config}))
    stored = json.loads(record.read_text())
    return _Layer(archive, stored["digest"], stored["config"])


def _sources(checkout: Path) -> Iterator[Path]:
    """The files of the build's context, without generated ones. A wheel replaces `native`."""
    for name in containerfile.context_of(checkout):
        if name != "native":
            for path in (checkout / name, *sorted((checkout / name).rglob("*"))):
                if path.is_file() and path.suffix != ".pyc" and "_pb2" not in path.name:
                    yield path


def _pack_context(checkout: Path, folder: Path) -> Path:
    with tarfile.open(folder / "context.tar", "w") as archive:
        for path in _sources(checkout):
            archive.add(path, path.relative_to(checkout))
    return folder / "context.tar"


def _build_root(checkout: Path, native: Path, root: Path) -> dict:
    def base_image(name: str) -> Stage:
        if not name.startswith("rust:"):
            return containerfile.debian(CACHE / "debian", root)
        stage = containerfile.debian(CACHE / "debian", root.with_name("rust"))
        stage.trust_this_machines_cas()
        shutil.copy(native, stage.root)
        stage.variables["HOLDFAST_NATIVE_WHEEL"] = f"/{native.name}"
        return stage

    context = _pack_context(checkout, root.parent)
    stage = containerfile.build(containerfile.instructions_of(checkout), context, base_image)
    for package in list((root / _PACKAGES).glob("holdfast*")):
        shutil.rmtree(package)
    return {
        "Env": [f"{name}={value}" for name, value in stage.variables.items() if name != "HOME"],
        "User": stage.user,
        "WorkingDir": stage.directory,
        "Entrypoint": stage.entrypoint,
        "Cmd": stage.arguments,
    }


def _build_packages(checkout: Path, native: Path, root: Path) -> dict:
    (source := root.with_name("source")).mkdir()
    run("tar", "-xf", _pack_context(checkout, root.parent), "-C", source)
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    pip = (sys.executable, "-m", "pip", "install", "--no-deps", "--no-build-isolation")
    variables = {"PATH": path, "HOLDFAST_NATIVE_WHEEL": str(native)}
    run(*pip, "--no-index", "--target", root / _PACKAGES, source, env=variables)
    return {}


def _build_agent(root: Path) -> dict:
    containerfile.debian(CACHE / "debian", root).install("git", "python3")
    shutil.copy(find("fsx"), root / "usr/bin")
    return {}


def _copy(files: list[Path], root: Path) -> dict:
    root.mkdir()
    for file in files:
        shutil.copy(file, root)
    return {}


def _import(images: dict[str, tuple[list[_Layer], dict]]) -> None:
    """Imports an OCI archive that leaves out the layers which the store has already."""
    files: dict[str, bytes] = {"oci-layout": b'{"imageLayoutVersion": "1.0.0"}'}

    def describe(kind: str, digest: str, size: int) -> dict:
        return {"mediaType": f"{_OCI}.{kind}", "digest": f"sha256:{digest}", "size": size}

    def add(kind: str, value: dict) -> dict:
        data = json.dumps(value).encode()
        digest = hashlib.sha256(data).hexdigest()
        files[f"blobs/sha256/{digest}"] = data
        return describe(f"{kind}.v1+json", digest, len(data))

    manifests = []
    for name, (layers, config) in images.items():
        parts = [describe("layer.v1.tar", it.digest, it.archive.stat().st_size) for it in layers]
        root = {"type": "layers", "diff_ids": [it["digest"] for it in parts]}
        image = {"architecture": _ARCHITECTURE, "os": "linux", "config": config, "rootfs": root}
        manifest = {"schemaVersion": 2, "config": add("config", image), "layers": parts}
        named = {"annotations": {"io.containerd.image.name": name}}
        manifests.append(add("manifest", manifest) | named)
    files["index.json"] = json.dumps({"schemaVersion": 2, "manifests": manifests}).encode()
    archives = {it.digest: it.archive for layers, _ in images.values() for it in layers}
    wanted, record = [*(it["digest"] for it in manifests), *images, *archives], _STORE / "imported"
    imported = record.read_text().split() if record.exists() else []
    if imported != wanted:
        print("importing the images", flush=True)
        record.unlink(missing_ok=True)
        _load(files, {digest: it for digest, it in archives.items() if digest not in imported})
        record.write_text("\n".join(wanted))


def _load(files: dict[str, bytes], layers: dict[str, Path]) -> None:
    with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
        with tarfile.open(Path(scratch, "images.tar"), "w") as archive:
            for name, data in files.items():
                (entry := tarfile.TarInfo(name)).size = len(data)
                archive.addfile(entry, io.BytesIO(data))
            for digest, path in layers.items():
                archive.add(path, f"blobs/sha256/{digest}")
        run(
            *("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"),
            *("sh", "-ec", _IMPORT, find("containerd").parent, _STORE, scratch),
            _HERE / "containerd.toml",
        )
