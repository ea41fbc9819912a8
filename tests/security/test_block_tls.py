"""TLS between a native client and a native node: what is refused, and what gets through."""

import random
import socket
import ssl
from contextlib import contextmanager
from datetime import timedelta

import numpy as np
import pytest

import holdfast_native as native
from holdfast.local_cluster.security import Authority
from tests.support.faults.tcp_proxy import TcpProxy
from tests.support.native import client_bed as bed

HIT, STORED = bytes([native.KeyStatus.HIT]), bytes([native.KeyStatus.STORED])


@pytest.fixture
def ca(tmp_path):
    """The PEM text of a CA, and a certificate of it for 127.0.0.1."""
    paths = [tmp_path / name for name in ("node.pem", "node.key", "ca.pem")]
    Authority(paths[2]).issue(*paths[:2], ["127.0.0.1"])
    chain, key, authority = (path.read_bytes() for path in paths)
    return authority, native.NodeCertificate(chain, key, authority, "127.0.0.1:1")


@pytest.fixture
def node(ca):
    with bed.serving_node() as serving:
        serving.set_certificate(ca[1])
        yield serving


@contextmanager
def client_of(address, authority, block_bytes=bed.BLOCK_BYTES):
    client = bed.client_of(address, None, block_bytes=block_bytes)
    if authority:
        client.set_node_ca(authority)
    try:
        yield client
    finally:
        client.close(5000)


def transfer(client, kind, rows):
    count, size = rows.shape
    planes = [(native.Region(rows.data), 0, size, 1, 0, size)]
    segments = native.Segments(planes, np.arange(count, dtype=np.int64).data)
    return client.run(kind, bed.SPACE, bed.random_keys(count, 1), segments, 0, 60_000)[0]


def refusal(address, authority):
    """Returns why a put fails."""
    with client_of(address, authority) as client:
        rows = np.zeros((1, bed.BLOCK_BYTES), np.uint8)
        assert transfer(client, bed.PUT, rows) == bytes([native.KeyStatus.UNREACHABLE])
        return client.node_stats()[0]["last_error"]


@pytest.mark.parametrize(
    ("block_bytes", "count"),
    [(1, 300), (16_384, 100), (16_385, 100), ((1 << 20) + 77, 9), (12 << 20, 2)],
)
def test_blocks_pass_whatever_their_size(node, ca, block_bytes, count):
    source = np.random.default_rng(1).integers(0, 256, (count, block_bytes), np.uint8)
    target = np.zeros_like(source)
    with client_of(f"tls://{node.tcp_address}", ca[0], block_bytes) as client:
        assert transfer(client, bed.PUT, source) == STORED * count
        assert transfer(client, bed.GET, target) == HIT * count
    assert np.array_equal(source, target)


def test_a_node_that_cannot_be_verified_gets_nothing(node, ca, tmp_path):
    Authority(tmp_path / "other.pem")
    port = node.tcp_address.rpartition(":")[2]
    address = f"tls://{node.tcp_address}"
    assert "UnknownIssuer" in refusal(address, (tmp_path / "other.pem").read_bytes())
    assert 'not valid for name "localhost"' in refusal(f"tls://localhost:{port}", ca[0])
    assert "no CA is known" in refusal(address, None)
    assert node.stats()["requests_hello"] == 0


def test_a_client_does_not_fall_back_to_plaintext(ca):
    with bed.serving_node() as plain, TcpProxy(plain.tcp_address, record=True) as proxy:
        assert "TLS failed" in refusal(f"tls://{proxy.address}", ca[0])
        assert plain.stats()["requests_hello"] == 0
    assert any(proxy.recorded)
    assert not any(bed.CLUSTER in stream for stream in proxy.recorded)


def test_a_node_with_a_certificate_serves_no_plaintext(node):
    assert refusal(node.tcp_address, None)
    assert node.stats()["requests_hello"] == 0


def test_a_changed_record_ends_the_connection(node, ca):
    rows = np.ones((4, bed.BLOCK_BYTES), np.uint8)
    with TcpProxy(node.tcp_address) as proxy, client_of(f"tls://{proxy.address}", ca[0]) as client:
        proxy.flip_up_at = 30_000
        assert STORED not in transfer(client, bed.PUT, rows)
    assert node.stats()["protocol_errors"] > 0
    assert node.stats()["blocks"] == 0


def test_only_tls_1_3_is_spoken_and_garbage_does_no_harm(node, ca):
    host, port = node.tcp_address.split(":")
    context = ssl.create_default_context(cadata=ca[0].decode())
    context.verify_flags = ssl.VERIFY_DEFAULT
    with context.wrap_socket(socket.create_connection((host, port), 60), server_hostname=host) as s:
        assert s.version() == "TLSv1.3"
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with socket.create_connection((host, port), 60) as raw, pytest.raises(ssl.SSLError):
        context.wrap_socket(raw, server_hostname=host)
    draw = random.Random(1)
    for length in range(0, 20_000, 500):
        with socket.create_connection((host, port), 60) as raw:
            raw.sendall(b"\x16\x03\x01" + draw.randbytes(length))
    with client_of(f"tls://{node.tcp_address}", ca[0]) as client:
        assert transfer(client, bed.PUT, np.ones((1, bed.BLOCK_BYTES), np.uint8)) == STORED
    assert node.stats()["panics"] == 0


def test_an_expired_certificate_cannot_be_loaded(tmp_path):
    paths = [tmp_path / name for name in ("node.pem", "node.key", "ca.pem")]
    Authority(paths[2]).issue(*paths[:2], ["127.0.0.1"], -timedelta(hours=1))
    with pytest.raises(ValueError, match="expired"):
        native.NodeCertificate(*(path.read_bytes() for path in paths), "127.0.0.1:1")
