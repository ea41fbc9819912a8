"""The gateway's limits, and its behaviour when clients or the cluster fail."""

import contextlib
import hashlib
import http.client
import itertools
import re
import socket
from pathlib import Path

import pytest

import holdfast
from holdfast_gateways.s3.operations import OPERATIONS
from holdfast_gateways.s3.protocol.errors import translate
from tests.support.patience import PATIENT
from tests.support.s3.clients import MIB, WAIT_S, Signer, own_gateway, send
from tests.support.source_files import ROOT

pytestmark = pytest.mark.process
UNSIGNED = {"X-Amz-Content-SHA256": "UNSIGNED-PAYLOAD"}


@contextlib.contextmanager
def begun(signer, method, address, path, headers=None):
    """Sends the head of a request, and yields its socket as a file."""
    signed = signer.headers(method, f"http://{address}{path}", headers=UNSIGNED)
    lines = [f"{name}: {value}" for name, value in (signed | (headers or {})).items()]
    head = "\r\n".join([f"{method} {path} HTTP/1.1", f"Host: {address}", *lines, "", ""])
    with socket.create_connection(("127.0.0.1", int(address.split(":")[1])), WAIT_S) as connection:
        connection.sendall(head.encode())
        with connection.makefile("rb") as file:
            yield file


def test_the_reference_lists_exactly_the_operations():
    table = (ROOT / "docs/reference/s3.md").read_text().split("## Operations")[1].split("\n\n")[1]
    assert set(re.findall(r"`(\w+)`", table)) == {operation.name for operation in OPERATIONS}


def test_requests_beyond_a_limit_get_slow_down(served, bucket, signer, monkeypatch):
    assert translate(holdfast.Busy("the tenant is at its limit")).status == 503
    monkeypatch.setattr("holdfast_gateways.runtime.http_gateway.ADMISSION_S", 0.01)
    upload = {"Content-Length": 9 * MIB, "Expect": "100-continue"}
    with own_gateway(served, calls_max=1) as address:
        with begun(signer, "PUT", address, f"/{bucket.name}/k", upload) as holding:
            assert b"100 Continue" in holding.readline()
            assert signer.send("GET", f"http://{address}/").code == "SlowDown"
            assert send("GET", f"http://{address}/-/healthy").status == 200


def test_stalled_clients_lose_their_place(served, bucket, signer, monkeypatch):
    monkeypatch.setattr("holdfast_gateways.runtime.http_gateway.ADMISSION_S", WAIT_S)
    bucket.put("large", bytes(20 * MIB))
    upload = {"Content-Length": 9 * MIB, "Expect": "100-continue"}
    with own_gateway(served, calls_max=1, stall_s=2) as address:
        for method, name, headers in (("PUT", "new", upload), ("GET", "large", {})):
            with begun(signer, method, address, f"/{bucket.name}/{name}", headers) as stalled:
                assert stalled.readline().split()[1] in (b"100", b"200")
                assert signer.send("GET", f"http://{address}/{bucket.name}/new").code == "NoSuchKey"


def test_an_upload_that_cannot_succeed_is_refused_before_its_body(served, bucket, signer):
    address = served.gateway_address("s3")
    for path, length, status in (
        ("/missing/k", MIB, b"404"),
        (f"/{bucket.name}/k?partNumber=1&uploadId=0", MIB, b"404"),
        (f"/{bucket.name}/k", 2**41, b"400"),
    ):
        headers = {"Content-Length": length, "Expect": "100-continue"}
        with begun(signer, "PUT", address, path, headers) as refused:
            assert refused.readline().split()[1] == status


def test_a_large_upload_is_not_read_from_a_key_that_may_not_write(served, library, bucket):
    signer, address = Signer(library.keys.create(actions=["read"])), served.gateway_address("s3")
    headers = {"Content-Length": 9 * MIB, "Expect": "100-continue"}
    with begun(signer, "PUT", address, f"/{bucket.name}/k", headers) as refused:
        assert refused.readline().split()[1] == b"403"


@pytest.mark.full
def test_large_bodies_take_bounded_memory_and_a_failed_download_is_never_complete():
    layout = holdfast.LocalLayout(arena_mib=128, flash_mib=4096, serve="s3")
    with holdfast.LocalCluster(layout) as local, local.connect(timeouts=PATIENT) as cluster:
        cluster.volume("large", create=True)
        signer, address = Signer(cluster.keys.create()), local.gateway_address("s3")
        url, block, md5 = f"http://{address}/large/k", bytes(range(256)) * 4096, hashlib.md5()
        body = itertools.repeat(block, 600)
        etag = send("PUT", url, body, signer.headers("PUT", url, headers=UNSIGNED)).headers["ETag"]
        with contextlib.closing(http.client.HTTPConnection(address, timeout=WAIT_S)) as client:
            client.request("GET", "/large/k", headers=signer.headers("GET", url))
            response = client.getresponse()
            while data := response.read(MIB):
                md5.update(data)
            assert etag == f'"{md5.hexdigest()}"'
            status = Path(f"/proc/{local.gateways['s3'].pid}/status").read_text()
            assert int(re.search(r"VmHWM:\s+(\d+)", status)[1]) < 400 << 10
            client.request("GET", "/large/k", headers=signer.headers("GET", url))
            with client.getresponse() as response:
                local.data_nodes[0].kill()
                with pytest.raises(http.client.IncompleteRead):
                    response.read()
        assert signer.send("GET", url).code == "ServiceUnavailable"


def test_a_large_document_is_not_read_from_a_key_for_another_bucket(served, library, bucket):
    signer, address = Signer(library.keys.create(volumes=["other"])), served.gateway_address("s3")
    headers = {"Content-Length": MIB, "Expect": "100-continue"}
    with begun(signer, "POST", address, f"/{bucket.name}?delete", headers) as refused:
        assert refused.readline().split()[1] == b"403"


def test_an_abandoned_upload_frees_its_slot(served, bucket, signer):
    upload = {"Content-Length": 9 * MIB, "Expect": "100-continue"}
    with own_gateway(served, calls_max=1, stall_s=600) as address:
        with begun(signer, "PUT", address, f"/{bucket.name}/k", upload) as abandoned:
            assert b"100 Continue" in abandoned.readline()
        assert signer.send("GET", f"http://{address}/{bucket.name}/k").code == "NoSuchKey"
