"""A Kafka gateway in this process, in front of the shared cluster."""

import contextlib
import itertools

import pytest

from holdfast_kvstore.objects.access import Action
from tests.support.kafka.clients import Clients, Wire, running_gateway

_numbers = itertools.count()


@pytest.fixture(scope="module")
def gateway(served):
    with running_gateway(served) as running:
        yield running


@pytest.fixture(scope="session")
def key(library):
    return library.keys.create(actions=list(Action))


@pytest.fixture
def clients_of():
    """Returns the clients of an address and a login, which are closed after the test."""
    with contextlib.ExitStack() as stack:
        yield lambda *login, **settings: Clients(stack, *login, **settings)


@pytest.fixture
def kafka(clients_of, gateway, key):
    return clients_of(gateway.address, key.id, key.secret)


@pytest.fixture
def wire(gateway, key):
    with Wire(gateway.address, key.id, key.secret) as opened:
        yield opened


@pytest.fixture
def topic(library):
    """The name of an empty topic with four partitions. Tests use it for their group too."""
    name = f"kafka-{next(_numbers)}"
    library.topic(name, create=True, partitions=4)
    yield name
    if name in library.topics():
        library.delete_topic(name)
