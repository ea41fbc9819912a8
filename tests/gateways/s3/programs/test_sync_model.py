"""Files change through every protocol, and then rclone, s5cmd and the aws CLI each sync them.

Most changes keep a file's size, and some set its time back, so a tool sees them only if S3 does
not describe the old content.
"""

import base64
import gzip
import hashlib
import os
import time
from concurrent.futures import ThreadPoolExecutor
from random import Random

import fsspec
import pytest

from holdfast.local_cluster.waiting import wait_for
from ops.programs import find
from tests.support.fuse.mounts import Mount, watchdog
from tests.support.gateways.storage_client import Storage
from tests.support.patience import PATIENT
from tests.support.rounds import draw_seed, rounds
from tests.support.s3.clients import WAIT_S, form, send

pytestmark = [pytest.mark.programs]
SIZE = 2000
LONG_AGO_S = 1_000_000_000


class Model:
    """`files` has what the keys below "tree/" must hold. Each change has a directory to itself."""

    def __init__(self, random, bucket, volume, storage, fs, root):
        self.random, self.bucket, self.volume = random, bucket, volume
        self.storage, self.fs, self.root = storage, fs, root
        self.files, self.spares = {}, {}

    def upload(self, key):
        """Stores a file with what rclone and a web server would say about it."""
        data = gzip.compress(self.random.randbytes(SIZE), mtime=0)
        digest = base64.b64encode(hashlib.md5(data).digest()).decode()
        metadata = {"mtime": str(LONG_AGO_S + self.random.randrange(10**8)), "md5chksum": digest}
        self.bucket.put(key, data, Metadata=metadata)
        return data

    def prepare(self, name):
        """A spare is older than the file that it will replace."""
        self.spares[name] = self.upload(f"spare/{name}/file")
        self.files[name] = self.upload(f"tree/{name}/file")

    def change(self, name, how):
        path, old = f"tree/{name}/file", self.files[name]
        if how in WRITES:
            self.files[name] = new = self.random.randbytes(len(old))
            WRITES[how](self, path, new)
            if self.random.random() < 0.5:
                self.volume.set_attributes(path, mtime_ns=LONG_AGO_S * 10**9)
        else:
            self.files[name] = self.spares[name]
            REPLACEMENTS[how](self, f"spare/{name}/file", path)


def _mount_edit(model, path, data):
    with (model.root / path).open("r+b") as file:
        file.write(data)
    os.utime(model.root / path, (LONG_AGO_S, LONG_AGO_S))


def _fsspec(mode):
    def write(model, path, data):
        with model.fs.open(f"{model.volume.name}/{path}", mode) as file:
            file.write(data)

    return write


def _append(model, path, data):
    model.storage.Truncate(path=path, size=0)
    model.volume.append(path, data)


def _post(model, path, data):
    signed = model.bucket.generate_presigned_post(Key=path)
    assert send("POST", signed["url"], *form(signed["fields"], data)).status == 204


def _hard_link(model, spare, path):
    (model.root / path).unlink()
    os.link(model.root / spare, model.root / path)


def _file_link(model, spare, path):
    model.volume.delete(path)
    model.storage.Symlink(target=f"../../{spare}", path=path)


def _directory_link(model, spare, path):
    model.volume.delete(directory := path.removesuffix("/file"), recursive=True)
    model.volume.symlink(f"../{spare}".removesuffix("/file"), directory)


def _directory_rename(model, spare, path):
    (model.root / path).unlink()
    (model.root / spare).parent.rename((model.root / path).parent)


WRITES = {
    "mount rewrite": lambda model, path, data: (model.root / path).write_bytes(data),
    "mount edit": _mount_edit,
    "python put": lambda model, path, data: model.volume.put(path, data),
    "python write": lambda model, path, data: model.volume.write(path, 0, data),
    "truncate and append": _append,
    "grpc write": lambda model, path, data: model.storage.Write(path=path, offset=0, data=data),
    "fsspec put": _fsspec("wb"),
    "fsspec edit": _fsspec("r+b"),
    "s3 put": lambda model, path, data: model.bucket.put(path, data),
    "s3 post": _post,
}
REPLACEMENTS = {
    "mount rename": lambda model, spare, path: (model.root / spare).replace(model.root / path),
    "grpc rename": lambda model, spare, path: model.storage.Rename(source=spare, path=path),
    "python copy": lambda model, spare, path: model.volume.copy(spare, path),
    "directory rename": _directory_rename,
    "hard link": _hard_link,
    "link to a file": _file_link,
    "link to a directory": _directory_link,
}


@pytest.fixture(params=[(), ("--write-back",)], ids=["durable", "write-back"])
def model(request, served, channel, bucket, volume, tmp_path):
    print("seed", seed := draw_seed())
    options = {"address": served.address, "tenant": served.tenant, "timeouts": PATIENT}
    fs = fsspec.filesystem("holdfast", key=served.key, **options)
    storage = Storage(channel, served.key, volume.name)
    with watchdog(), Mount(served, volume.name, tmp_path / "mount", *request.param) as root:
        yield Model(Random(seed), bucket, volume, storage, fs, root)


@pytest.mark.variations
def test_each_tool_syncs_the_changes_of_every_protocol(model, run, environment, tmp_path):
    tree, url = f"{model.volume.name}/tree", environment["AWS_ENDPOINT_URL"]
    environment["S3_ENDPOINT_URL"] = url
    remote = f":s3,provider=Other,env_auth=true,endpoint='{url}':{tree}"
    commands = {
        "rclone": ["--retries=1", "sync", remote],
        "s5cmd": ["--retry-count=0", "sync", "--delete", f"s3://{tree}/*"],
        # By default it skips a file of the same size that is newer in S3.
        "aws": ["s3", "sync", "--delete", "--exact-timestamps", f"s3://{tree}"],
    }

    def sync(tool):
        run(find(tool), *commands[tool], f"{tool}/")
        paths = [path for path in (tmp_path / tool).rglob("*") if path.is_file()]
        found = {path.parent.name: path.read_bytes() for path in paths}
        assert found.keys() == model.files.keys() and len(paths) == len(found), tool
        assert [name for name in found if found[name] != model.files[name]] == [], tool

    def sync_all():
        with ThreadPoolExecutor() as pool:
            list(pool.map(sync, commands))
        second = int(time.time()) + 1.05  # S3's times have no finer resolution.
        wait_for("the next second", lambda: time.time() > second, WAIT_S)

    for index in range(rounds(1, 4)):
        plans = {f"{index} {how}": [how] for how in (*WRITES, *REPLACEMENTS)}
        for number in range(20):
            writes = model.random.sample(list(WRITES), 2)
            plans[f"{index} mixed {number}"] = [
                *writes,
                model.random.choice([*WRITES, *REPLACEMENTS]),
            ]
        print(plans)
        for name in plans:
            model.prepare(name)
        sync_all()
        for name, plan in plans.items():
            for how in plan:
                model.change(name, how)
        sync_all()
    for name, data in model.files.items():
        path = f"tree/{name}/file"
        assert (model.root / path).read_bytes() == data
        assert model.fs.cat_file(f"{model.volume.name}/{path}") == data
