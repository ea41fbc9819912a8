"""`holdfast up --serve`, `holdfast env` and `holdfast gateway`, as processes."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import grpc
import pytest

import holdfast
from holdfast.local_cluster.directory import ClusterDirectory
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.command_runner import run_with
from tests.support.gateways.storage_client import CALL_S, NO_PROXY, Storage, until_status
from tests.support.s3.clients import Signer, send

pytestmark = pytest.mark.process
HOLDFAST = [sys.executable, "-m", "holdfast"]
_BOTO = (
    "import boto3; s3 = boto3.client('s3'); url = s3.meta.endpoint_url; "
    "assert url.startswith('http://127.0.0.1:'); print(url, s3.list_buckets()['Owner']['ID'])"
)


@pytest.mark.timeout(600)
def test_up_supervises_a_gateway_and_env_describes_it(tmp_path):
    data, variables = tmp_path / "data", {"XDG_CONFIG_HOME": str(tmp_path)}
    ready = data / "gateway-grpc" / "ready"

    def run(*words, expect=0):
        return run_with(variables, *words, "--deadline", "60", expect=expect).output

    assert "choose from grpc" in run("up", "--serve", "grpc,ftp", expect=2)
    up = [*HOLDFAST, "up", "-d", "--arena", "32", "--data", str(data), "--serve", "all"]
    said = subprocess.check_output(up, env=os.environ | variables, text=True, timeout=2 * CALL_S)
    try:
        found = json.loads(run("env", "--json"))
        assert b"<title>Holdfast" in send("GET", found["console"] + "/").body
        (login,) = re.findall(r"your volumes, log in with the key in (.*)", said)
        assert Path(login).read_text().strip() == found["api_key"]
        assert (data / "access.key").stat().st_mode & 0o777 == 0o600
        script = run("env") + 'echo "$HOLDFAST_GRPC $HOLDFAST_SECRET_ACCESS_KEY"'
        shown = subprocess.check_output(["sh", "-c", script], text=True, timeout=CALL_S)
        assert shown.split() == [found["grpc"], found["secret_access_key"]]
        script = run("env") + f'{sys.executable} -c "{_BOTO}"'
        environment = os.environ | {"AWS_SESSION_TOKEN": "old", "AWS_EC2_METADATA_DISABLED": "true"}
        shown = subprocess.check_output(["sh", "-c", script], env=environment, timeout=CALL_S)
        assert shown.decode().split() == [found["s3"], "local"]
        with grpc.insecure_channel(found["grpc"], NO_PROXY) as channel:
            storage = Storage(channel, found["api_key"], "demo")
            storage.CreateVolume()
            storage.Put(path="f", data=bytes(5000))
            assert [key.id for key in storage.ListKeys()] == [found["access_key_id"]]
            storage.RevokeKey(id=found["access_key_id"])
            assert json.loads(run("env", "--json"))["access_key_id"] != found["access_key_id"]
            killed = ready.read_text()
            os.kill(int(killed), signal.SIGKILL)
            until_status("OK", lambda: storage.Get(path="f"))
        wait_for("the new ready file", lambda: ready.read_text() not in ("", killed), CALL_S)
        pid = int(ready.read_text())
    finally:
        run("down")
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)
    lines = run("logs", "gateway-grpc").splitlines()
    assert [json.loads(line)["event"] for line in lines] == ["serving", "serving", "stopping"]
    assert "no local cluster is running" in run("env", expect=3)


def test_a_gateway_keeps_its_port_across_starts(tmp_path):
    directory = ClusterDirectory(tmp_path)
    plain, serving = holdfast.LocalLayout(), holdfast.LocalLayout(serve=["grpc"])
    assert directory.create(plain).gateways == {}
    ports = directory.reopen(serving)
    assert len({*ports.metadata, *ports.data, ports.gateways["grpc"]}) == 3
    directory.reopen(plain)
    assert directory.reopen(serving) == ports


def test_the_gateway_command_needs_only_an_address_and_stops_on_sigterm(served, storage, tmp_path):
    options = ["--address", served.address, "--deadline", "30s", "--listen", "127.0.0.1:0"]
    with subprocess.Popen(
        [*HOLDFAST, "gateway", "grpc", *options],
        env=os.environ | {"XDG_CONFIG_HOME": str(tmp_path)},
        stderr=subprocess.PIPE,
    ) as process:
        try:
            address = json.loads(process.stderr.readline())["listen"]
            with grpc.insecure_channel(address, NO_PROXY) as channel:
                Storage(channel, served.key, storage.volume).Put(path="f", data=b"1")
        finally:
            process.terminate()
        assert process.wait(CALL_S) == 0
    assert storage.Get(path="f").data == b"1"


def test_the_s3_gateway_command_needs_a_token(served, library, tmp_path):
    variables, token = {"XDG_CONFIG_HOME": str(tmp_path)}, tmp_path / "token"
    words = ["gateway", "s3", "--address", served.address, "--deadline", "30s"]
    assert "`holdfast gateway token`" in run_with(variables, *words, expect=2).output
    secret = f"file:{served.secret_path}"
    token.write_text(run_with(variables, "gateway", "token", "--secret", secret).output)
    words += ["--listen", "127.0.0.1:0", "--token", f"file:{token}", "--domain", "S3.test"]
    volume = library.volume("s3-command", create=True)
    with subprocess.Popen(
        [*HOLDFAST, *words], env=os.environ | variables, stderr=subprocess.PIPE
    ) as process:
        try:
            port = json.loads(process.stderr.readline())["listen"].split(":")[1]
            assert send("GET", f"http://s3.test:{port}/-/healthy").status == 200
            Signer(library.keys.create()).send("PUT", f"http://s3-command.s3.test:{port}/f", b"1")
        finally:
            process.terminate()
        assert process.wait(CALL_S) == 0
    assert volume.get("f") == b"1"
