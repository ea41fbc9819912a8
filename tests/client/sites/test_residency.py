"""Residency policies. The volume's home is `eu`, and each site has the label `region=NAME`."""

import json

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.command_runner import ExitCode
from tests.support.client.sites import wait_for_lease, wait_for_replica
from tests.support.patience import PATIENT

DATA = bytes(range(256)) * 1024


@pytest.fixture
def eu(sites):
    return sites.clusters["eu"]


def set_and_purge(site, volume, **selectors):
    site.admin.policies.set(site.tenant, volume, **selectors)
    wait_for("the purge", lambda: not site.admin.policies.list(site.tenant, volume)[0].purging, 60)


def has_volume(client, name):
    return name in client.volumes()


def test_tightening_purges_a_site_and_says_when_that_is_done(sites, clients, shared, eu, run_at):
    shared.home.put("file", DATA)
    shared.sharing.share("us", replica=True)
    assert shared.away.get("file") == DATA
    sites.cut("us")
    words = ("policy", "set", eu.tenant, "--volume", shared.name, "--store", "region=eu")
    result = run_at("eu", *words, "--wait", "0", expect=ExitCode.UNAVAILABLE)
    assert "site us has not confirmed the purge" in result.output
    (listed,) = (
        policy
        for policy in json.loads(run_at("eu", "policy", "list", "--json").stdout)
        if policy["volume"] == shared.name
    )
    assert listed["purging"] == ["us"]
    sites.heal()
    assert "purge complete" in run_at("eu", *words).stdout
    assert not has_volume(clients["us"], shared.name)
    with pytest.raises(holdfast.NotFound):
        shared.away.get("file")

    with pytest.raises(holdfast.PermissionDenied, match=r"reading at region=eu.*has region=us"):
        shared.sharing.share("us")

    def refusals():
        records = eu.admin.audit.records(action="ShareVolume", outcome="denied")
        return [record for record in records if shared.name in record.detail]

    wait_for("the audit record", refusals, 60)
    explained = run_at("eu", "policy", "explain", eu.tenant, "--volume", shared.name).stdout
    assert "eu may store" in explained and "us may not read" in explained
    run_at("eu", "policy", "clear", eu.tenant, "--volume", shared.name)
    shared.sharing.share("us")


def test_a_site_loses_its_replica_and_then_its_cache(sites, clients, shared, eu):
    shared.home.put("file", DATA)
    shared.sharing.share("us", replica=True)
    wait_for_replica(shared.sharing, "us")
    set_and_purge(eu, shared.name, store="region=eu", cache="region=us")
    assert not clients["us"].sharing(shared.name).status().copy_at("us").has_replica
    for forbidden in (shared.sharing.move_home, lambda to: shared.sharing.share(to, replica=True)):
        with pytest.raises(holdfast.PermissionDenied, match="may not store"):
            forbidden("us")
    wait_for_lease(sites, lambda: shared.away.get("file"))

    set_and_purge(eu, shared.name, store="region=eu", read="*")
    with sites.clusters["us"].connect(timeouts=PATIENT) as client:
        away, before = client.volume(shared.name), sites.link_bytes("us", "eu")
        assert away.get("file") == DATA
        assert sites.link_bytes("us", "eu") - before > len(DATA), "the cache was emptied"
        before = sites.link_bytes("us", "eu")
        for _ in range(20):
            away.stat("file")
        assert sites.link_bytes("us", "eu") - before > 2000, "every read asks the home"
        away.put("written", DATA)
    assert shared.home.get("written") == DATA


def test_clones_snapshots_and_copies_do_not_escape_a_rule(clients, shared, eu):
    shared.home.put("file", DATA)
    snapshot = shared.home.snapshot("before")
    earlier = shared.home.clone(f"{shared.name}-earlier")
    status = eu.admin.policies.set(eu.tenant, shared.name, store="region=eu")
    assert f"its clone {earlier.name!r} has no policy" in status.problems[0]
    for index, source in enumerate((shared.home, snapshot)):
        clone = source.clone(f"{shared.name}-clone{index}")
        with pytest.raises(holdfast.PermissionDenied, match="may not read"):
            clients["eu"].sharing(clone.name).share("us")
        clone.copy("file", "copy", source_volume=source)
        with pytest.raises(holdfast.PermissionDenied, match="no residency policy as strict"):
            earlier.copy("file", "copy", source_volume=source)
    shared.home.copy("file", "from a looser volume", source_volume=earlier)

    def refusals():
        records = eu.admin.audit.records(outcome="denied")
        return [each for each in records if f"copy from volume {shared.name!r}" in each.detail]

    wait_for("the audit record", refusals, 60)


