"""How a revocation gets from the state machine into the data nodes' views."""

import pytest

from holdfast_datanode.cluster.view import View
from holdfast_metanode.cluster.updates import NodeUpdates
from holdfast_metanode.state import tables
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.revocations import holder_of
from holdfast_proto import accounts_pb2
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from tests.support.fake_native_node import FakeNode
from tests.support.metanode.rig import MachineRig

A, B, C = (f"HF{it * 18}" for it in "ABC")


def rig_at(level):
    rig = MachineRig()
    rig.apply(raise_level=records.RaiseLevel(level=level))
    rig.create_tenant()
    return rig


def create(rig, key_id, **fields):
    info = ns.AccessKeyInfo(id=key_id, **fields)
    rig.apply(create_access_key=records.AccessKeyRecord(tenant_number=1, info=info))


def revoke(rig, key_id):
    rig.apply(revoke_access_key=records.RevokeAccessKeyCommand(tenant_number=1, id=key_id))


def suspend(rig, suspended):
    rig.apply(update_tenant=accounts_pb2.UpdateTenantRequest(name="t", suspended=suspended))


@pytest.mark.parametrize("as_delta", [True, False])
def test_a_node_refuses_a_key_and_its_derived_keys_until_their_tickets_are_over(as_delta):
    rig, updates, node = rig_at(11), NodeUpdates(), FakeNode()
    served = View(1, node)

    def refused():
        with rig.machine.view() as view:
            served.apply(updates.reply(view, served.version, as_delta=as_delta))
        return node.revocations

    create(rig, A)
    create(rig, B, parent=A)
    create(rig, C)
    assert refused() == (set(), set())
    revoke(rig, A)
    assert refused() == ({holder_of(1, A), holder_of(1, B)}, set())
    suspend(rig, True)
    assert refused() == ({holder_of(1, A), holder_of(1, B)}, {1})
    rig.now_ms += 3_600_000
    revoke(rig, C)
    assert refused() == ({holder_of(1, C)}, {1})
    suspend(rig, False)
    assert refused() == ({holder_of(1, C)}, set())
    rig.apply(delete_tenant=records.DeleteTenant(name="t"))
    with rig.machine.view() as view:
        assert not list(view.reader.scan(tables.KEY_DEPENDANTS))


def test_the_log_of_an_earlier_level_is_applied_as_before():
    rig = rig_at(10)
    with rig.machine.view() as view:
        version = view.counters().view_version
    create(rig, A)
    create(rig, B, parent=A)
    revoke(rig, A)
    suspend(rig, True)
    with rig.machine.view() as view:
        assert view.counters().view_version == version and not list(view.reader.scan(b"Z"))


def test_a_stored_key_that_names_only_groups_loses_volumes_with_the_level():
    rig = rig_at(10)
    create(rig, A, scope=ns.AccessScope(groups=["g"], actions=["read"]))

    def covers():
        with rig.machine.view() as view:
            caller = Caller.of(view.reader, records.Principal(tenant_number=1, access_key=A), 0)
        return caller.covers_topic("a"), caller.covers_volume("a"), caller.covers_space("a")

    assert covers() == (True, True, True)
    rig.apply(raise_level=records.RaiseLevel(level=11))
    assert covers() == (True, False, False)
