"""Every form of body that SDKs send is decoded and verified."""

import base64
import hashlib
import io
import random
import socket
import zlib
from urllib.parse import urlsplit

import pytest
from hypothesis import given
from hypothesis import strategies as st

from holdfast_gateways.runtime.config import Listener
from holdfast_gateways.runtime.sigv4 import signing_key
from holdfast_gateways.s3.auth.sigv4 import ChunkChain
from holdfast_gateways.s3.payload.aws_chunked import ChunkDecoder
from tests.chaos.certificate import write_self_signed
from tests.support.s3.clients import MIB, WAIT_S, fails, own_gateway, send

pytestmark = pytest.mark.process
SIGNED = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"
UNSIGNED = "STREAMING-UNSIGNED-PAYLOAD-TRAILER"
CHECK_VALUES = {
    "crc32": bytes.fromhex("cbf43926"),
    "crc32c": bytes.fromhex("e3069283"),
    "crc64nvme": bytes.fromhex("ae8b14860a799888"),
    **{name: hashlib.new(name, b"123456789").digest() for name in ("sha1", "sha256", "sha512")},
}
"""The published checksums of "123456789"."""


def b64(digest):
    return base64.b64encode(digest).decode()


def crc32_of(data):
    return b64(zlib.crc32(data).to_bytes(4))


def streaming(form, size, trailer=False):
    headers = {"X-Amz-Content-SHA256": form, "x-amz-decoded-content-length": str(size)}
    return headers | ({"x-amz-trailer": "x-amz-checksum-crc32"} if trailer else {})


@pytest.mark.parametrize("name", CHECK_VALUES)
def test_each_checksum_is_verified_and_returned(name, signer, base):
    header = {f"x-amz-checksum-{name}": b64(CHECK_VALUES[name])}
    assert signer.send("PUT", f"{base}/k", b"12345678X", header).code == "BadDigest"
    assert signer.send("GET", f"{base}/k").code == "NoSuchKey"
    assert signer.send("PUT", f"{base}/k", b"123456789", header).status == 200
    reply = signer.send("GET", f"{base}/k", headers={"x-amz-checksum-mode": "ENABLED"})
    assert header.items() <= dict(reply.headers).items()


@pytest.mark.parametrize("size", [10, 3 * MIB])
def test_a_body_that_fails_a_check_replaces_nothing(size, bucket, signer, base):
    bucket.put("k", b"old")
    for code, headers in (
        ("BadDigest", {"Content-MD5": b64(bytes(16))}),
        ("BadDigest", {"x-amz-checksum-crc32": "AAAAAA=="}),
        ("InvalidDigest", {"Content-MD5": "nonsense"}),
        ("XAmzContentSHA256Mismatch", {"X-Amz-Content-SHA256": "0" * 64}),
        ("InvalidArgument", {"X-Amz-Content-SHA256": "nonsense"}),
        ("NotImplemented", {"x-amz-checksum-xxhash64": "AAAAAAAAAAA="}),
        ("InvalidRequest", {"x-amz-trailer": "x-amz-checksum-crc32"}),
        ("IncompleteBody", streaming(UNSIGNED, size)),
    ):
        assert signer.send("PUT", f"{base}/k", b"x" * size, headers).code == code
    headers = signer.headers(
        "PUT", f"{base}/k", headers={"X-Amz-Content-SHA256": "UNSIGNED-PAYLOAD"}
    )
    headers |= {"Host": urlsplit(base).netloc, "Content-Length": size + 1}
    head = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    with socket.create_connection(("127.0.0.1", urlsplit(base).port), WAIT_S) as cut_short:
        cut_short.sendall(f"PUT /{bucket.name}/k HTTP/1.1\r\n{head}\r\n".encode() + bytes(size))
        cut_short.shutdown(socket.SHUT_WR)
        assert cut_short.recv(100) == b""
    assert bucket.get("k") == b"old"


def test_trailers_over_tls_stay_out_of_the_object(served, key, bucket_as, tmp_path):
    files = tmp_path / "s3.pem", tmp_path / "s3.key"
    write_self_signed(["127.0.0.1"], *files)
    with own_gateway(served, Listener("127.0.0.1:0", *files)) as address:
        bucket, forms = bucket_as(key, f"https://{address}", verify=str(files[0])), []
        bucket.client.meta.events.register(
            "before-send.s3.PutObject",
            lambda request, **_: forms.append(request.headers["X-Amz-Content-SHA256"].decode()),
        )
        for size in (0, 100, 9 * MIB + 1):
            data = random.Random(size).randbytes(size)
            bucket.put("k", io.BytesIO(data), ContentEncoding="gzip")
            found = bucket.get_object(Key="k", ChecksumMode="ENABLED")
            assert found["Body"].read() == data and found["ContentEncoding"] == "gzip"
            assert found["ETag"] == f'"{hashlib.md5(data).hexdigest()}"'
            assert found["ChecksumCRC32"] == crc32_of(data)
        assert set(forms) == {UNSIGNED}


