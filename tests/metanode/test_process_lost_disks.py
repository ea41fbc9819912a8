"""Metadata nodes that come back with an empty disk, or with an old image of it."""

import shutil
import time
from contextlib import ExitStack

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_proto import meta_pb2 as meta
from tests.support.metanode.backups import FILES, check_files, cluster, problems, run, used
from tests.support.metanode.lost_disks import paused, state_of
from tests.support.metanode.member_processes import Members, wait_until
from tests.support.patience import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.slow]
RAFT = "tick_ms = 30"


def create_tenant(members, name):
    members.client().call("Admin", "CreateTenant", meta.CreateTenantRequest(name=name))


def wait_for_tenants(members, member, count):
    wait_until("the member's state", lambda: members.status_of(member).tenants == count)


def wait_for_problem(members, member, check, advice=""):
    """The advice changes as the member hears from its peers, which may still be starting."""

    def find():
        problems = members.status_of(member).problems
        return next((it for it in problems if it.check == check and advice in it.advice), None)

    return wait_until(f"{check} {advice}", find)


def grow(members):
    """Adds two members to a cluster of one, and returns them."""
    (founder,), later = list(members.members), [members.add(number) for number in (2, 3)]
    for member in later:
        member.start()
    wait_until(
        "three voters",
        lambda: sum(not it.learner for it in members.status_of(founder).members) == 3,
    )
    members.wait_applied(members.status_of(founder).applied_index)
    return later


def name_later_members(founder, later):
    setting = f"join = {[it.address for it in later]}\ninitial_members"
    founder.config.write_text(founder.config.read_text().replace("initial_members", setting))


@pytest.mark.parametrize("lost", [".", pytest.param("raft", marks=pytest.mark.full)])
def test_an_emptied_member_elects_no_outdated_one_and_then_rejoins(tmp_path, lost):
    with Members(tmp_path, 3, RAFT) as members:
        intact = members.leader()
        emptied, outdated = (it for it in members.members if it is not intact)
        members.wait_applied(members.status_of(intact).applied_index)
        outdated.kill()
        create_tenant(members, "acknowledged")
        intact.kill()
        emptied.kill()
        shutil.rmtree(emptied.data / lost)
        emptied.start()
        outdated.start()
        problem = wait_for_problem(members, emptied, "member_empty", "waits for a leader")
        assert f"member {emptied.id} has no log" in problem.found
        assert not members.status_of(outdated).leader_id
        intact.start()
        wait_for_tenants(members, emptied, 1)
        wait_for_tenants(members, outdated, 1)
        intact.kill()
        create_tenant(members, "with-its-vote")
        wait_for_tenants(members, emptied, 2)


@pytest.mark.full
def test_two_emptied_members_form_no_second_cluster(tmp_path):
    with Members(tmp_path, 3, RAFT) as members:
        create_tenant(members, "acknowledged")
        intact, *emptied = members.members
        wait_for_tenants(members, intact, 1)
        for member in members.members:
            member.kill()
        for member in emptied:
            shutil.rmtree(member.data)
            member.start()
        for member in emptied:
            wait_for_problem(members, member, "member_empty", intact.address)
        intact.start()
        wait_for_problem(members, intact, "member_empty_peer")
        assert not any(members.status_of(it).leader_id for it in members.members)
        assert members.status_of(intact).tenants == 1


@pytest.mark.full
def test_an_operator_forms_a_cluster_without_all_initial_members(tmp_path):
    members = Members(tmp_path, 3, RAFT)
    first, second, late = members.members
    try:
        first.start()
        second.start()
        assert "member bootstrap" in wait_for_problem(members, first, "member_empty").advice
        with holdfast.AdminClient(first.address, members.secret) as admin:
            admin.bootstrap()
            admin.create_tenant("first")
            with pytest.raises(holdfast.FailedPrecondition):
                admin.bootstrap()
        late.start()
        wait_for_tenants(members, late, 1)
    finally:
        members.__exit__()


@pytest.mark.full
@pytest.mark.parametrize("knows_later_ones", [True, False])
def test_the_emptied_founder_of_a_grown_cluster_rejoins_it(tmp_path, knows_later_ones):
    """Released configurations name no later members."""
    with Members(tmp_path, 1, RAFT) as members:
        (founder,) = members.members
        create_tenant(members, "acknowledged")
        later = grow(members)
        cluster_id = members.status_of(founder).cluster_id
        founder.kill()
        shutil.rmtree(founder.data)
        if knows_later_ones:
            name_later_members(founder, later)
        founder.start()
        wait_for_tenants(members, founder, 1)
        assert members.status_of(founder).cluster_id == cluster_id


