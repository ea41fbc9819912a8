"""A cluster with the smallest metadata store, and otherwise with default limits."""

import itertools
from contextlib import ExitStack

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.tenants import STORE_BYTES, tenant_named
from tests.support.patience import PATIENT

_numbers = itertools.count()


@pytest.fixture(scope="package")
def small_store(daemons):
    layout = holdfast.LocalLayout(
        arena_mib=64, flash_mib=256, gc_grace_s=2, ticket_life_s=5, down_after_ms=15_000
    )
    with holdfast.LocalCluster(layout) as running:
        member = running.members[0]
        member.stop()
        config = running.directory / "meta-1" / "config.toml"
        config.write_text(f"{config.read_text()}\n[raft]\nstate_bytes_max = {STORE_BYTES}\n")
        member.start()
        running.wait_for_members()
        running.wait_for_nodes(1)
        yield running


@pytest.fixture
def new_tenant(small_store):
    """Creates tenants and returns their connections. They are deleted after the test."""
    admin = small_store.admin

    def remove(name):
        if tenant_named(small_store, name):
            admin.delete_tenant(name, with_data=True)
        wait_for("the deletion", lambda: not tenant_named(small_store, name), 60)

    def create():
        name = f"tenant-{next(_numbers)}"
        key = admin.create_tenant(name).api_key
        stack.callback(remove, name)
        connection = holdfast.connect(small_store.address, tenant=name, key=key, timeouts=PATIENT)
        return stack.enter_context(connection)

    with ExitStack() as stack:
        yield create
