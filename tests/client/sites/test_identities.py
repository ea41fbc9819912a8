"""Only the real home drops a replica, and only the site that had a copy confirms its purge."""

import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.sites import (
    LAYOUT,
    exchange_directories,
    replicated,
    two_sites,
    wait_for_link_to_eu,
    wait_for_replica,
)
from tests.support.patience import PATIENT
from tests.support.sites.group import SiteGroup

pytestmark = pytest.mark.process
FILES = {"file": random.Random(4).randbytes(200_000)}


def test_data_goes_back_to_a_rebuilt_home():
    with two_sites() as (group, old, us):
        replicated(old, "records", FILES)
        group.clusters["eu"].admin.policies.set("local", store=["region=eu", "region=us"])
        exchange_directories(old, "us")
        group.rebuild("eu")
        group.clusters["us"].admin.sites.remove("eu", force=True)
        group.pair("eu", "us")
        with group.clusters["eu"].connect(timeouts=PATIENT) as eu:
            exchange_directories(eu, "us")
            with pytest.raises(holdfast.FailedPrecondition, match="holdfast volume promote"):
                us.volume("records")
            sharing = us.sharing("records")
            assert sharing.promote(home_is_lost=True).sites == ()
            assert eu.volumes() == [], "a namesake gets nothing by itself"
            sharing.share("eu", replica=True)
            sharing.move_home("eu")
            assert eu.volume("records").get("file") == FILES["file"]
        admin = group.clusters["eu"].admin
        (policy,) = admin.policies.list()
        assert (policy.rules[0].store, policy.purging) == (["region=eu", "region=us"], ["eu"])
        admin.sites.forget("eu")
        assert not admin.policies.list()[0].purging


@pytest.mark.full
def test_a_namesake_cannot_confirm_a_purge():
    with two_sites() as (group, eu, _):
        admin = group.clusters["eu"].admin
        assert replicated(eu, "records", FILES).info().home == "eu"
        group.rebuild("us")
        admin.sites.remove("us", force=True)
        group.pair("eu", "us")
        exchange_directories(eu, "us")
        status = admin.policies.set("local", "records", store=["site=eu", "site=us"])
        assert status.purging == ["us"], "the name is the new site's"
        status = admin.policies.set("local", "records", store="region=eu")
        assert status.purging == ["us"] and "holdfast site forget us" in status.problems[0]
        eu.sharing("records").unshare("us", force=True)
        eu.delete_volume("records", force=True)
        assert admin.policies.list()[0].purging == ["us"], "a tenant cannot end it"
        admin.sites.forget("us")
        assert not admin.policies.list()
        with pytest.raises(holdfast.NotFound, match="no purge waits"):
            admin.sites.forget("us")


@pytest.mark.full
def test_a_replica_goes_on_when_its_home_is_paired_again():
    with two_sites() as (group, eu, us):
        home = replicated(eu, "records", FILES)
        group.clusters["us"].admin.sites.remove("eu", force=True)
        home.put("later", b"later")
        group.pair("eu", "us")
        wait_for_replica(eu.sharing("records"), "us")
        assert us.volume("records").get("later") == b"later"


def test_an_unlinked_site_keeps_the_purge_unfinished(sites, clients, linked_tenant):
    tenant, eu, us = linked_tenant
    admin, policies = sites.clusters["us"].admin, sites.clusters["eu"].admin.policies
    replicated(eu, "records", FILES)
    admin.sites.unlink(tenant, "eu", force=True)
    policies.set(tenant, "records", store="region=eu")
    exchange_directories(clients["eu"], "us")
    assert (us.volumes(), policies.list(tenant)[0].purging) == (["records"], ["us"])
    admin.sites.link(tenant, "eu")
    wait_for("the purge", lambda: not policies.list(tenant)[0].purging, 60)
    assert us.volumes() == []


def test_a_forced_unshare_is_followed_up_by_the_next_home(sites, clients, shared):
    shared.sharing.share("us", replica=True)
    wait_for_replica(shared.sharing, "us")
    sites.cut("us")
    shared.sharing.unshare("us", force=True)
    shared.sharing.share("ap")
    shared.sharing.move_home("ap")
    policies = sites.clusters["ap"].admin.policies
    assert policies.set("local", shared.name, store=["site=ap", "site=eu"]).purging == ["us"]
    sites.heal()
    wait_for("the purge", lambda: not policies.list("local", shared.name)[0].purging, 60)
    assert shared.name not in clients["us"].volumes()


@pytest.mark.full
def test_a_promoted_replica_follows_up_the_purges_of_its_home(sites, clients, shared):
    for site in ("us", "ap"):
        shared.sharing.share(site, replica=True)
        wait_for_replica(shared.sharing, site)
    sites.cut("ap")
    sites.clusters["eu"].admin.policies.set("local", shared.name, store=["site=eu", "site=us"])
    exchange_directories(clients["eu"], "us")
    sites.cut("eu")
    wait_for_link_to_eu(sites, is_up=False)
    clients["us"].sharing(shared.name).promote(home_is_lost=True)
    policies = sites.clusters["us"].admin.policies
    assert policies.list("local", shared.name)[0].purging == ["ap"]
    sites.heal()
    wait_for("the purge", lambda: not policies.list("local", shared.name)[0].purging, 60)
    assert shared.name not in clients["ap"].volumes()


