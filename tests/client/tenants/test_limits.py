"""A tenant that uses all it may leaves its neighbor working, and operators can stop it."""

import itertools
import json
import random
from contextlib import ExitStack, suppress

import pytest

import holdfast
from holdfast import FileLock, FileRef
from holdfast.errors import (
    FailedPrecondition,
    NotFound,
    PermissionDenied,
    QuotaExceeded,
    Unauthenticated,
)
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from tests.support.client.command_runner import runner
from tests.support.client.tenants import STORE_BYTES, tenant_named
from tests.support.patience import PATIENT

pytestmark = [pytest.mark.xdist_group("tenants")]
LONG = "x" * 900
_numbers = itertools.count()


class Features:
    """Each public method makes the tenant's metadata grow in one way."""

    def __init__(self, running, cluster):
        self._cluster = cluster
        self.held = ExitStack()
        self._volume = cluster.volume("work", create=True)
        self._versions = cluster.volume("versions", create=True)
        self._versions.objects.configure(versioning="enabled")
        self._audited = cluster.volume("audited", create=True, audit="all")
        self._topic = cluster.topic("log", create=True)
        self._topic.produce(b"first")
        self._volume.put("file", b"x")
        key = cluster.keys.create(rules=["read volume=*", "read topic=* group=*"])
        self.reader = holdfast.connect(running.address, key=key.token, timeouts=PATIENT)

    def files(self, n):
        self._volume.batch.put([(f"{LONG}/{n}-{i}", bytes(1000)) for i in range(20)])

    def uploads(self, n):
        self._volume.create_upload("file", metadata={"note": "x" * 8000})

    def attributes(self, n):
        self._volume.put(f"attributes/{n}", b"", metadata={"note": "x" * 8000})

    def versions(self, n):
        self._versions.objects.put("key", bytes(1000), metadata={"note": "x" * 8000})

    def change_log(self, n):
        self._volume.batch.put([(LONG, b"")] * 20)

    def snapshots(self, n):
        self._volume.snapshot(f"s{n}")
        self._volume.put("file", b"", metadata={"note": "x" * 8000})

    def volumes(self, n):
        self._volume.clone(f"clone-{n}")

    def spaces(self, n):
        self._cluster.space(f"space-{n}", block_bytes=4096, create=True, fingerprint="x" * 200)

    def topics(self, n):
        self._cluster.topic(f"t{n}", create=True).configure(properties={"note": "x" * 4000})

    def records(self, n):
        self._topic.produce(bytes(900))

    def triggers(self, n):
        self._cluster.triggers.create(f"t{n}", topic="log", volume="work", prefix="y" + LONG)

    def keys(self, n):
        self._cluster.keys.create(prefixes=[f"{LONG}{i}/" for i in range(8)])

    def offsets_by_a_reader(self, n):
        consumer = self.reader.topic("log").consumer(group=f"{n}-{'g' * 200}")
        assert consumer.poll(wait_s=30, max_records=1)
        consumer.commit()

    def locks_by_a_reader(self, n):
        posix = self.reader.volume("work").posix
        file = FileRef("file", posix.stat(FileRef("file")).inode)
        self.held.enter_context(posix.lock_session()).lock(file, FileLock("shared", n, 0, 1))

    def audited_writes(self, n):
        self._audited.batch.put([(LONG, b"")] * 20)


FEATURES = [name for name in vars(Features) if not name.startswith("_")]


def use_everything(cluster):
    name = f"n{next(_numbers)}"
    volume, data = cluster.volume(name, create=True), random.Random(name).randbytes(100_000)
    volume.batch.put([(f"small/{i}", data[:500]) for i in range(100)])
    volume.put("large", data)
    assert volume.get("large") == data
    topic = cluster.topic(name, create=True)
    topic.produce(b"record")
    consumer = topic.consumer(group=name)
    assert [it.value for it in consumer.poll(wait_s=30)] == [b"record"]
    consumer.commit()
    assert not topic.consumer(group=name).poll(wait_s=0)
    assert cluster.keys.create().token