@pytest.mark.parametrize("caller", ["eu", "us"])
def test_a_copy_between_sites_does_not_escape_a_rule(clients, shared, eu, caller):
    shared.home.put("file", DATA)
    shared.home.snapshot("before")
    abroad = clients["us"].volume(f"{shared.name}-abroad", create=True)
    clients["us"].sharing(abroad.name).share("eu")
    target = clients[caller].volume(abroad.name)
    target.copy("file", "allowed", source_volume=clients[caller].volume(shared.name))
    selectors = {"store": "region=eu", "read": ["region=eu", "region=us"]}
    set_and_purge(eu, shared.name, **selectors)

    def is_refused(copy):
        try:
            copy()
        except holdfast.PermissionDenied as error:
            return "no residency policy as strict" in error.message
        return False

    live = clients[caller].volume(shared.name)
    wait_for(
        "the rule", lambda: is_refused(lambda: target.copy("file", "a", source_volume=live)), 60
    )
    uploads = target.objects.uploads
    upload = uploads.create("b").id
    for volume in (live, clients[caller].volume(f"{shared.name}@before")):
        source = holdfast.CopySource(volume.objects, "file")
        assert is_refused(lambda: target.copy("file", "b", source_volume=volume))  # noqa: B023
        assert is_refused(lambda: target.objects.copy(source, "b"))  # noqa: B023
        assert is_refused(lambda: uploads.copy_part(source, 0, 10, "b", upload, 1))  # noqa: B023
    assert not abroad.exists("b")


def test_the_report_names_the_earlier_clones_that_a_purge_leaves(clients, shared, eu, run_at):
    child = shared.home.clone(f"{shared.name}-child")
    grandchild = child.clone(f"{shared.name}-grandchild")
    moved = shared.home.clone(f"{shared.name}-moved")
    clients["eu"].sharing(grandchild.name).share("us")
    clients["eu"].sharing(moved.name).share("ap")
    clients["eu"].sharing(moved.name).move_home("ap")

    words = ("policy", "set", eu.tenant, "--volume", shared.name, "--store", "region=eu")
    told = run_at("eu", *words).output

    assert f"{child.name!r} has no policy as strict: set" in told
    assert f"{grandchild.name!r} has no policy as strict, and is at site us" in told
    assert f"{moved.name!r} has no policy as strict, and is at site ap" in told
    assert "does not cover clones" in told and f"copy of volume {shared.name}\n" in told
    set_and_purge(eu, grandchild.name, store="region=eu")
    assert grandchild.name not in run_at("eu", *words).output


def test_a_tenants_policy_follows_a_volume_to_its_next_home(clients, shared, eu):
    eu.admin.policies.set(eu.tenant, store=["region=eu", "region=us"])
    try:
        shared.sharing.move_home("us")
    finally:
        eu.admin.policies.clear(eu.tenant)
    with pytest.raises(holdfast.PermissionDenied, match="the tenant's policy at site 'eu'"):
        clients["us"].sharing(shared.name).share("ap")


def test_a_former_home_is_purged_by_the_next_one(sites, clients, shared):
    shared.home.put("file", DATA)
    shared.sharing.move_home("us")
    set_and_purge(sites.clusters["us"], shared.name, store="site=us")
    assert not has_volume(clients["eu"], shared.name)
    assert shared.away.get("file") == DATA


def test_relabelling_a_site_applies_the_policy_again(sites, clients, shared, eu):
    set_and_purge(eu, shared.name, store="region=eu", cache="region=us")
    sites.clusters["us"].admin.sites.update("us", labels={"tier": "gold"})
    assert not eu.admin.policies.explain(eu.tenant, shared.name, "us")[0].is_allowed
    eu.admin.sites.update("us", labels={"tier": "gold"})
    set_and_purge(eu, shared.name, store="region=eu", cache="region=us,tier=gold")
    assert has_volume(clients["us"], shared.name)
    eu.admin.sites.update("us", labels={"tier": ""})
    wait_for("the purge", lambda: not has_volume(clients["us"], shared.name), 60)


def test_a_required_replica_is_made_and_kept(shared, eu):
    status = eu.admin.policies.set(eu.tenant, shared.name, replicas=["region=ap", "region=mars"])
    assert any("region=mars: link a site" in problem for problem in status.problems)
    wait_for_replica(shared.sharing, "ap")
    assert shared.sharing.status().copy_at("ap").role == "replica"
    with pytest.raises(holdfast.PermissionDenied, match="requires a replica"):
        shared.sharing.unshare("ap")


@pytest.mark.parametrize(
    ("selectors", "error", "message"),
    [
        ({}, holdfast.InvalidArgument, "1 to 16 selectors"),
        ({"store": "eu"}, holdfast.InvalidArgument, "not a selector"),
        ({"store": "region=eu,region=us"}, holdfast.InvalidArgument, "several selectors"),
        ({"store": "region=us"}, holdfast.FailedPrecondition, "must let this site store"),
    ],
)
def test_a_policy_that_cannot_hold_is_refused(eu, selectors, error, message):
    with pytest.raises(error, match=message):
        eu.admin.policies.set(eu.tenant, **selectors)
    assert all(policy.volume for policy in eu.admin.policies.list())


@pytest.mark.full
def test_a_site_cannot_give_itself_a_label_when_it_pairs(eu):
    with holdfast.local(arena_mib=64, flash_mib=0, serve=["site"]) as other:
        other.admin.sites.init("other", other.gateway_address("site"), {"region": "eu"})
        try:
            (peer,) = other.admin.sites.add(eu.admin.sites.token()).peers
            (listed,) = (it for it in eu.admin.sites.list().peers if it.info.name == "other")
            assert not peer.info.labels and not listed.info.labels
        finally:
            eu.admin.sites.remove("other")
