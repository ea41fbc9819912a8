"""The writes of open framed connections, which the leader admits in rounds."""

import itertools
import os
from contextlib import ExitStack, suppress

import pytest

import holdfast
from holdfast_kvstore.errors import (
    Busy,
    HoldfastError,
    InvalidArgument,
    NotLeader,
    OutcomeUnknown,
    PermissionDenied,
    Unauthenticated,
)
from holdfast_kvstore.reasons import Reason
from holdfast_proto import namespace_pb2 as ns
from tests.support.client.audit_tenants import Tenant
from tests.support.metanode.framed_caller import Caller
from tests.support.metanode.member_processes import wait_until
from tests.support.monitored_cluster import scrape, serve_metrics
from tests.support.patience import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.xdist_group("writes")]
WRITE = "Namespace/Write"
_numbers = itertools.count()


@pytest.fixture(scope="module")
def local(daemons):
    with holdfast.local(metadata_nodes=3, arena_mib=16, flash_mib=64) as running:
        for member in running.members:  # Raw callers do not follow a change of leader.
            with member.config_path.open("a") as config:
                config.write("\n[raft]\nelection_ticks = 30\n")
        running.metrics = serve_metrics(running)[:3]
        yield running


class Writers(ExitStack):
    """A new tenant with a volume, and its connections to the leader."""

    def __init__(self, local):
        super().__init__()
        self.local, name = local, f"writers-{next(_numbers)}"
        key = local.admin.create_tenant(name).api_key
        cluster = holdfast.connect(local.address, tenant=name, key=key, timeouts=PATIENT)
        self.tenant = Tenant(name, key, self.enter_context(cluster))
        self.volume = cluster.volume("v", create=True)
        self.leader = local.members.index(local.leader())

    def open(self, key=None, member=None):
        """Returns a connection that has made a call, as the client's have."""
        address = self.local.address.split(",")[self.leader if member is None else member]
        headers = {"holdfast-tenant": self.tenant.name, "holdfast-key": key or self.tenant.key}
        caller = self.enter_context(Caller(address, headers))
        reply = caller.call("Namespace/DescribeVolume", ns.VolumeRequest(name="v"))
        self.id = ns.VolumeRecord.FromString(reply).id
        return caller

    def puts(self, *paths):
        batch = ns.WriteBatch(client_id=os.urandom(16), sequence=1, is_only_open=True)
        for path in paths:
            batch.operations.add(kind="PUT", volume=self.id, path=path, inline=b"x", if_absent=True)
        return batch

    def paths(self):
        return {entry.path for entry in self.volume.list(recursive=True)}


@pytest.fixture
def writers(local):
    with Writers(local) as made:
        yield made


def test_each_caller_of_a_round_gets_its_own_result_and_audit_record(writers):
    writers.volume.update(audit="writes")
    key = writers.tenant.cluster.keys.create(prefixes=["own/"])
    callers = [writers.open(key.token if number % 2 else None) for number in range(40)]
    paths = [f"{'own' if number % 4 == 1 else 'other'}/{number}" for number in range(40)]
    batches = list(map(writers.puts, paths))
    for _ in range(2):  # The retries change nothing.
        for caller, batch in zip(callers, batches, strict=True):
            caller.send(WRITE, batch)
        results = [caller.result() for caller in callers]
        assert [it.entry.path or it.error.code for it in results] == [
            PermissionDenied.code if number % 4 == 3 else path for number, path in enumerate(paths)
        ]
    records = writers.tenant.records(category="write")
    assert sorted((it.path, it.key == key.id) for it in records) == sorted(
        (path, number % 4 == 1) for number, path in enumerate(paths) if number % 4 != 3
    )
    refusals = writers.tenant.wait_for_refusals(20, category="refusal")
    assert {(it.key, it.path) for it in refusals} == {(key.id, path) for path in paths[3::4]}


