"""Clients with limited access keys."""

import contextlib

import pytest

import holdfast
from tests.support.patience import PATIENT

DATA = bytes(range(256)) * 16


@pytest.fixture
def limited(flash_cluster, client):
    """Returns a client with a new access key."""
    with contextlib.ExitStack() as stack:

        def connect(**scope):
            token = client.keys.create(**scope).token
            opened = holdfast.connect(flash_cluster.address, key=token, timeouts=PATIENT)
            return stack.enter_context(opened)

        yield connect


def denied(*calls):
    for call in calls:
        with pytest.raises(holdfast.PermissionDenied):
            call()
