"""A vector gateway on the shared cluster."""

import itertools
import os
import socket
from threading import Thread

import pytest

from holdfast_gateways.runtime import tenant_workers
from holdfast_gateways.runtime.config import Upstream
from holdfast_gateways.vectors.operations import handle
from holdfast_kvstore.objects.access import Action
from tests.support.vectors.clients import Index, boto, own_gateway

os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
_numbers = itertools.count()


@pytest.fixture(scope="module")
def gateway(served):
    with own_gateway(served) as running:
        yield running


@pytest.fixture
def in_process(served, monkeypatch):
    """Runs the workers' calls on threads of this process, where the test's patches reach them."""
    server = tenant_workers.CallServer(handle, Upstream(served.address, metadata_s=60), 8)

    def connect(_):
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        Thread(target=server.serve, args=(theirs,)).start()
        return ours

    monkeypatch.setattr(tenant_workers, "_connect", connect)
    yield
    server.clients.close()


@pytest.fixture(scope="module")
def key(library):
    return library.keys.create(actions=list(Action))


@pytest.fixture(scope="module")
def api(gateway, key):
    with boto(gateway.url, key) as client:
        yield client


@pytest.fixture
def volume(library):
    created = library.volume(f"vectors-{next(_numbers)}", create=True)
    yield created
    library.delete_volume(created.name, force=True)


@pytest.fixture
def index(api, volume):
    """An empty Euclidean index of two dimensions, whose key "text" is non-filterable."""
    metadata = {"nonFilterableMetadataKeys": ["text"]}
    return Index(api, volume.name).create(metadataConfiguration=metadata)
