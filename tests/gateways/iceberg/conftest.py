from contextlib import ExitStack

import pytest

import holdfast
from holdfast_gateways.tables import Warehouse
from tests.support.iceberg.clients import connect, own_catalog
from tests.support.patience import PATIENT


@pytest.fixture(autouse=True)
def _no_instance_metadata(monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


@pytest.fixture(scope="module")
def url(served):
    with own_catalog(served) as running:
        yield running


@pytest.fixture
def volume(library, new_name):
    return library.volume(new_name(), create=True)


@pytest.fixture
def catalog(served, url, volume):
    """With the tenant's own key, and the namespace `db`."""
    with connect(url, volume.name, token=served.key) as opened:
        opened.create_namespace("db")
        yield opened


@pytest.fixture
def warehouse(volume):
    """The catalog without HTTP, with the namespace `db`."""
    created = Warehouse(volume)
    created.create_namespace_if_not_exists("db")
    return created


@pytest.fixture
def limited(served, library, volume):
    """Returns the catalog without HTTP, with a new access key."""
    with ExitStack() as stack:

        def open_with(**scope):
            key = library.keys.create(**scope).token
            cluster = holdfast.connect(served.address, key=key, timeouts=PATIENT)
            return Warehouse(stack.enter_context(cluster).volume(volume.name))

        yield open_with