@pytest.mark.parametrize("with_trailer", [False, True])
@pytest.mark.parametrize("count", [2, 40])
def test_signed_chunks(with_trailer, count, bucket, signer, base):
    chunks = [bytes([65 + index]) * 65_536 for index in range(count)]
    data, url = b"".join(chunks), f"{base}/k"
    form = streaming(SIGNED + "-TRAILER" * with_trailer, len(data), with_trailer)
    headers = signer.headers("PUT", url, headers=form)
    trailer = f"x-amz-checksum-crc32:{crc32_of(data)}" * with_trailer
    body = signer.chunked(headers, chunks, trailer)
    second = body.index(b"10000;", 10)
    broken = {
        body.replace(b"B" * 100, b"B" * 99 + b"b", 1): "SignatureDoesNotMatch",
        body[second:]: "SignatureDoesNotMatch",
        body[:second]: "IncompleteBody",
        signer.chunked(headers, chunks[:1], trailer): "IncompleteBody",
        signer.chunked(headers, [*chunks, b"more"], trailer): "IncompleteBody",
    }
    if with_trailer:
        broken[body.replace(b"crc32:", b"crc32:A")] = "SignatureDoesNotMatch"
        broken[signer.chunked(headers, chunks, "x-amz-checksum-crc32:AAAAAA==")] = "BadDigest"
        broken[signer.chunked(headers, chunks)] = "MalformedTrailerError"
    assert [send("PUT", url, each, headers).code for each in broken] == list(broken.values())
    with fails("NoSuchKey"):
        bucket.get("k")
    assert send("PUT", url, body, headers).status == 200
    assert bucket.get("k") == data


def test_the_chunk_signatures_of_the_example_in_s3s_documentation():
    scope = "20130524/us-east-1/s3/aws4_request"
    key = signing_key("wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", scope)
    seed = "4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9"
    decoder = ChunkDecoder(ChunkChain(key, f"20130524T000000Z\n{scope}", seed))
    for size, signature in (
        (65_536, b"ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648"),
        (1024, b"0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497"),
        (0, b"b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9"),
    ):
        chunk = b"%x;chunk-signature=%b\r\n%b\r\n" % (size, signature, b"a" * size)
        assert b"".join(decoder.feed(chunk)) == b"a" * size
    assert decoder.finish() == {}


@given(st.lists(st.binary(min_size=1, max_size=40), max_size=5), st.integers(1, 50))
def test_chunks_are_decoded_however_the_network_cuts_them(chunks, step):
    body = b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks)
    body, decoder = body + b"0\r\nX-Amz-Checksum-Crc32: a\r\n\r\n", ChunkDecoder(None)
    pieces = [data for at in range(0, len(body), step) for data in decoder.feed(body[at:][:step])]
    assert b"".join(pieces) == b"".join(chunks)
    assert decoder.finish() == {"x-amz-checksum-crc32": "a"}


def test_an_unsigned_body_still_needs_a_signed_request(bucket, signer, base):
    body = f"1\r\na\r\n0\r\nx-amz-checksum-crc32:{crc32_of(b'a')}\r\n\r\n".encode()
    headers = signer.headers("PUT", f"{base}/k", headers=streaming(UNSIGNED, 1, trailer=True))
    wrong = headers | {"Authorization": headers["Authorization"][:-64] + "0" * 64}
    assert send("PUT", f"{base}/k", body, wrong).code == "SignatureDoesNotMatch"
    assert send("PUT", f"{base}/k", body.replace(b"\na", b"\nb"), headers).code == "BadDigest"
    assert send("PUT", f"{base}/k", body, headers).status == 200
    assert bucket.get("k") == b"a"


def test_a_checksum_in_a_presigned_url_counts_unless_it_is_that_of_no_data(bucket):
    def url_with(checksum):
        def add(request, **_):
            request.url += f"?x-amz-checksum-crc32={checksum}&x-amz-sdk-checksum-algorithm=CRC32"

        bucket.client.meta.events.register("before-sign.s3.PutObject", add)
        try:
            return bucket.url("put_object", "k")
        finally:
            bucket.client.meta.events.unregister("before-sign.s3.PutObject", add)

    assert send("PUT", url_with("AAAAAA%3D%3D"), b"data").status == 200
    assert send("PUT", url_with("AAAAAQ%3D%3D"), b"other").code == "BadDigest"
    assert bucket.get("k") == b"data"


def test_xml_has_limits_and_no_entities(bucket, signer, base):
    def delete(body):
        return signer.send("POST", f"{base}?delete", body).code

    valid = "<Delete>\r\n<Object><Key>é&amp;</Key></Object></Delete>"
    for body in (
        b"",
        b"<Delete>",
        b"<Other/>",
        b"<Delete/>",
        b'<?xml version="1.0" encoding="nonsense"?><Delete/>',
        b'<!DOCTYPE d [<!ENTITY a "k">]><Delete><Object><Key>&a;</Key></Object></Delete>',
        b"<Delete>" + b"<a>" * 100 + b"</a>" * 100 + b"</Delete>",
        b"<Delete>" + b"<a/>" * 100_000 + b"</Delete>",
        b"<Delete>" + b"<Object><Key>k</Key></Object>" * 1001 + b"</Delete>",
    ):
        assert delete(body) == "MalformedXML", body[:80]
    assert delete(b" " * (5 * MIB)) == "MaxMessageLengthExceeded"
    assert delete(valid.replace("<Object>", "<Object><New/>").encode()) == "NotImplemented"
    for encoding in ("utf-8-sig", "utf-16"):
        bucket.put("é&")
        assert delete(valid.encode(encoding)) == 200 and bucket.keys() == []
