"""Members that speak TLS to each other and to clients."""

from __future__ import annotations

import datetime as dt
import ipaddress
from contextlib import closing
from pathlib import Path

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID

from holdfast._meta.credentials import ClusterCredential
from holdfast_kvstore.errors import ConfigInvalid, Unavailable
from holdfast_kvstore.metadata.calls import Method, TlsPems
from holdfast_kvstore.metadata.client import MetadataClient
from holdfast_metanode.config import TlsSection
from holdfast_metanode.raft.channels import TlsFiles
from holdfast_proto import meta_pb2 as meta
from holdfast_proto.meta_pb2_grpc import AdminStub
from tests.support.metanode.certificates import make_certificate
from tests.support.metanode.member_processes import Members, wait_until
from tests.support.metanode.metadata_client import signed

pytestmark = [pytest.mark.process, pytest.mark.slow]
LOOPBACK = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))


def test_three_members_over_tls(tmp_path: Path) -> None:
    make_certificate(tmp_path)
    pem, key = tmp_path / "tls.pem", tmp_path / "tls.key"
    files = f'certificate = "{pem}"\nkey = "{key}"\nca_file = "{pem}"'
    with Members(tmp_path, 3, tls=files) as members:
        authority = grpc.ssl_channel_credentials(pem.read_bytes())
        request = meta.StatusRequest()
        for member in members.members:
            # A blocking channel that was refused once reconnects only while a call waits on it.
            wait_until(f"member {member.id} to listen", member.ready.exists)
            with grpc.secure_channel(member.address, authority) as channel:
                stub = AdminStub(channel)

                def agrees(stub: AdminStub = stub) -> bool:
                    metadata = signed(members.secret, "/holdfast.v1.Admin/Status", request)
                    try:
                        status = stub.Status(request, 10, metadata, wait_for_ready=True)
                    except grpc.RpcError:
                        return False
                    return bool(status.leader_id and status.cluster_id)

                wait_until(f"member {member.id} to follow a leader over TLS", agrees)
        with grpc.insecure_channel(members.members[0].address) as plain:
            metadata = signed(members.secret, "/holdfast.v1.Admin/Status", request)
            with pytest.raises(grpc.RpcError):
                AdminStub(plain).Status(request, metadata=metadata, timeout=2)


def issue(name, key, issuer, issuer_key, extension):
    def named(text):
        return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])

    now, hour = dt.datetime.now(dt.UTC), dt.timedelta(hours=1)
    builder = x509.CertificateBuilder(
        named(issuer), named(name), key.public_key(), 1, now - hour, now + hour
    )
    certificate = builder.add_extension(extension, critical=False).sign(issuer_key, hashes.SHA256())
    return certificate.public_bytes(serialization.Encoding.PEM)


def under_an_intermediate_ca(folder, name, key_bits=2048):
    """Writes a member's TLS files, and returns their settings and the CA's certificate."""
    root_key, ca_key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    key = rsa.generate_private_key(65537, key_bits)
    authority = issue("ca", ca_key, "root", root_key, x509.BasicConstraints(True, None))
    plain = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    files = {
        "ca_file": authority,
        "certificate": issue("member", key, "ca", ca_key, x509.SubjectAlternativeName([name])),
        "key": key.private_bytes(serialization.Encoding.PEM, *plain),
    }
    for setting, content in files.items():
        (folder / setting).write_bytes(content)
    return "\n".join(f'{it} = "{folder / it}"' for it in files), authority


def status_of(members, authority, deadline_s):
    addresses, credential = (
        [it.address for it in members.members],
        ClusterCredential(members.secret),
    )
    with closing(MetadataClient(addresses, credential, TlsPems(authority))) as client:
        status = Method("/holdfast.v1.Admin/Status", meta.StatusReply)
        return client.call(status, meta.StatusRequest(), deadline_s)


@pytest.mark.variations
def test_an_intermediate_ca_is_trusted(tmp_path):
    settings, authority = under_an_intermediate_ca(tmp_path, LOOPBACK)
    with Members(tmp_path, 3, tls=settings) as members:
        wait_until("a leader", lambda: status_of(members, authority, 30).cluster_id)


@pytest.mark.variations
def test_an_ip_address_that_is_certified_as_a_dns_name_is_refused_with_the_remedy(tmp_path):
    settings, authority = under_an_intermediate_ca(tmp_path, x509.DNSName("127.0.0.1"))
    with Members(tmp_path, 1, tls=settings) as members:
        wait_until("the member to listen", members.members[0].ready.exists)
        with pytest.raises(Unavailable, match="must list an IP address as such"):
            status_of(members, authority, 2)


def test_a_member_refuses_its_own_weak_key(tmp_path):
    under_an_intermediate_ca(tmp_path, LOOPBACK, key_bits=1024)
    section = TlsSection(**{it: tmp_path / it for it in ("certificate", "key", "ca_file")})
    with pytest.raises(ConfigInvalid, match="key too small"):
        TlsFiles.read(section)
