"""Sites of 0.4.0 beside sites of this build, and their upgrade."""

import random
import time
from contextlib import suppress

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.sites import content, replicated, two_sites, wait_for_replica
from tests.upgrade.release_cluster import BUILD_S
from tests.upgrade.release_site import ReleaseSite

pytestmark = [pytest.mark.heavy, pytest.mark.process, pytest.mark.timeout(BUILD_S + 600)]
DATA = random.Random(1).randbytes(5 << 20)
FILES = {str(size): DATA[:size] for size in (10, 5000, 300_000, len(DATA))}
BOTH = {"eu": ReleaseSite, "us": ReleaseSite}


def use_both(group, eu, us):
    home, away = replicated(eu, "v", FILES), us.volume("v")
    home.snapshot("b")
    away.put("written", DATA[1:])
    assert home.get("written") == DATA[1:]
    expected = content(home)
    assert content(away) == expected
    eu.sharing("v").move_home("us")
    away.snapshot("a")
    assert content(away) == content(home) == expected
    us.sharing("v").move_home("eu")
    assert [it.name for it in away.snapshots()] == ["v@b", "v@a"]
    assert content(us.volume("v@a")) == expected
    for force in (False, True):
        eu.sharing("v").unshare("us", force=force)
        wait_for("the drop", lambda: "v" not in us.volumes(), 60)
        eu.sharing("v").share("us", replica=True)
        wait_for_replica(eu.sharing("v"), "us")
    policies = group.clusters["eu"].admin.policies
    policies.set("local", store="region=eu")
    wait_for("the purge", lambda: not policies.list()[0].purging, 60)
    assert us.volumes() == []
    eu.delete_volume("v", force=True)


@pytest.mark.parametrize("released", ["eu", "us"])
def test_a_released_site_and_a_new_one_work_together(released):
    with two_sites({released: ReleaseSite}) as sites:
        use_both(*sites)


def test_released_and_new_members_of_one_site_keep_the_same_state():
    with two_sites(BOTH, metadata_nodes=3) as (group, eu, us):
        for cluster in group.clusters.values():
            cluster.upgrade(cluster.members[0])
        use_both(group, eu, us)
        ended_ms = time.time() * 1000
        for cluster in group.clusters.values():

            def has_compared(cluster=cluster):
                daemons = cluster.admin.status(with_jobs=True).daemon_jobs
                jobs = [job for it in daemons for job in it.jobs if job.name == "compare_states"]
                return any(job.last_run_at_ms > ended_ms + 3000 for job in jobs)

            cluster.admin.transfer_leader(1)
            wait_for("a comparison of the states", has_compared, 60)
            assert "differ" not in cluster.members[0].log_path.read_text()
            assert not [it for it in cluster.admin.status().problems if "differ" in str(it)]


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_a_replica_from_a_release_outlasts_the_pairing_of_a_rebuilt_home(is_upgraded):
    with two_sites(BOTH) as (group, eu, us):
        expected, there = content(replicated(eu, "v", FILES)), group.clusters["us"]
        group.rebuild("eu")
        there.admin.sites.remove("eu", force=True)
        if is_upgraded:
            there.upgrade(*there.members, there.gateways["site"])

            def is_raised():
                with suppress(holdfast.FailedPrecondition):
                    return there.admin.raise_level(11)

            wait_for("the level", is_raised, 60)
        group.pair("eu", "us")
        wait_for("the report", lambda: "is kept" in us.sharing("v").status().copies[0].problem, 60)
        if not is_upgraded:
            group.clusters["eu"].gateways["site"].kill()
            wait_for("the link", lambda: not there.admin.sites.list().peers[0].link.is_up, 60)
        us.sharing("v").promote(home_is_lost=True)
        assert content(us.volume("v")) == expected