@pytest.mark.full
@pytest.mark.parametrize("boots_first", [False, True])
def test_a_founder_does_not_lead_alone_from_an_image_of_before_the_growth(tmp_path, boots_first):
    with Members(tmp_path, 1, RAFT) as members:
        (founder,) = members.members
        create_tenant(members, "early")
        founder.stop()
        shutil.copytree(founder.data, tmp_path / "image")
        founder.start()
        later = grow(members)
        create_tenant(members, "acknowledged")
        for member in [founder, *later] if boots_first else [founder]:
            member.kill()
        shutil.rmtree(founder.data)
        shutil.move(tmp_path / "image", founder.data)
        name_later_members(founder, later)
        founder.start()
        if boots_first:
            request = meta.CreateTenantRequest(name="lost")
            with pytest.raises(holdfast.HoldfastError):
                members.client().call("Admin", "CreateTenant", request, deadline_s=5)
            for member in later:
                member.start()
        wait_for_tenants(members, founder, 2)
        assert not members.status_of(members.leader()).recovery.is_recovering


@pytest.mark.full
def test_a_founder_from_an_image_of_before_the_growth_elects_no_outdated_member(tmp_path):
    with Members(tmp_path, 1, RAFT) as members:
        (founder,) = members.members
        create_tenant(members, "early")
        founder.stop()
        shutil.copytree(founder.data, tmp_path / "image")
        founder.start()
        outdated, intact = grow(members)
        outdated.kill()
        create_tenant(members, "acknowledged")
        founder.kill()
        intact.kill()
        (outdated.data / "peers.json").unlink(missing_ok=True)  # It is stored only every second.
        shutil.rmtree(founder.data)
        shutil.move(tmp_path / "image", founder.data)
        name_later_members(founder, [outdated, intact])
        outdated.start()
        founder.start()
        wait_for_problem(members, founder, "member_empty")
        intact.start()
        wait_for_tenants(members, founder, 2)


@pytest.mark.full
def test_a_new_node_with_the_id_of_a_running_member_is_refused(tmp_path):
    with Members(tmp_path, 3, RAFT) as members:
        create_tenant(members, "first")
        twin = members.add(4)
        twin.config.write_text(twin.config.read_text().replace("id = 4", "id = 2"))
        twin.start()
        assert twin.wait()
        assert f"member 2 is running at {members.member(2).address}" in twin.log.read_text()
        assert twin.address not in [
            it.address for it in members.status_of(members.leader()).members
        ]


@pytest.mark.full
@pytest.mark.parametrize("count", [1, 3])
def test_emptied_members_form_no_new_cluster_if_one_has_backups(tmp_path, count):
    with cluster(metadata_nodes=count) as local:
        local.admin.backups.create(tmp_path / "holdfast-monday.hfb")
        with local.members[-1].config_path.open("a") as config:
            config.write(f'\n[backup]\ndirectory = "{tmp_path}"\n')
        for member in local.members:
            member.kill()
            shutil.rmtree(state_of(member))
        for member in local.members:
            member.start()
        wait_until("the alarm", lambda: "member_empty" in problems(local))
        wait_for("the cause", lambda: "has its backups" in run(local, "status", status=6), 60)
        assert not local.admin.status().cluster_id


def wait_for_scans(local, span_ms):
    end_ms = wait_until("a scan", local.admin.scan).summary.ended_at_ms + span_ms
    wait_for("further scans", lambda: local.admin.scan().summary.started_at_ms > end_ms, 60)


def recover_from(local, state):
    (member,) = local.members
    member.stop()
    shutil.rmtree(state_of(member))
    shutil.move(state, state_of(member))
    run(local, "member", "recover", "--config", member.config_path, "--force")
    member.start()
    wait_until("the reports", lambda: not local.admin.status().recovery.awaits_nodes)
    local.wait_for_nodes(1)
    run(local, "backup", "keep-keys", "--yes")