@pytest.mark.full
def test_a_removed_home_holds_up_nothing_and_gives_way_when_it_is_paired_again():
    with two_sites() as (group, eu, us):
        replicated(eu, "records", FILES)
        group.clusters["us"].admin.sites.remove("eu", force=True)
        assert us.sharing("records").promote(home_is_lost=True).sites == ()
        group.pair("eu", "us")
        wait_for("the fencing", lambda: eu.volumes() == ["records.diverged"], 60)
        assert us.volume("records").get("file") == FILES["file"]


def test_a_required_replica_is_deleted_with_its_volume(sites, linked_tenant):
    tenant, eu, us = linked_tenant
    policies = sites.clusters["eu"].admin.policies
    policies.set(tenant, replicas="region=us")
    try:
        for data in (b"first", b"second"):
            eu.volume("scratch", create=True).put("file", data)
            wait_for_replica(eu.sharing("scratch"), "us")
            assert us.volume("scratch").get("file") == data
            eu.delete_volume("scratch", force=True)
        wait_for("the drop", lambda: not us.volumes(), 60)
    finally:
        policies.clear(tenant)


def test_a_volume_that_is_no_longer_shared_is_an_ordinary_one(sites, clients, shared):
    shared.home.batch.put(FILES)
    shared.sharing.move_home("us")
    sharing = clients["us"].sharing(shared.name)
    sharing.unshare("eu")
    assert shared.away.info().home == ""
    assert f"local/{shared.name}" not in sites.clusters["us"].admin.sites.sharing()
    shared.away.put("copy", shared.away.get("file"))
    sharing.share("eu")
    assert clients["eu"].volume(shared.name).get("copy") == FILES["file"]


def test_files_stay_open_when_their_former_home_is_unshared(shared, clients):
    data = random.Random(5).randbytes(24 << 20)
    shared.home.put("file", data)
    with shared.away.open("file") as file:
        shared.sharing.move_home("us")
        clients["us"].sharing(shared.name).unshare("eu")
        assert file.read() == data


@pytest.mark.full
@pytest.mark.parametrize("is_required", [False, True])
def test_independent_volumes_stay_so_when_one_is_offered_to_the_other(is_required):
    with two_sites() as (group, eu, us):
        admin = group.clusters["eu"].admin
        homes = [replicated(eu, name, FILES) for name in ("kept", "deleted")]
        if is_required:
            admin.policies.set("local", replicas="region=us")
        admin.sites.remove("us", force=True)
        group.clusters["us"].admin.sites.remove("eu", force=True)
        promote_all(us, ["kept", "deleted"])
        us.volume("kept").put("file", b"us")
        us.delete_volume("deleted", force=True)
        for home in homes:
            home.put("file", b"eu")
        group.pair("eu", "us")

        def refusal():
            with pytest.raises(holdfast.FailedPrecondition) as refused:
                eu.sharing("kept").share("us", replica=True)
            return refused.value.message

        # A policy can offer the volume before the other site has linked the tenant.
        wait_for("the answer after the link", lambda: "is not linked" not in refusal(), 60)
        assert "independent volume" in refusal()
        eu.sharing("deleted").share("us", replica=True)
        wait_for_replica(eu.sharing("deleted"), "us")
        assert eu.volumes() == us.volumes() == ["deleted", "kept"]
        found = [site.volume(name).get("file") for site in (eu, us) for name in ("kept", "deleted")]
        assert found == [b"eu", b"eu", b"us", b"eu"]


@pytest.mark.full
def test_an_independent_volume_has_no_say_over_the_last_replica():
    names = ["kept", "offered", "deleted"]
    layouts = dict.fromkeys(("eu", "us", "ap"), holdfast.LocalLayout(**LAYOUT))
    with SiteGroup(layouts) as group, ExitStack() as stack:
        eu, us, ap = (
            stack.enter_context(it.connect(timeouts=PATIENT)) for it in group.clusters.values()
        )
        for name in names:
            replicated(eu, name, FILES)
            eu.sharing(name).share("ap", replica=True)
        group.clusters["eu"].admin.sites.remove("us", force=True)
        exchange_directories(eu, "ap")
        group.clusters["us"].admin.sites.remove("eu", force=True)
        promote_all(us, names)
        us.sharing("deleted").unshare("ap", force=True)
        us.delete_volume("deleted", force=True)
        exchange_directories(us, "ap")
        group.clusters["eu"].admin.policies.set("local", "offered", replicas="region=us")
        group.pair("eu", "us")
        for name in names:
            eu.volume(name).put("later", b"later")
            wait_for_replica(eu.sharing(name), "ap")
        exchange_directories(eu, "ap")
        group.clusters["eu"].stop()
        group.clusters["ap"].admin.sites.remove("eu", force=True)
        exchange_directories(us, "ap")
        promote_all(ap, names)
        assert [ap.volume(name).get("later") for name in names] == [b"later"] * 3


def promote_all(site, names):
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda name: site.sharing(name).promote(home_is_lost=True), names))
