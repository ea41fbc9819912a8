"""S3 clients for tests: boto3, and plain HTTP with botocore's signatures."""

import contextlib
import hashlib
import hmac
import http.client
import re
import ssl
from dataclasses import dataclass
from functools import cache, partial
from urllib.parse import urlsplit

import boto3
import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError
from urllib3 import encode_multipart_formdata

from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream
from holdfast_gateways.runtime.key_lookup import token_from_secret
from holdfast_gateways.s3.config import S3Config
from holdfast_gateways.s3.daemon import S3Gateway

WAIT_S = 120
MIB = 1 << 20
_session = cache(boto3.Session)


def boto(url, key, verify=None, **config):
    """Returns a client that does not retry, so that no failure is hidden."""
    settings = {"retries": {"total_max_attempts": 1}, "read_timeout": WAIT_S, "proxies": {}}
    return _session().client(
        "s3",
        "us-east-1",
        endpoint_url=url,
        aws_access_key_id=key.id,
        aws_secret_access_key=key.secret,
        verify=verify,
        config=Config(**settings, **config),
    )


class Bucket:
    """A boto3 client whose calls are for one bucket."""

    def __init__(self, client, name):
        self.client, self.name = client, name

    def __getattr__(self, name):
        return partial(getattr(self.client, name), Bucket=self.name)

    def put(self, key, body=b"", **options):
        return self.put_object(Key=key, Body=body, **options)

    def get(self, key, **options):
        return self.get_object(Key=key, **options)["Body"].read()

    def pages(self, operation, size, **options):
        paginator = self.client.get_paginator(operation)
        return list(
            paginator.paginate(Bucket=self.name, PaginationConfig={"PageSize": size}, **options)
        )

    def keys(self, **options):
        pages = self.pages("list_objects_v2", 1000, **options)
        return [entry["Key"] for page in pages for entry in page.get("Contents", ())]

    def url(self, operation, key, expires_s=600, **options):
        parameters = {"Bucket": self.name, "Key": key, **options}
        return self.client.generate_presigned_url(operation, parameters, expires_s)

    def versioned(self, status="Enabled"):
        self.put_bucket_versioning(VersioningConfiguration={"Status": status})


@contextlib.contextmanager
def fails(code, text=""):
    with pytest.raises(ClientError) as caught:
        yield caught
    error = caught.value.response["Error"]
    assert error["Code"] == code and text in error["Message"], error


@dataclass
class Reply:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def code(self):
        found = re.search(rb"<Error><Code>(\w+)<", self.body)
        return found[1].decode() if found else self.status


def send(method, url, body=None, headers=None, ca_file=None):
    """Sends the request as it is, always to loopback."""
    parts = urlsplit(url)
    connect = http.client.HTTPConnection
    if ca_file is not None:
        context = ssl.create_default_context(cafile=ca_file)
        connect = partial(http.client.HTTPSConnection, context=context)
    with contextlib.closing(connect("127.0.0.1", parts.port, timeout=WAIT_S)) as connection:
        target = url.partition(parts.netloc)[2]
        connection.request(method, target, body, {"Host": parts.netloc, **(headers or {})})
        response = connection.getresponse()
        return Reply(response.status, response.headers, response.read())


def form(fields, content, name="file.txt"):
    """Returns the body and the headers of a browser's upload."""
    body, content_type = encode_multipart_formdata([*fields.items(), ("file", (name, content))])
    return body, {"Content-Type": content_type}


class Signer(SigV4Auth):
    """Signs whatever headers a test sets."""

    def __init__(self, key):
        super().__init__(Credentials(key.id, key.secret), "s3", "us-east-1")

    def _normalize_url_path(self, path):
        return path

    def headers(self, method, url, body=b"", headers=None):
        headers = {"X-Amz-Content-SHA256": hashlib.sha256(body).hexdigest(), **(headers or {})}
        request = AWSRequest(method, url, headers)
        self.add_auth(request)
        return dict(request.headers)

    def send(self, method, url, body=b"", headers=None):
        return send(method, url, body, self.headers(method, url, body, headers))

    def chunked(self, headers, chunks, trailer=""):
        """Returns the signed `aws-chunked` body of a request with these signed headers."""
        scope, previous = re.search(r"/(\d{8}/.*?),.*=(\w+)", headers["Authorization"]).groups()
        key = f"AWS4{self.credentials.secret_key}".encode()
        for part in scope.split("/"):
            key = hmac.digest(key, part.encode(), "sha256")

        def sign(kind, *contents):
            hashes = [hashlib.sha256(content).hexdigest() for content in contents]
            lines = [f"AWS4-HMAC-SHA256-{kind}", headers["X-Amz-Date"], scope, previous, *hashes]
            return hmac.digest(key, "\n".join(lines).encode(), "sha256").hex()

        body = b""
        for chunk in [*chunks, b""]:
            previous = sign("PAYLOAD", b"", chunk)
            body += f"{len(chunk):x};chunk-signature={previous}\r\n".encode()
            body += chunk and chunk + b"\r\n"
        if trailer:
            signature = sign("TRAILER", f"{trailer}\n".encode())
            body += f"{trailer}\r\nx-amz-trailer-signature:{signature}\r\n".encode()
        return body + b"\r\n"


@contextlib.contextmanager
def own_gateway(
    served, listener=None, token=None, domains=("localhost",), anonymous_key="", **limits
):
    """Runs a gateway in this process, and yields its address."""
    upstream = Upstream(served.address, metadata_s=WAIT_S)
    shared = GatewayConfig(upstream, listener or Listener("127.0.0.1:0"), **limits)
    token = token or token_from_secret(f"file:{served.secret_path}")
    gateway = S3Gateway(S3Config(shared, token, domains, anonymous_key=anonymous_key))
    address = gateway.start()
    try:
        yield address
    finally:
        gateway.stop()
