"""Signatures, presigned URLs, the limits of access keys, and the gateway's own token."""

import asyncio
import base64
import contextlib
import dataclasses
import datetime as dt
import io
import time

import grpc
import pytest
from boto3.s3.transfer import TransferConfig

import holdfast
from holdfast_gateways.runtime.client_cache import ClientCache
from holdfast_gateways.runtime.config import Upstream
from holdfast_gateways.runtime.key_lookup import KeyLookup, token_from, token_from_secret
from holdfast_kvstore.security.audit import GATEWAY_HEADER
from holdfast_kvstore.security.bearer import GATEWAY_TOKEN
from holdfast_kvstore.security.secret import Secret, load_secret
from holdfast_kvstore.security.tickets import is_restricted
from holdfast_proto.meta_pb2 import AuthenticateRequest
from holdfast_proto.meta_pb2_grpc import TenancyStub
from tests.support.datanode.waiting import wait_for
from tests.support.gateways.storage_client import NO_PROXY
from tests.support.patience import PATIENT
from tests.support.s3.clients import MIB, WAIT_S, Signer, fails, own_gateway, send


def test_only_a_valid_signature_gets_in(bucket, base, key, signer, monkeypatch):
    bucket.put("k", b"secret")
    url = f"{base}/k"
    signed = signer.headers("GET", url)
    assert send("GET", url, headers=signed).body == b"secret"
    for code, method, target, headers in (
        ("AccessDenied", "GET", url, {}),
        ("SignatureDoesNotMatch", "DELETE", url, signed),
        ("SignatureDoesNotMatch", "GET", f"{base}/other", signed),
        ("SignatureDoesNotMatch", "GET", f"{url}?tagging", signed),
        ("SignatureDoesNotMatch", "GET", url, signed | {"Host": "other.localhost"}),
        ("AccessDenied", "GET", url, signed | {"x-amz-checksum-mode": "ENABLED"}),
        ("InvalidArgument", "GET", f"{url}?X-Amz-Signature=0", signed),
        ("InvalidArgument", "GET", url, {"Authorization": f"Bearer {key.token}"}),
        ("InvalidRequest", "GET", url, {"Authorization": f"AWS {key.id}:c2ln"}),
        ("AuthorizationHeaderMalformed", "GET", url, {"Authorization": "AWS4-HMAC-SHA256 x"}),
        (
            "InvalidToken",
            "GET",
            url,
            signer.headers("GET", url, b"", {"x-amz-security-token": "t"}),
        ),
    ):
        assert send(method, target, headers=headers).code == code, (target, headers)
    for change, code in (
        ({"secret": "wrong"}, "SignatureDoesNotMatch"),
        ({"id": "HF" + "A" * 18}, "InvalidAccessKeyId"),
        ({"id": "AKIAEXAMPLE"}, "InvalidAccessKeyId"),
    ):
        assert Signer(dataclasses.replace(key, **change)).send("GET", url).code == code
    earlier = dt.datetime.now(dt.UTC) - dt.timedelta(minutes=16)
    monkeypatch.setattr("botocore.auth.get_current_datetime", lambda: earlier)
    assert signer.send("GET", url).code == "RequestTimeTooSkewed"


@pytest.mark.parametrize("version", [None, "s3v4"], ids=["default", "v4"])
def test_a_presigned_url_permits_its_one_request(version, key, bucket_as):
    bucket, name = bucket_as(key, signature_version=version), "a b/ü+%.txt"
    put = bucket.url("put_object", name, ContentType="text/x", Metadata={"by": "url"})
    headers = {"Content-Type": "text/x", "x-amz-meta-by": "url"}
    assert send("PUT", put, b"one", headers).status == 200
    for extra in ({"x-amz-tagging": "a=b"}, {"x-amz-copy-source": f"{bucket.name}/other"}):
        assert send("PUT", put, b"two", headers | extra).status == 403
    get = bucket.url("get_object", name, ResponseContentDisposition='attachment; filename="a"')
    reply = send("GET", get)
    assert (reply.body, reply.headers["x-amz-meta-by"]) == (b"one", "url")
    assert reply.headers["Content-Disposition"] == 'attachment; filename="a"'
    assert send("DELETE", get).code == "SignatureDoesNotMatch"
    for suffix in ("&tagging", "&attributes", "&x-amz-checksum-mode=ENABLED", "&acl"):
        assert send("GET", get + suffix).code in ("SignatureDoesNotMatch", "InvalidRequest")
    assert b"expired" in send("GET", bucket.url("get_object", name, -1)).body
    assert b"at most" in send("GET", bucket.url("get_object", name, 8 * 86_400)).body