def test_revocation_and_suspension_reach_a_connection_that_writes(local, writers):
    key = writers.tenant.cluster.keys.create()
    revoked, suspended = writers.open(key.token), writers.open()
    for caller, path in ((revoked, "a"), (suspended, "b")):
        caller.call(WRITE, writers.puts(path))
    writers.tenant.cluster.keys.revoke(key.id)
    with pytest.raises(Unauthenticated):
        revoked.call(WRITE, writers.puts("revoked"))
    local.admin.suspend_tenant(writers.tenant.name)
    with pytest.raises(PermissionDenied, match="suspended"):
        suspended.call(WRITE, writers.puts("suspended"))
    local.admin.resume_tenant(writers.tenant.name)
    suspended.call(WRITE, writers.puts("c"))
    assert writers.paths() == {"a", "b", "c"}


def test_a_refusal_names_its_cause_and_leaves_the_connection_usable(writers):
    caller = writers.open()
    with pytest.raises(InvalidArgument, match="has 0 operations"):
        caller.call(WRITE, writers.puts())
    with pytest.raises(InvalidArgument, match="a sequence of at least 1"):
        caller.call(WRITE, ns.WriteBatch(client_id=b"c", operations=writers.puts("a").operations))
    with pytest.raises(NotLeader):
        writers.open(member=(writers.leader + 1) % 3).call(WRITE, writers.puts("b"))
    caller.call(WRITE, writers.puts("c"))
    assert writers.paths() == {"c"}


def test_the_limit_of_operations_holds(local, writers):
    caller = writers.open()
    local.admin.set_tenant_qos(writers.tenant.name, max_ops=10)
    caller.call(WRITE, writers.puts(*map(str, range(500))))  # It is a debt of almost a minute.
    with pytest.raises(Busy, match="limit of 10") as refused:
        caller.call(WRITE, writers.puts("late"))
    assert refused.value.reason is Reason.THROTTLED


def test_writes_beyond_the_depth_of_the_gate_wait_or_are_not_applied(writers):
    paths = [[f"{number}/{file}" for file in range(250)] for number in range(40)]
    left, done = {writers.open(): writers.puts(*each) for each in paths}, set()
    for _ in range(len(paths)):
        for caller, batch in left.items():
            caller.send(WRITE, batch)
        for caller in list(left):
            with suppress(Busy):
                reply = ns.BatchResults.FromString(caller.receive())
                done |= {it.entry.path for it in reply.results}
                del left[caller]
        assert writers.volume.info().files == len(done)
    assert done == set(itertools.chain(*paths))


def test_the_writes_of_callers_that_have_left_are_counted(local, writers):
    def counted():
        total = scrape(local.metrics[writers.leader])
        return total("holdfast_metanode_requests_total", method=WRITE) or 0

    callers, before = [writers.open() for _ in range(50)], counted()
    for number, caller in enumerate(callers):
        caller.send(WRITE, writers.puts(*(f"{number}/{file}" for file in range(50))))
        caller.socket.close()
    wait_until("the count of all writes", lambda: counted() >= before + len(callers))


def test_followers_copy_rows_and_say_so(local, writers):
    def total(name, **labels):
        return [scrape(it)(f"holdfast_metanode_{name}", **labels) for it in local.metrics]

    def have_both_copied():
        writers.volume.put("file", b"x")
        copied = total("entries_applied_total", way="copied")
        return sum(now > then for now, then in zip(copied, before, strict=True)) >= 2

    before = total("entries_applied_total", way="copied")
    wait_until("copied rows", have_both_copied)
    assert total("rows_refused_total") == [0, 0, 0]


def test_every_write_ends_at_a_leader_that_has_lost_its_majority(local, writers):
    first, second = writers.open(), writers.open()
    followers = [it for at, it in enumerate(local.members) if at != writers.leader]
    with ExitStack() as stack:
        for follower in followers:
            follower.pause()
            stack.callback(follower.resume)
        first.send(WRITE, writers.puts("first"))
        second.send(WRITE, writers.puts("second"))
        for caller in (first, second):
            with pytest.raises(HoldfastError) as ended:
                caller.receive()
            assert isinstance(ended.value, OutcomeUnknown | NotLeader)
    writers.volume.put("later", b"x")
    assert "later" in writers.paths()
