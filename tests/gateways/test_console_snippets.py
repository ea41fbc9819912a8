"""The gateways' addresses in the console, and its snippets, run as users run them."""

import json
import os
import shlex
import socket
import subprocess
import sys
from contextlib import closing

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.runtime.announcer import Announcer
from holdfast_gateways.runtime.key_lookup import token_from_secret
from tests.support.gateways.console_user import User
from tests.support.gateways.processes import gateway_processes
from tests.support.metanode.certificates import make_certificate
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process


def clients_of(user, **values):
    return {it["title"]: it for it in user("GET gateways", **values)["clients"]}


def test_snippets_name_the_cluster_and_hold_neither_a_secret_nor_a_links_text(served, library):
    library.volume("snippets", create=True)
    user = User(served, served.key)
    clients = clients_of(user, volume="snippets")
    assert [served.gateway_address("s3"), False] in clients["S3"]["addresses"]
    assert "holdfast://snippets" in shlex.split(clients["Mount"]["snippet"])
    config = json.loads(shlex.split(clients["vLLM"]["snippet"])[-1])["kv_connector_extra_config"]
    assert (config["address"], config["tenant"]) == (served.address, served.tenant)
    text = json.dumps(clients_of(user, volume="$(false)"))
    assert "$(false)" not in text and served.key not in text


def test_snippets_stay_within_the_prefix_of_a_key(served, library):
    library.volume("snippets", create=True)
    key = library.keys.create(volumes=["snippets"], prefixes=["a*", "it's/"])
    clients = clients_of(User(served, key.token))
    assert 'Prefix="it\'s/"' in clients["S3"]["snippet"]
    assert "holdfast://snippets/it's" in shlex.split(clients["Mount"]["snippet"])


def test_a_gateway_on_a_wildcard_address_is_shown_by_its_hosts_name(served):
    """Only the announcement is made: nothing listens there."""
    token = token_from_secret(f"file:{served.secret_path}")
    with closing(holdfast.GatewayClient(served.address, token, 60)) as client:
        announcer = Announcer("grpc", is_required=True)
        announcer.begin(client, "0.0.0.0:7310", tls=True)
        try:
            snippet = clients_of(User(served, served.key))["gRPC"]["snippet"]
        finally:
            announcer.finish()
    assert {"-cacert", f"{socket.gethostname()}:7310"} < set(shlex.split(snippet))


@pytest.mark.full
@pytest.mark.parametrize("has_tls", [False, True])
def test_the_snippets_in_python_run(daemons, tmp_path, has_tls):
    make_certificate(tmp_path)
    (tmp_path / "ca.pem").write_bytes((tmp_path / "tls.pem").read_bytes())
    tls = [
        "--tls-cert",
        str(tmp_path / "tls.pem"),
        "--tls-key",
        str(tmp_path / "tls.key"),
    ] * has_tls
    layout = holdfast.LocalLayout(arena_mib=128, flash_mib=256, serve="console")
    with (
        holdfast.LocalCluster(layout) as local,
        local.connect(timeouts=PATIENT) as cluster,
        gateway_processes(local, tmp_path, s3=tls, kafka=tls, sql=tls, vectors=tls) as started,
    ):
        s3_url = f"http{'s' * has_tls}://{started['s3'].address}"
        cluster.volume("lake", create=True).put("a-file", b"")
        cluster.topic("a-topic", create=True)
        cluster.vector_index("lake", "index", create=True, dimension=2)
        key, user = cluster.keys.create(), User(local, local.key)
        environment = {name: os.environ.get(name, "") for name in ("PATH", "PYTHONPATH")}
        environment["AWS_EC2_METADATA_DISABLED"] = "true"

        def run(title, further=""):
            wait_for(title, lambda: clients_of(user)[title]["addresses"], 120)
            command = [sys.executable, "-c", f"{clients_of(user)[title]['snippet']}\n{further}"]
            own = {"ACCESS_KEY_ID": key.id, "SECRET_ACCESS_KEY": key.secret, "API_KEY": key.token}
            variables = environment | {f"HOLDFAST_{name}": value for name, value in own.items()}
            return subprocess.check_output(command, cwd=tmp_path, env=variables, timeout=120)

        assert b"a-file" in run("S3")
        assert b"a-topic" in run("Kafka")
        assert b"lake" in run("Vectors")
        run("SQL", "    cursor.execute('CREATE TABLE lake.shop.t AS SELECT 4242').fetchall()")
        with gateway_processes(local, tmp_path, iceberg=[*tls, "--s3-url", s3_url]):
            read = "print(catalog.load_table('shop.t').scan().to_arrow())"
            assert b"4242" in run("Iceberg", read)
            key = cluster.keys.create(rules=["read,list volume=lake prefix=shop/"])
            user = User(local, key.token)
            assert b"('shop', 't')" in run("Iceberg")
            assert b"shop/t.iceberg" in run("S3")
