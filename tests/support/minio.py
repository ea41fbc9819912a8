"""A real MinIO on loopback. A test that uses it is marked `full`."""

import os
import secrets
import subprocess
import urllib.error
import urllib.request
from contextlib import closing, suppress
from dataclasses import dataclass

import pytest

from holdfast.local_cluster.layout import free_ports
from holdfast.local_cluster.waiting import wait_for
from ops.programs import find

_CLOUD_VARIABLES = ("AWS_", "AZURE_", "GOOGLE_")


def aws_environment(endpoint, key_id, secret):
    """Returns the variables that keep a client from the developer's files and from AWS."""
    return {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_ACCESS_KEY_ID": key_id,
        "AWS_SECRET_ACCESS_KEY": secret,
        "AWS_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    }


def use_environment(monkeypatch, environment):
    """Replaces all cloud settings of this process."""
    for name in [it for it in os.environ if it.startswith(_CLOUD_VARIABLES)]:
        monkeypatch.delenv(name)
    for name, value in environment.items():
        monkeypatch.setenv(name, value)


@dataclass(frozen=True)
class Minio:
    endpoint: str
    key_id: str
    secret: str

    @property
    def environment(self):
        return aws_environment(self.endpoint, self.key_id, self.secret)

    def client(self):
        """Returns a boto3 client, which the caller closes."""
        import boto3

        return boto3.Session(self.key_id, self.secret, region_name="us-east-1").client(
            "s3", endpoint_url=self.endpoint
        )

    def is_ready(self):
        with suppress(OSError):
            try:
                urllib.request.urlopen(f"{self.endpoint}/minio/health/cluster", timeout=5).close()
                return True
            except urllib.error.HTTPError as error:
                error.close()
        return False


@pytest.fixture(scope="session")
def minio(daemons, tmp_path_factory):
    folder = tmp_path_factory.mktemp("minio")
    address = f"127.0.0.1:{free_ports(1)[0]}"
    server = Minio(f"http://{address}", secrets.token_hex(8), secrets.token_hex(16))
    environment = {
        **dict.fromkeys(("MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"), "off"),
        "MINIO_ROOT_USER": server.key_id,
        "MINIO_ROOT_PASSWORD": server.secret,
        "HOME": str(folder),
    }
    command = (find("minio"), "server", "--address", address, folder / "data")
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen(command, env=environment, stdout=log, stderr=log)
    try:
        wait_for("MinIO", server.is_ready, 120)
        yield server
    finally:
        process.kill()
        process.wait(60)


@pytest.fixture
def minio_bucket(minio, monkeypatch):
    """The name of a new bucket. This process, and those that it starts, have its credentials."""
    use_environment(monkeypatch, minio.environment)
    name = f"bucket-{secrets.token_hex(6)}"
    with closing(minio.client()) as client:
        client.create_bucket(Bucket=name)
    return name