@pytest.mark.full
def test_an_old_image_of_the_only_member_deletes_nothing(tmp_path):
    with cluster() as local:
        (member,) = local.members
        with local.connect(timeouts=PATIENT) as client:
            volume = client.volume("data", create=True)
            volume.put("early", FILES["f0"])
            member.stop()
            shutil.copytree(state_of(member), tmp_path / "old")
            member.start()
            volume.batch.put(FILES)
        wait_for("a heartbeat", lambda: used(local)[0] > sum(map(len, FILES.values())), 60)
        member.stop()
        shutil.move(state_of(member), tmp_path / "new")
        shutil.move(tmp_path / "old", state_of(member))
        member.start()
        wait_until("the alarm", lambda: "metadata_rolled_back" in problems(local))
        assert "Old disk images" in run(local, "status", status=6)
        wait_for_scans(local, 7_000)  # two grace periods
        recover_from(local, tmp_path / "new")
        with local.connect(timeouts=PATIENT) as client:
            check_files(client.volume("data"))


@pytest.mark.full
def test_an_old_image_answers_no_tenant_until_an_operator_accepts_it(tmp_path):
    with cluster(down_after_ms=60_000) as local:
        (member,), (node,) = local.members, local.data_nodes

        def latest(timeouts):
            with local.connect(timeouts=timeouts) as client:
                return client.volume("data").get("latest")

        with local.connect(timeouts=PATIENT) as client:
            volume = client.volume("data", create=True)
            volume.put("latest", b"first")
            node.stop()  # The image takes the node for down.
            with paused(member):
                shutil.copytree(state_of(member), tmp_path / "old")
            node.start()
            local.wait_for_nodes(1)
            volume.put("latest", b"second")
            volume.batch.put(FILES)
        wait_for_scans(local, 2_000)
        node.pause()
        member.stop()
        shutil.rmtree(state_of(member))
        shutil.move(tmp_path / "old", state_of(member))
        member.start()
        local.wait_for_members()
        with pytest.raises(holdfast.HoldfastError, match="first hears the data nodes"):
            latest(holdfast.Timeouts(metadata_s=2))
        node.resume()
        wait_until("the alarm", lambda: {"metadata_rolled_back", "keys_off"} <= problems(local))
        wait_until("the reports", lambda: not local.admin.status().recovery.awaits_nodes)
        with pytest.raises(holdfast.HoldfastError, match="is an old image"):
            latest(holdfast.Timeouts(metadata_s=2))
        run(local, "backup", "finish", "--yes", "--keep-keys")
        assert latest(PATIENT) == b"first"


@pytest.mark.full
@pytest.mark.parametrize("restarts", [False, True])
def test_an_old_image_deletes_no_data_whose_commit_it_has_lost(tmp_path, restarts):
    """To the image, the data is garbage that is overdue when the data node comes back."""
    contents = [bytes([n]) * size for n, size in enumerate((3_000, 14_000, 60_000, 250_000, 2**20))]
    with cluster(down_after_ms=20_000) as local:
        (member,), (node,) = local.members, local.data_nodes
        with local.connect(timeouts=PATIENT) as client, ExitStack() as stack:
            volume = client.volume("data", create=True)
            file = holdfast.FileRef("file", volume.put("file", b"").inode)
            staged = [stack.enter_context(volume.posix.stage("file", it)) for it in contents]
            with paused(member):
                shutil.copytree(state_of(member), tmp_path / "old")
            volume.posix.update(file, [holdfast.FileWrite(None, it) for it in staged]).close()
        wait_for_scans(local, 7_000)
        node.kill() if restarts else node.pause()
        member.stop()
        shutil.move(state_of(member), tmp_path / "new")
        shutil.move(tmp_path / "old", state_of(member))
        member.start()
        local.wait_for_members()
        end_s = time.monotonic() + 1.5
        wait_until("time for garbage collection to begin", lambda: time.monotonic() > end_s)
        node.start() if restarts else node.resume()
        wait_until("the alarm", lambda: "metadata_rolled_back" in problems(local))
        wait_for_scans(local, 5_000)
        recover_from(local, tmp_path / "new")
        with local.connect(timeouts=PATIENT) as client:
            assert client.volume("data").get("file") == b"".join(contents)


@pytest.mark.full
def test_status_comes_from_the_leader_although_the_first_member_knows_none(tmp_path):
    with Members(tmp_path, 3, RAFT) as members:
        (tmp_path / "lonely").mkdir()
        others = Members(tmp_path / "lonely", 3, RAFT)
        shutil.copy(tmp_path / "secret", others.folder)
        lonely, leader = others.members[0], members.leader()
        lonely.start()
        try:
            wait_until("the lonely member", lonely.ready.exists)
            with holdfast.AdminClient([lonely.address, leader.address], members.secret) as admin:
                assert admin.status().leader_id
        finally:
            lonely.kill()
