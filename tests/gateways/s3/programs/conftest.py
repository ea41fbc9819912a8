"""Runs S3 clients that we did not write, with nothing of the developer's settings."""

import os
import subprocess
from random import Random

import pytest

NAMES = ("empty", "small.txt", "a b/ü+&=%20?#.bin", "deep/er/file", "large.bin")
SIZES = (0, 100, 5_000, 70_000, 11 << 20)


@pytest.fixture
def environment(endpoint, key, tmp_path):
    (tmp_path / "home").mkdir()
    return {
        "PATH": os.defpath,
        "HOME": str(tmp_path / "home"),
        "LC_ALL": "C.UTF-8",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_ACCESS_KEY_ID": key.id,
        "AWS_SECRET_ACCESS_KEY": key.secret,
        "AWS_REGION": "us-east-1",
    }


@pytest.fixture
def run(environment, tmp_path):
    """Returns a command's output, or with `fails` all that it printed."""

    def call(*command, fails=False, text=""):
        ended = subprocess.run(
            list(map(str, command)),
            env=environment,
            cwd=tmp_path,
            input=text,
            capture_output=True,
            encoding="utf-8",
            timeout=240,
        )
        assert bool(ended.returncode) == fails, ended.stdout + ended.stderr
        return ended.stdout + ended.stderr if fails else ended.stdout

    return call


@pytest.fixture
def files(tmp_path):
    """The contents of the folder `source`, by path. The large file is uploaded in parts."""
    contents = {name: Random(name).randbytes(size) for name, size in zip(NAMES, SIZES, strict=True)}
    for name, content in contents.items():
        path = tmp_path / "source" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
    return contents


@pytest.fixture
def volume(library, bucket):
    return library.volume(bucket.name)
