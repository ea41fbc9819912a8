"""One cluster with three metadata nodes and its gateways, and a new tenant for each test."""

import itertools
from dataclasses import dataclass

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.patience import PATIENT
from tests.support.shared_cluster import WAIT_S, restore

_numbers = itertools.count()


@dataclass
class Tenant:
    name: str
    key: str
    cluster: holdfast.Cluster

    def records(self, **filters):
        return list(self.cluster.audit.records(**filters))

    def wait_for_refusals(self, count, **filters):
        """Refusals are stored a moment after the call. Returns the records of `count` of them."""
        return wait_for_refusals(self.cluster.audit, count, **filters)


def wait_for_refusals(log, count, **filters):
    def counted():
        return sum(record.count for record in log.records(**filters))

    wait_for(f"{count} refusals with {filters}", lambda: counted() >= count, WAIT_S)
    return [record for record in log.records(**filters) if record.count]


@pytest.fixture(scope="session")
def audited_cluster():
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