def test_a_legacy_url_refuses_only_an_ampersand_that_can_start_a_parameter(key, bucket_as):
    bucket = bucket_as(key)
    bucket.versioned()
    old = bucket.put("k", b"old")["VersionId"]
    bucket.put("k", b"new")
    for name in ('"R&D budget.pdf"', "a&b=c&", "Q&partNumber=1", "a&versionIds"):
        header = f"attachment; filename={name}"
        reply = send("GET", bucket.url("get_object", "k", ResponseContentDisposition=header))
        assert (reply.body, reply.headers["Content-Disposition"]) == (b"new", header)
    url = bucket.url("get_object", "k", ResponseContentDisposition="inline", VersionId=old)
    assert send("GET", url).body == b"old"
    merged = url.replace("inline&versionId=", "inline%26versionId%3D")
    assert merged != url and send("GET", merged).code == "InvalidRequest"


def test_a_legacy_url_for_a_listing_is_refused_with_the_remedy(key, bucket_as):
    bucket = bucket_as(key)
    url = bucket.client.generate_presigned_url("list_objects", {"Bucket": bucket.name})
    assert b"signature_version='s3v4'" in send("GET", url).body


def test_the_cluster_enforces_a_keys_limits_and_revocation(library, bucket, bucket_as):
    bucket.put("public/a", b"1")
    bucket.put("private/b", b"2")
    key = library.keys.create(volumes=[bucket.name], prefixes=["public/"], actions=["read", "list"])
    limited = bucket_as(key)
    assert limited.get("public/a") == b"1" and limited.keys(Prefix="public/") == ["public/a"]
    assert [each["Name"] for each in limited.client.list_buckets()["Buckets"]] == [bucket.name]
    for call in (
        lambda: limited.get("private/b"),
        lambda: limited.get("public/../private/b", ExpectedBucketOwner="another"),
        lambda: limited.put("public/c"),
        lambda: limited.delete_object(Key="public/a"),
        lambda: limited.keys(Prefix="private/"),
        limited.versioned,
        limited.delete_bucket,
        lambda: limited.client.create_bucket(Bucket="another"),
    ):
        with fails("AccessDenied"):
            call()
    writer = bucket_as(library.keys.create(prefixes=["public/"]))
    with fails("AccessDenied"):
        writer.copy_object(Key="public/b", CopySource=f"{bucket.name}/private/b")
    url = limited.url("get_object", "public/a")
    library.keys.revoke(key.id)
    assert [send("GET", url).code for _ in range(2)] == ["InvalidAccessKeyId"] * 2


def test_a_key_that_only_creates_replaces_no_object(library, bucket, bucket_as):
    bucket.versioned()
    bucket.put("in/a", b"1")
    rules = ["read,list prefix=in/", "create,delete-current prefix=out/"]
    limited = bucket_as(library.keys.create(rules=rules))
    config = TransferConfig(multipart_threshold=1)
    calls = (
        lambda: limited.put("out/put", b"2"),
        lambda: limited.copy_object(Key="out/copy", CopySource=f"{bucket.name}/in/a"),
        lambda: limited.upload_fileobj(io.BytesIO(b"3"), Key="out/parts", Config=config),
    )
    for call in calls:
        call()
    marker = limited.delete_object(Key="out/gone")["VersionId"]
    for call in (
        *calls,
        lambda: limited.put("in/b"),
        lambda: limited.keys(Prefix="out/"),
        lambda: limited.delete_object(Key="out/gone", VersionId=marker),
    ):
        with fails("AccessDenied"):
            call()
    assert limited.keys(Prefix="in/") == ["in/a"]
    assert [bucket.get(f"out/{it}") for it in ("put", "copy", "parts")] == [b"2", b"1", b"3"]


def test_each_tenant_has_its_own_buckets(served, bucket, bucket_as):
    bucket.put("k", b"first")
    api_key = served.admin.create_tenant("s3-second").api_key
    with holdfast.connect(served.address, key=api_key, tenant="s3-second", timeouts=PATIENT) as own:
        other = bucket_as(own.keys.create(actions=["read", "write", "manage"]))
    with fails("NoSuchBucket"):
        other.get("k")
    other.create_bucket()
    other.put("k", b"second")
    assert (bucket.get("k"), other.get("k")) == (b"first", b"second")
    other.client.delete_bucket_cors(Bucket=bucket.name, ExpectedBucketOwner="s3-second")


def test_only_a_gateway_with_a_key_that_reads_everything_may_map_memory(served, library):
    secret = load_secret(f"file:{served.secret_path}")
    valid, foreign = (
        GATEWAY_TOKEN.issue(it, int(time.time()), 600) for it in (secret, Secret(bytes(32)))
    )

    def may_map(token, **scope):
        metadata = [("holdfast-key", library.keys.create(**scope).token)]
        metadata += [(GATEWAY_HEADER, token)] * bool(token)
        with grpc.insecure_channel(served.address, NO_PROXY) as channel:
            reply = TenancyStub(channel).Authenticate(
                AuthenticateRequest(), metadata=metadata, timeout=WAIT_S
            )
        return not is_restricted(reply.ticket.bytes)

    assert may_map(valid, actions=["read"])
    assert not may_map(None) and not may_map(foreign)
    for scope in (
        {"volumes": ["*"]},
        {"prefixes": ["a/"]},
        {"spaces": ["a"]},
        {"actions": ["write", "list"]},
    ):
        assert not may_map(valid, **scope)