def is_refused(feature, n):
    try:
        feature(n)
    except QuotaExceeded as error:
        assert "share of the metadata store" in str(error)  # noqa: PT017
        return True
    return False


def fill(cluster, features, names):
    """Uses the features until one round refuses them all. Returns the account before that round.

    The leader can make room at any time, by moving audit records and topics' records to the data
    nodes. So a refused feature must be tried again, and a later account may not be full.
    """
    for n in range(3000):
        account = cluster.describe_tenant().account
        accepted = [name for name in names if not is_refused(getattr(features, name), n)]
        if not accepted:
            return account
    raise AssertionError(f"{accepted} never reached the limit")


@pytest.mark.full
def test_tenants_that_use_every_feature_to_the_limit_leave_their_neighbor_working(
    small_store, new_tenant
):
    neighbor, greedy = new_tenant(), [new_tenant() for _ in range(3)]
    for cluster in greedy:
        features = Features(small_store, cluster)
        with features.reader, features.held:
            full = fill(cluster, features, FEATURES)
        assert full.metadata_bytes > 0.8 * full.metadata_limit_bytes
        use_everything(neighbor)
        account = cluster.describe_tenant().account
        assert account.has_default_share
        # Since then, archiving may have lowered the usage, and raised the share by twice as much.
        assert 0.5 * account.metadata_limit_bytes < account.metadata_bytes < 1.25 * STORE_BYTES / 4
    for name in greedy[0].volumes():
        greedy[0].delete_volume(name, force=True)

    def has_room():
        account = greedy[0].describe_tenant().account
        return account.metadata_bytes < account.metadata_limit_bytes - 500_000

    wait_for("garbage collection", has_room, 60)
    use_everything(greedy[0])


@pytest.mark.parametrize("feature", FEATURES)
def test_each_feature_is_charged_to_its_tenant(small_store, new_tenant, feature):
    cluster = new_tenant()
    features = Features(small_store, cluster)
    used = cluster.describe_tenant().account.metadata_bytes
    small_store.admin.set_tenant_limits(cluster.tenant, metadata_bytes=used + 3000)
    with features.reader, features.held:
        fill(cluster, features, [feature])
    cluster.volume("work").delete("file")


@pytest.mark.variations
@pytest.mark.parametrize("keeper", ["snapshots", "versions", "topic", "uploads"])
def test_the_storage_limit_counts_what_the_quota_does_not(small_store, new_tenant, keeper):
    cluster, admin, data = new_tenant(), small_store.admin, random.Random(1).randbytes(1_000_000)
    admin.set_tenant_limits(cluster.tenant, storage_bytes=8 << 20)
    volume, topic = cluster.volume("v", create=True), cluster.topic("t", create=True)
    if keeper == "versions":
        volume.objects.configure(versioning="enabled")

    def store(n):
        if keeper == "topic":
            topic.produce(data)
        elif keeper == "uploads":
            volume.create_upload("file").put_part(1, data)
        else:
            volume.put("file", data)
        if keeper == "snapshots":
            volume.snapshot(f"s{n}")

    for n in range(8):
        store(n)
    with pytest.raises(QuotaExceeded, match="storage limit of 8388608 bytes"):
        store(8)
    assert 8_000_000 <= cluster.describe_tenant().account.stored_bytes <= 8 << 20
    use_everything(new_tenant())
    cluster.delete_volume("v", force=True)
    cluster.delete_topic("t")
    wait_for("garbage collection", lambda: not cluster.describe_tenant().account.stored_bytes, 60)
    use_everything(cluster)


