"""Topics share the cluster of the tests of volumes."""

import itertools

import pytest

_numbers = itertools.count()


@pytest.fixture
def new_topic(client):
    return lambda **settings: client.topic(f"topic-{next(_numbers)}", create=True, **settings)
