"""Unmodified boto3 with the service account tokens of a real Kubernetes API server."""

import os
from contextlib import closing

import boto3
import jwt
import pytest
from botocore.exceptions import ClientError

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.kubernetes import Kubernetes
from tests.support.patience import PATIENT
from tests.support.security.issuer import SUBJECT

pytestmark = [pytest.mark.programs]
DATA = os.urandom(200_000)


def token_of(kubernetes, account, *options):
    return kubernetes.kubectl("create", "token", account, "--namespace=agents", *options)


@pytest.fixture(scope="module", params=["1.33.4", pytest.param("1.34.3", marks=pytest.mark.heavy)])
def kubernetes(request, tmp_path_factory):
    with Kubernetes(tmp_path_factory.mktemp("issuer"), request.param) as running:
        running.kubectl("create", "namespace", "agents")
        for account in ("reader", "stranger", "metanode"):
            running.kubectl("create", "serviceaccount", account, "--namespace=agents")
        yield running


@pytest.fixture(scope="module")
def local(daemons, kubernetes):
    own_token = kubernetes.folder / "metanode.token"
    own_token.write_text(token_of(kubernetes, "metanode"))
    issuer = {"url": kubernetes.url, "ca_file": str(kubernetes.ca_file)}
    issuers = [issuer | {"token": f"file:{own_token}"}]
    layout = holdfast.LocalLayout(flash_mib=256, down_after_ms=30_000, serve="s3", issuers=issuers)
    with holdfast.LocalCluster(layout) as running, running.connect(timeouts=PATIENT) as owner:
        running.admin.create_tenant("other")
        for name in ("lake", "pond"):
            volume = owner.volume(name, create=True)
            volume.update(audit="all")
            volume.put("in/file", DATA)
            volume.put("out/file", b"outside")
        trust = {"issuer": kubernetes.url, "audience": "holdfast"}
        trust["claims"] = {
            "sub": "system:serviceaccount:*:reader",
            "/kubernetes.io/namespace": "agents",
        }
        for name, lifetime in (("reader", 3600), ("brief", 300)):
            rules = ["read,list volume=lake prefix=in/"]
            owner.roles.create(name, rules=rules, lifetime=lifetime, **trust)
        yield running


@pytest.fixture
def client_with(local, monkeypatch, tmp_path):
    def new_client(token, tenant="local", role="reader"):
        (tmp_path / "token").write_text(token)
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://{local.gateway_address('s3')}")
        monkeypatch.setenv("AWS_ROLE_ARN", f"arn:aws:iam::{tenant}:role/{role}")
        monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(tmp_path / "token"))
        return closing(boto3.Session().client("s3"))

    return new_client


def code_of(call, **arguments):
    with pytest.raises(ClientError) as caught:
        call(**arguments)
    return caught.value.response["Error"]["Code"]


def test_boto3_reads_its_prefix_and_nothing_else(kubernetes, local, client_with):
    with client_with(token_of(kubernetes, "reader", "--audience=holdfast")) as s3:
        assert s3.get_object(Bucket="lake", Key="in/file")["Body"].read() == DATA
        listed = s3.list_objects_v2(Bucket="lake", Prefix="in/")["Contents"]
        assert [it["Key"] for it in listed] == ["in/file"]
        assert [it["Name"] for it in s3.list_buckets()["Buckets"]] == ["lake"]
        assert {
            code_of(s3.get_object, Bucket="lake", Key="out/file"),
            code_of(s3.get_object, Bucket="pond", Key="in/file"),
            code_of(s3.list_objects_v2, Bucket="lake", Prefix="out/"),
            code_of(s3.put_object, Bucket="lake", Key="in/new", Body=b"new"),
            code_of(s3.delete_object, Bucket="lake", Key="in/file"),
            code_of(s3.create_bucket, Bucket="new"),
        } == {"AccessDenied"}

    def recorded():
        records = local.admin.audit.records(subject=SUBJECT, tenant="local")
        return {(it.action, it.path, it.outcome) for it in records if it.protocol == "s3"}

    wanted = {
        ("AssumeRole", "", "done"),
        ("Open", "in/file", "done"),
        ("Open", "out/file", "denied"),
    }
    wait_for("the records", lambda: wanted <= recorded(), 60)


def test_boto3_renews_a_key_that_is_about_to_expire(kubernetes, local, client_with):
    with client_with(token_of(kubernetes, "reader", "--audience=holdfast"), role="brief") as s3:
        for _ in range(2):
            assert s3.get_object(Bucket="lake", Key="in/file")["Body"].read() == DATA
    with local.connect(timeouts=PATIENT) as owner:
        assert sum(it.role == "brief" for it in owner.keys.list()) >= 2


def test_wrong_tokens_get_nothing(kubernetes, client_with):
    good = token_of(kubernetes, "reader", "--audience=holdfast")
    stranger = token_of(kubernetes, "stranger", "--audience=holdfast")

    def signed_again(**changes):
        """The API server's own tokens live for at least ten minutes."""
        claims = jwt.decode(good, options={"verify_signature": False}) | changes
        key = jwt.Key.load((kubernetes.folder / "key").read_text(), "RS256")
        return jwt.encode(claims, key, "RS256", jwt.get_unverified_header(good))

    with client_with(signed_again()) as s3:
        assert s3.head_object(Bucket="lake", Key="in/file")["ContentLength"] == len(DATA)
    forged = f"{good.rpartition('.')[0]}.{stranger.rpartition('.')[2]}"
    for token, tenant, error in (
        (token_of(kubernetes, "reader"), "local", "InvalidIdentityToken.*audience"),
        (signed_again(iss=f"{kubernetes.url}/other"), "local", "InvalidIdentityToken.*its issuer"),
        (forged, "local", "InvalidIdentityToken.*signature"),
        (signed_again(exp=1), "local", "ExpiredTokenException"),
        (good, "other", "AccessDenied.*has no role"),
        (stranger, "local", "AccessDenied.*claim 'sub'"),
    ):
        with client_with(token, tenant) as s3, pytest.raises(ClientError, match=error):
            s3.get_object(Bucket="lake", Key="in/file")
