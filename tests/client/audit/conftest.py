"""One cluster with three metadata nodes and its gateways, and a new tenant for each test."""

import itertools

import pytest

import holdfast
from tests.support.client.audit_tenants import Tenant
from tests.support.patience import PATIENT
from tests.support.shared_cluster import restore

_numbers = itertools.count()


@pytest.fixture(scope="session")
def audited_cluster(daemons):
    layout = holdfast.LocalLayout(
        metadata_nodes=3, arena_mib=128, flash_mib=256, down_after_ms=60_000, serve="grpc,s3"
    )
    with holdfast.LocalCluster(layout) as running:
        yield running


@pytest.fixture
def admin(audited_cluster):
    restore(audited_cluster)
    secret = f"file:{audited_cluster.secret_path}"
    with holdfast.AdminClient(audited_cluster.address, secret, PATIENT.metadata_s) as opened:
        yield opened


@pytest.fixture
def connect(audited_cluster):
    opened = []

    def connect(address=audited_cluster.address, **options):
        opened.append(holdfast.connect(address, timeouts=PATIENT, **options))
        return opened[-1]

    yield connect
    for cluster in opened:
        cluster.close()


@pytest.fixture
def tenant(admin, connect):
    name = f"audited-{next(_numbers)}"
    key = admin.create_tenant(name).api_key
    return Tenant(name, key, connect(tenant=name, key=key))
