"""Derived keys are bounded for each parent, and do not pile up."""

import hashlib

import pytest

from holdfast_kvstore.errors import QuotaExceeded
from holdfast_kvstore.objects.limits import DERIVED_KEY_PERIOD_MS, DERIVED_KEYS_MAX
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from tests.support.metanode.rig import MachineRig


def test_a_parent_derives_a_limited_number_of_keys_in_each_period():
    rig = MachineRig()
    rig.apply(raise_level=records.RaiseLevel(level=8))
    tenant = rig.create_tenant("a").number

    def create(name, **fields):
        info = ns.AccessKeyInfo(id=hashlib.sha256(name.encode()).hexdigest()[:20], **fields)
        key = records.AccessKeyRecord(tenant_number=tenant, info=info)
        return rig.apply(create_access_key=key).access_key.info

    parent = create("parent").id
    for period in range(2):
        end_ms = rig.now_ms + DERIVED_KEY_PERIOD_MS
        for number in [*range(DERIVED_KEYS_MAX), 0]:  # Deriving a key again does not count.
            create(f"{period}-{number}", parent=parent, expires_at_ms=end_ms)
        with pytest.raises(QuotaExceeded, match=parent):
            create("one more", parent=parent, expires_at_ms=end_ms)
        rig.now_ms = end_ms
    with rig.machine.view() as view:
        assert view.tenant("a").access_keys < 1.1 * DERIVED_KEYS_MAX
