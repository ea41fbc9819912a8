"""Every server takes a renewed certificate without a restart, and survives a broken one."""

import json
import socket
import ssl
import urllib.request
from contextlib import ExitStack

import grpc
import pytest

import holdfast
from holdfast._meta.admin import AdminClient
from holdfast.local_cluster.security import Authority
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.grpc.daemon import GrpcGateway
from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream
from holdfast_gateways.runtime.key_lookup import token_from_secret
from holdfast_gateways.s3.config import S3Config
from holdfast_gateways.s3.daemon import S3Gateway
from holdfast_kvstore.security.secret import load_secret
from holdfast_proto.meta_pb2 import NODE_STATE_UP, AuthenticateRequest
from holdfast_proto.meta_pb2_grpc import TenancyStub
from tests.support.patience import PATIENT
from tests.support.secure_clusters import exactly
from tests.support.security.clusters import configure, layout_of

pytestmark = pytest.mark.process


class Files:
    def __init__(self, folder):
        self.ca, self.certificate, self.key = (folder / n for n in ("ca.pem", "a.pem", "a.key"))
        self._authority = Authority(self.ca)
        self.renew()

    def renew(self):
        self._authority.issue(self.certificate, self.key, ["127.0.0.1"])
        return ssl.PEM_cert_to_DER_cert(self.certificate.read_text())

    def served_at(self, address):
        context = ssl.create_default_context(cafile=self.ca)
        context.verify_flags = ssl.VERIFY_DEFAULT
        context.set_alpn_protocols(["h2", "http/1.1"])
        host, port = address.split(":")
        raw = socket.create_connection((host, port), 60)
        with context.wrap_socket(raw, server_hostname=host) as secure:
            return secure.getpeercert(binary_form=True)


def check_reload(files, addresses, has_noticed=lambda: True):
    def serve(certificate):
        return all(files.served_at(address) == certificate for address in addresses)

    renewed = files.renew()
    wait_for("the renewed certificate", lambda: serve(renewed), 60)
    files.key.write_text("half a file")
    wait_for("the broken key to be seen", lambda: serve(renewed) and has_noticed(), 60)
    again = files.renew()
    wait_for("the next certificate", lambda: serve(again), 60)


def test_daemons_reload_their_certificates(tmp_path):
    files = Files(tmp_path)
    tls = {"certificate": str(files.certificate), "key": str(files.key)}
    with exactly(layout_of(1, secure=False)) as local:
        member, node = local.members[0], local.data_nodes[0]
        address = local.admin.list_nodes().nodes[0].tcp_address
        node.stop()
        # A CA file that also holds a key must not give that key to clients.
        both = tmp_path / "both.pem"
        both.write_bytes(files.ca.read_bytes() + files.key.read_bytes())
        configure(member, tls={**tls, "ca_file": str(both)})
        configure(node, tls=tls, members_ca_file=str(files.ca), metrics={"listen": "127.0.0.1:0"})
        member.restart()
        node.start()
        secret = load_secret(f"file:{local.secret_path}")
        with AdminClient(
            [local.address], secret, PATIENT.metadata_s, holdfast.Tls(files.ca)
        ) as admin:
            wait_for(
                "the data node", lambda: admin.list_nodes().nodes[0].state == NODE_STATE_UP, 120
            )
        options = {"tls": holdfast.Tls(files.ca), "transport": "tcp", "timeouts": PATIENT}

        def connect():
            return holdfast.connect(local.address, tenant=local.tenant, key=local.key, **options)

        def have_warned():
            logs = (daemon.log_path.read_text() for daemon in (member, node))
            return all("keeping the previous TLS files" in log for log in logs)

        with connect() as before:
            volume = before.volume("v", create=True)
            volume.put("f", bytes(50_000))
            check_reload(files, [local.address, address], have_warned)
            assert volume.get("f") == bytes(50_000)
            assert node_ca_of(local, files) == files.ca.read_bytes()
        with connect() as after:
            assert after.volume("v").get("f") == bytes(50_000)
        ready = json.loads((node.config_path.parent / "state" / "ready.json").read_text())
        with urllib.request.urlopen(
            f"http://{ready['metrics_address']}/metrics", timeout=60
        ) as page:
            assert b"holdfast_datanode_certificate_days_left 3649." in page.read()


def node_ca_of(local, files):
    with grpc.secure_channel(local.address, holdfast.Tls(files.ca).credentials()) as channel:
        token = [("authorization", f"Bearer {local.key}")]
        return TenancyStub(channel).Authenticate(AuthenticateRequest(), 60, token).node_ca


def test_gateways_reload_their_certificates(tmp_path):
    files = Files(tmp_path)
    listener = Listener("127.0.0.1:0", files.certificate, files.key)
    with holdfast.local(data_nodes=0) as local, ExitStack() as stack:
        config = GatewayConfig(Upstream(local.address, metadata_s=PATIENT.metadata_s), listener)
        token = token_from_secret(f"file:{local.secret_path}")
        addresses = []
        for gateway in (GrpcGateway(config), S3Gateway(S3Config(config, token))):
            addresses.append(gateway.start())
            stack.callback(gateway.stop)
        check_reload(files, addresses)
