"""Clients of the shared cluster's S3 gateway."""

import contextlib
import itertools
import os

import pytest

from holdfast_kvstore.objects.access import Action
from tests.support.s3.clients import Bucket, Signer, boto

os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
_numbers = itertools.count()


@pytest.fixture(scope="session")
def endpoint(served):
    return f"http://{served.gateway_address('s3')}"


@pytest.fixture(scope="session")
def key(library):
    return library.keys.create(actions=list(Action))


@pytest.fixture(scope="session")
def s3(endpoint, key):
    with contextlib.closing(boto(endpoint, key, signature_version="s3v4")) as client:
        yield client


@pytest.fixture
def bucket(s3, library):
    """An empty bucket."""
    created = Bucket(s3, f"s3-{next(_numbers)}")
    created.create_bucket()
    yield created
    if created.name in library.volumes():
        library.delete_volume(created.name, force=True)


@pytest.fixture
def base(endpoint, bucket):
    """The bucket's URL."""
    return f"{endpoint}/{bucket.name}"


@pytest.fixture
def signer(key):
    return Signer(key)


@pytest.fixture
def bucket_as(endpoint, bucket):
    """Returns the bucket through another key, endpoint or configuration."""
    with contextlib.ExitStack() as clients:

        def connect(key, url=endpoint, **options):
            client = clients.enter_context(contextlib.closing(boto(url, key, **options)))
            return Bucket(client, bucket.name)

        yield connect
