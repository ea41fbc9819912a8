"""Unsigned requests get only what both a public ACL and the anonymous key permit."""

from pathlib import Path

import pytest

from holdfast.errors import ConfigInvalid
from holdfast_gateways.runtime.config import Listener
from tests.support.s3.clients import own_gateway, send


@pytest.fixture
def public(served, library, key, bucket, bucket_as):
    """The bucket and its URL, through a gateway whose anonymous key covers "open/"."""
    anonymous = library.keys.create(prefixes=["open/"], actions=["read", "list", "write", "delete"])
    with own_gateway(served, anonymous_key=anonymous.id) as address:
        yield bucket_as(key, f"http://{address}"), f"http://{address}/{bucket.name}"


def test_only_an_object_that_was_made_public_is_served(public, library, base):
    bucket, url = public
    for name in ("open/a", "open/revoked", "open/replaced", "open/moved", "closed"):
        bucket.put(name, b"data", ACL="public-read")
    bucket.put("open/private", b"data")
    bucket.put("open/replaced", b"private data")
    bucket.put_object_acl(Key="open/revoked", ACL="private")
    bucket.copy_object(Key="open/copy", CopySource=f"{bucket.name}/open/a")
    library.volume(bucket.name).copy("open/a", "open/native-copy")
    library.volume(bucket.name).rename("open/moved", "open/renamed")
    library.volume(bucket.name).snapshot("s")

    assert send("GET", f"{url}/open/a").body == b"data"
    grants = bucket.get_object_acl(Key="open/a")["Grants"]
    assert [each["Permission"] for each in grants] == ["READ", "FULL_CONTROL"]
    private = ("private", "revoked", "replaced", "copy", "native-copy", "renamed", "missing")
    for target in (
        *(f"{url}/open/{name}" for name in (*private, "a?acl", "a?tagging", "a?versionId=null")),
        *(f"{url}/closed", f"{url}?prefix=open/", f"{url}@s/open/a", f"{base}/open/a"),
    ):
        assert send("GET", target).status == 403, target
    assert send("HEAD", f"{url}/open/private").status == 403
    assert send("GET", f"{url}/open/private", None, {"If-None-Match": "*"}).status == 403
    assert send("PUT", f"{url}/open/new", b"x").status == 403


def test_the_acl_of_a_bucket_permits_listing_and_writing_and_never_reading(public):
    bucket, url = public
    bucket.put("open/private", b"data")
    bucket.put_bucket_acl(ACL="public-read")
    assert b"open/private" in send("GET", f"{url}?prefix=open/").body
    assert send("GET", f"{url}/open/missing").code == "NoSuchKey"
    assert send("DELETE", f"{url}/open/private").status == 403

    bucket.put_bucket_acl(ACL="public-read-write")
    assert send("PUT", f"{url}/open/new", b"x").status == 200
    source = {"x-amz-copy-source": f"{bucket.name}/open/private", "x-amz-acl": "public-read"}
    assert send("PUT", f"{url}/open/copy", b"", source).status == 403
    assert send("PUT", f"{url}/open/private?acl", b"", {"x-amz-acl": "public-read"}).status == 403
    assert send("GET", f"{url}/open/private").status == 403
    assert send("PUT", f"{url}/closed", b"x").status == 403

    bucket.put_bucket_acl(ACL="private")
    assert send("GET", f"{url}?prefix=open/").status == 403
    assert bucket.keys() == ["open/new", "open/private"]


def test_a_gateway_beyond_loopback_serves_no_unsigned_requests(served, key):
    listener = Listener("0.0.0.0:0", Path("certificate.pem"), Path("key.pem"))
    with (
        pytest.raises(ConfigInvalid, match="loopback"),
        own_gateway(served, listener, anonymous_key=key.id),
    ):
        pass