def test_a_mapping_adds_no_right_and_does_not_delay_a_revocation(
    served, library, bucket, bucket_as
):
    bucket.put("k", bytes(MIB))
    space = library.space("s3-mapped", block_bytes=4096, create=True)
    assert space.put([b"k"], space.register(bytes(4096)).blocks()).kept == 1
    key = library.keys.create(actions=["read"])
    upstream = Upstream(served.address, metadata_s=WAIT_S)
    token = token_from_secret(f"file:{served.secret_path}")
    for each, is_mapped in ((upstream, False), (upstream.serving("s3", token), True)):
        with each.connect("", key.token) as cluster:
            assert cluster.volume(bucket.name).get("k") == bytes(MIB)
            assert any(node["views"] for node in cluster._live().native.node_stats()) == is_mapped
            space = cluster.space("s3-mapped")
            assert space.put([b"new"], space.register(bytes(4096)).blocks()).kept == 0
            assert space.delete([b"k"]).deleted == 0
    reader = bucket_as(key)
    assert reader.get("k") == bytes(MIB)
    library.keys.revoke(key.id)
    with fails("InvalidAccessKeyId"):
        reader.get("k")


def test_a_client_with_a_mapping_is_replaced_when_the_token_lapses(served, library, bucket):
    def read():
        with clients.lease("", key.token) as client:
            return client.cluster.volume(bucket.name).get("k")

    def has_failed():
        try:
            with clients.lease("", key.token):
                return False
        except holdfast.Unavailable as error:
            return "gateway token" in error.message

    bucket.put("k", bytes(5000))
    key, tokens = library.keys.create(), [token_from_secret(f"file:{served.secret_path}")()]
    upstream = Upstream(served.address, metadata_s=WAIT_S, token=lambda: tokens[-1])
    with contextlib.closing(ClientCache(upstream.connect, 1)) as clients:
        assert read() == bytes(5000)
        tokens.append(GATEWAY_TOKEN.issue(Secret(bytes(32)), int(time.time()), 600))
        wait_for(has_failed, WAIT_S)
        assert read() == bytes(5000)


def test_unknown_ids_share_lookups_and_do_not_keep_a_valid_key_out(served, key):
    calls, secret = [], load_secret(f"file:{served.secret_path}")

    def token():
        calls.append(None)
        return GATEWAY_TOKEN.issue(secret, int(time.time()), 600)

    async def flood(keys):
        ids = ["HF" + base64.b32encode(n.to_bytes(10)).decode() + "AA" for n in range(500)]
        return await asyncio.gather(*map(keys.find, [*ids, key.id, key.id]), return_exceptions=True)

    client = holdfast.GatewayClient(served.address, token, 60)
    *unknown, found, again = asyncio.run(flood(KeyLookup(client)))
    client.close()
    assert all(isinstance(each, holdfast.Unauthenticated) for each in unknown)
    assert found.secret == again.secret == key.secret and key.secret not in repr(found)
    assert len(calls) < 10


def test_the_token_is_checked_at_the_start_and_read_again(served, library, bucket_as, tmp_path):
    path, now_s = tmp_path / "token", int(time.time())
    token, foreign = token_from(f"file:{path}"), GATEWAY_TOKEN.issue(Secret(bytes(32)), now_s, 600)
    for text, error in ((served.key, holdfast.ConfigInvalid), (foreign, holdfast.Unauthenticated)):
        path.write_text(text)
        with pytest.raises(error, match="gateway token"), own_gateway(served, token=token):
            pass
    valid = GATEWAY_TOKEN.issue(load_secret(f"file:{served.secret_path}"), now_s, 600)
    path.write_text(f"{valid}\r\n", encoding="utf-8-sig")
    with own_gateway(served, token=token) as address:
        bucket = bucket_as(library.keys.create(), f"http://{address}")
        path.write_text(foreign)
        with fails("ServiceUnavailable", "see its log"):
            bucket.put("k")
        path.write_text(valid, encoding="utf-16")
        bucket.put("k")


def test_a_session_token_redirects_only_signed_requests(bucket, base, library, signer):
    bucket.put("k", b"old")
    library.volume(bucket.name).snapshot("s")
    bucket.put("k", b"new")
    url, name = f"{base}/k", "x-amz-security-token"
    for buckets, body in ((f"other,{bucket.name}", b"old"), ("other", b"new")):
        token = {name: f"holdfast/{bucket.name}@s/{buckets}"}
        assert send("GET", url, headers=signer.headers("GET", url, b"", token)).body == body
    token = {name: f"holdfast/{bucket.name}@s/{bucket.name}"}
    assert send("GET", url, headers=signer.headers("GET", url) | token).code == "AccessDenied"
    assert send("GET", bucket.url("get_object", "k"), headers=token).code == "AccessDenied"
