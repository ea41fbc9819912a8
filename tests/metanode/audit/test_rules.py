"""A service cannot be registered unless each of its RPCs says whether it is audited."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from holdfast_metanode.audit.rules import audited, check_declared, rule_of
from holdfast_metanode.services.operators.admin import AdminService
from holdfast_metanode.services.tenants.namespace import NamespaceService
from holdfast_metanode.services.tenants.tenancy import TenancyService
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns


@pytest.mark.parametrize(
    ("method", "decorate", "message"),
    [
        ("DeleteSpace", lambda handler: handler, "needs a handler with @audited or @not_audited"),
        ("DeleteSpace", audited("space"), "has no field 'space'"),
        ("WatchMap", audited(), "only unary RPCs can be audited"),
    ],
)
def test_a_missing_or_invalid_declaration_is_refused(
    method: str, decorate: Callable[[Any], Any], message: str
) -> None:
    async def handler(self: object, request: object, context: object) -> None:
        return None

    servicer = type("Servicer", (TenancyService,), {method: decorate(handler)})
    with pytest.raises(TypeError, match=f"{method} .*{message}"):
        check_declared(meta.DESCRIPTOR.services_by_name["Tenancy"], servicer)


def test_opening_a_space_is_audited_only_if_it_may_create_one() -> None:
    rule = rule_of(TenancyService.OpenSpace)
    assert rule is not None
    assert rule.applies_to(meta.OpenSpaceRequest(name="a", create=True))
    assert not rule.applies_to(meta.OpenSpaceRequest(name="a"))


def test_the_target_names_the_declared_fields() -> None:
    rule = rule_of(AdminService.DeleteTenantSpace)
    assert rule is not None
    assert rule.target(meta.DeleteTenantSpaceRequest(tenant="a", name="b")) == "tenant=a name=b"


def test_the_detail_shows_lifecycle_rules_and_the_names_of_properties() -> None:
    rule = rule_of(NamespaceService.UpdateVolume)
    assert rule is not None
    request = ns.VolumeRequest(name="a")
    request.settings.properties["owner"] = "what may be a secret"
    request.settings.lifecycle.add(prefix="logs/", expire_after_ms=1)
    assert rule.detail(request) == (
        "properties=[owner] lifecycle=[(prefix='logs/' expire_after_ms=1)]"
    )
    request.settings.lifecycle.extend([ns.LifecycleRule()] * 1000)
    assert rule.detail(request).endswith("(), 985 more]")
