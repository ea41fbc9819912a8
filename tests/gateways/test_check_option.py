"""`holdfast gateway NAME --check` finds what would stop a gateway, without the network."""

import secrets
import select
import socket
import subprocess
import sys

import pytest

from holdfast.local_cluster.gateway_kinds import GATEWAYS
from tests.support.rounds import full_only

pytestmark = pytest.mark.process


@pytest.fixture
def gateway(tmp_path):
    """Runs a gateway whose port is taken, by a socket that is also its cluster's address."""
    (secret := tmp_path / "secret").write_text(secrets.token_hex(32))
    secret.chmod(0o600)

    def run(name, *words):
        command = [sys.executable, "-m", "holdfast_cli", "gateway", name, f"--secret=file:{secret}"]
        command += [f"--address={address}", f"--listen={address}", f"--metrics-listen={address}"]
        return subprocess.run([*command, *words], capture_output=True, text=True, timeout=120)

    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        yield run
        assert select.select([taken], [], [], 0)[0] == []


@pytest.mark.parametrize("name", GATEWAYS)
def test_valid_options_pass_without_listening_or_connecting(gateway, name):
    done = gateway(name, "--check", *["--s3-url=http://127.0.0.1:7320"] * (name == "iceberg"))
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == f"the options of the {name} gateway are valid\n"


@pytest.mark.variations
@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("site --metrics-token=file:/absent", "metrics token"),
        ("s3 --region=no/region", "no/region"),
        full_only("grpc --tls-cert=/absent --tls-key=/absent", "certificate file"),
        full_only("console --oidc-client-id=console", "--oidc-issuer"),
        full_only("kafka --advertise=0.0.0.0:1", "--advertise"),
        full_only("vectors --token=nonsense", "gateway token"),
        full_only("iceberg", "--s3-url"),
    ],
)
def test_wrong_options_fail_as_they_would_at_the_start(gateway, line, message):
    words = [*line.split(), "--listen=127.0.0.1:0"]
    checked, started = gateway(*words, "--check"), gateway(*words)
    assert checked.returncode == started.returncode != 0
    assert message in checked.stderr and checked.stderr == started.stderr