def test_a_suspended_tenant_is_refused_until_it_is_resumed(small_store, new_tenant, tmp_path):
    cluster, neighbor = new_tenant(), new_tenant()
    run, volume = runner(small_store, tmp_path / "context"), cluster.volume("v", create=True)
    volume.put("file", b"x" * 5000)
    agent = holdfast.connect(small_store.address, key=cluster.keys.create().token)

    def is_renewal_refused():
        refusals = small_store.admin.audit.records(tenant=cluster.tenant, action="Authenticate")
        return any(it.actor.startswith("tenant:") for it in refusals)

    def is_readable():
        with suppress(holdfast.HoldfastError):
            return volume.get("file") == b"x" * 5000
        return False

    run("tenant", "suspend", cluster.tenant)
    for call in (
        lambda: volume.get("file"),
        lambda: volume.put("file", b""),
        cluster.keys.create,
        cluster.topics,
        agent.volumes,
    ):
        with pytest.raises(PermissionDenied, match="is suspended"):
            call()
    use_everything(neighbor)
    assert f"{cluster.tenant} (suspended)" in run("tenant", "list").stdout
    wait_for("a refused renewal", is_renewal_refused, 60)
    run("tenant", "resume", cluster.tenant)
    wait_for("new tickets", is_readable, 60)
    use_everything(cluster)
    with agent:
        assert agent.volumes()
    actions = [it.detail for it in cluster.audit.records(action="UpdateTenant")]
    assert [it.lower() for it in actions] == ["suspended=true", "suspended=false"]


def test_a_tenant_is_deleted_with_all_its_data(small_store, new_tenant, tmp_path):
    cluster, neighbor, admin = new_tenant(), new_tenant(), small_store.admin
    run, features = runner(small_store, tmp_path / "context"), Features(small_store, cluster)
    with features.reader, features.held:
        for name in FEATURES:
            getattr(features, name)(0)
    use_everything(cluster)
    tenant = cluster.tenant
    neighbor.volume("work", create=True).put("file", b"y" * 5000)
    with pytest.raises(FailedPrecondition):
        admin.delete_tenant(tenant)
    done = run("tenant", "delete", tenant, "--with-data", stdin="y\n")
    assert "with all its spaces, volumes and topics" in done.output
    assert tenant_named(small_store, tenant) is None
    with pytest.raises(Unauthenticated):
        cluster.volumes()
    with pytest.raises(NotFound):
        admin.resume_tenant(tenant)
    assert neighbor.volume("work").get("file") == b"y" * 5000
    key = admin.create_tenant(tenant).api_key
    with holdfast.connect(small_store.address, tenant=tenant, key=key) as successor:
        assert not successor.volumes() + successor.topics() + successor.keys.list()


def test_operators_see_and_set_both_limits(small_store, new_tenant, tmp_path):
    cluster, run = new_tenant(), runner(small_store, tmp_path / "context")
    cluster.volume("v", create=True).put("file", bytes(1 << 20))
    assert "(the default share)" in run("tenant", "limits", cluster.tenant).stdout
    shown = run("tenant", "limits", cluster.tenant, "--storage", "1GiB", "--metadata", "2").stdout
    assert "stored 1.0 MiB of 1.0 GiB" in shown
    assert shown.rstrip().endswith("of 2.0 MiB")
    listed = json.loads(run("tenant", "list", "--json").stdout)
    (found,) = (it for it in listed if it["name"] == cluster.tenant)
    assert found["state"] == "active"
    assert found["account"]["stored_bytes"] == 1 << 20
    assert found["account"]["metadata_limit_bytes"] == 2 << 20
    run("tenant", "limits", "nobody", expect=ExitCode.NOT_FOUND)


def test_doctor_warns_before_abandoned_groups_fill_a_tenants_share(
    small_store, new_tenant, tmp_path
):
    cluster, run = new_tenant(), runner(small_store, tmp_path / "context")
    cluster.topic("events", create=True, partitions=256)
    for number in range(20):
        cluster.streams.commit_offsets(f"start-{number}", {("events", it): 0 for it in range(256)})
    used_bytes = cluster.describe_tenant().account.metadata_bytes
    for factor, levels in ((2, []), (1.15, ["note"])):
        small_store.admin.set_tenant_limits(cluster.tenant, metadata_bytes=int(factor * used_bytes))
        findings = json.loads(run("doctor", "--json", expect=None).stdout)
        found = [it for it in findings if it["subject"] == f"tenant {cluster.tenant}"]
        assert [it["level"] for it in found] == levels
    assert "--offsets-retention" in found[0]["advice"]
