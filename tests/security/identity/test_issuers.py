"""Signatures, the rotation of an issuer's keys, and which addresses are contacted."""

import asyncio
import warnings

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa

from holdfast.errors import ConfigInvalid, FailedPrecondition, Unauthenticated
from holdfast_kvstore.security.oidc import IssuerClient
from holdfast_metanode.auth.issuers import Issuer, signed_claims
from holdfast_metanode.config import parse_config
from tests.support.security.issuer import DISCOVERY, SUBJECT, MockIssuer


class Verifier:
    def __init__(self, server, jwks_url=None):
        self.now_ms = 0
        self.issuers = [Issuer(IssuerClient(server.url), jwks_url, None, lambda: self.now_ms)]

    def subject(self, token, after_s=1):
        self.now_ms += 1000 * after_s
        return asyncio.run(self._subject(token))

    async def _subject(self, token):
        await signed_claims(self.issuers, token)
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})  # A slow refresh.
        self.now_ms += 1000
        return (await signed_claims(self.issuers, token))["sub"]


@pytest.fixture
def server():
    with MockIssuer() as running:
        yield running


def test_a_new_key_works_at_once_and_a_withdrawn_one_ends(server):
    verifier, first = Verifier(server), server.token()
    assert verifier.subject(first) == SUBJECT
    assert server.paths == [DISCOVERY, "/keys"]
    server.rotate("PS384", rsa.generate_private_key(65537, 2048))
    second = server.token()
    assert verifier.subject(second) == SUBJECT
    with pytest.raises(Unauthenticated, match="signature"):
        verifier.subject(first)
    server.rotate("EdDSA", ed25519.Ed25519PrivateKey.generate())
    with pytest.raises(Unauthenticated, match="signature"):
        verifier.subject(second, after_s=300)
    assert verifier.subject(server.token()) == SUBJECT


@pytest.mark.parametrize("response", [(500, {}, {}), (200, {}, []), (200, {}, {"keys": 1})])
def test_known_keys_outlast_an_outage_for_a_day(server, response):
    verifier, token = Verifier(server), server.token()
    verifier.subject(token)
    server.responses["/keys"] = response
    assert verifier.subject(token, after_s=86_000) == SUBJECT
    with pytest.raises(FailedPrecondition, match="cannot be fetched"):
        verifier.subject(token, after_s=400)


def test_few_calls_wait_for_an_issuer_that_has_failed(server):
    verifier, token = Verifier(server), server.token()
    server.responses["/keys"] = (500, {}, {})
    with pytest.raises(FailedPrecondition):
        verifier.subject(token)

    async def count_waiting():
        calls = [asyncio.create_task(signed_claims(verifier.issuers, token)) for _ in range(100)]
        _, waiting = await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert not any(error.retryable for error in errors)
        return len(waiting)

    assert asyncio.run(count_waiting()) == 8


def test_many_unknown_keys_cause_one_request(server, issuer):
    issuers, token = Verifier(server).issuers, issuer.token(iss=server.url)

    async def verify_all():
        calls = [signed_claims(issuers, token) for _ in range(200)]
        return await asyncio.gather(*calls, return_exceptions=True)

    assert set(map(type, asyncio.run(verify_all()))) == {Unauthenticated}
    assert server.paths.count("/keys") == 1


@pytest.mark.parametrize(
    ("algorithm", "key"), [("none", None), ("HS256", jwt.Key.load("k" * 32, "HS256"))]
)
def test_only_public_key_algorithms_are_accepted(server, algorithm, key):
    server.jwk = jwt.get_algorithm_by_name("HS256").to_jwk("k" * 32, as_dict=True)
    with pytest.raises(Unauthenticated, match="algorithm"):
        Verifier(server).subject(jwt.encode({"iss": server.url, "sub": "a"}, key, algorithm))


def test_weak_keys_and_keys_for_encryption_sign_nothing(server):
    server.jwk["use"] = "enc"
    with pytest.raises(Unauthenticated, match="signature"):
        Verifier(server).subject(server.token())
    server.rotate("RS256", rsa.generate_private_key(65537, 1024))
    with warnings.catch_warnings(action="ignore"), pytest.raises(Unauthenticated):
        Verifier(server).subject(server.token())


def test_only_the_operator_can_name_another_address(server):
    with MockIssuer() as other:
        token, keys = other.token(iss=server.url), f"{other.url}/keys"
        with pytest.raises(Unauthenticated, match=r"not in identity\.issuers"):
            Verifier(server).subject(other.token())
        server.responses["/keys"] = (302, {"Location": keys}, {})
        with pytest.raises(FailedPrecondition):
            Verifier(server).subject(token)
        server.document["jwks_uri"] = keys
        with pytest.raises(FailedPrecondition):
            Verifier(server).subject(token)
        assert other.paths == []
        assert Verifier(server, keys).subject(token) == SUBJECT


@pytest.mark.parametrize("url", ["http://issuer.invalid", "file:///keys", "https://a:b@c", "c"])
def test_an_unsafe_url_is_refused_at_start_up(url):
    with pytest.raises(ConfigInvalid, match="must be an https URL"):
        parse_config({"identity": {"issuers": [{"url": url}]}}, "test")
