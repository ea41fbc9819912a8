"""An operator lists the spaces of all tenants with a few calls."""

import pytest

import holdfast
from holdfast._meta import metadata_methods as methods
from holdfast_kvstore.metadata.client import MetadataClient

EXPECTED = [("local", "a"), ("local", "b"), ("z", "a"), ("z", "b"), ("y", "a"), ("y", "b")]


@pytest.fixture(scope="module")
def admin(daemons):
    with holdfast.local(arena_mib=16) as local:
        keys = {"local": local.key}
        keys |= {name: local.admin.create_tenant(name).api_key for name in ("z", "y")}
        local.admin.create_tenant("without-spaces")
        for space in ("b", "a"):
            for tenant, key in keys.items():
                with holdfast.connect(local.address, tenant=tenant, key=key) as cluster:
                    cluster.volume("with-hidden-spaces", create=True)
                    cluster.space(space, block_bytes=4096, create=True)
        yield local.admin


@pytest.mark.parametrize(
    ("is_old", "expected_calls"), [(False, ["", ""]), (True, ["", "local", "z", "y"])]
)
def test_all_spaces_are_listed_in_order(admin, monkeypatch, is_old, expected_calls):
    """A metadata node of 0.4.0 ignores the field that asks for all tenants."""
    calls, call = [], MetadataClient.call

    def noting(client, method, request, *others, **options):
        if method is methods.LIST_TENANT_SPACES:
            calls.append(request.tenant)
            if is_old:
                request.ClearField("of_all_tenants_after")
        return call(client, method, request, *others, **options)

    monkeypatch.setattr(MetadataClient, "call", noting)
    spaces = admin.list_spaces(None)
    assert [(it.tenant, it.name) for it in spaces] == EXPECTED
    assert all(it.HasField("usage") for it in spaces)
    assert calls == expected_calls
