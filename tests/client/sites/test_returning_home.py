"""A home returns after it was cut off or down, and its replica may have been promoted."""

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from tests.support.client.sites import (
    FENCE_S,
    HASTY,
    answered,
    expect_unavailable,
    wait_for_link_to_eu,
    wait_for_replica,
)


def promote_us(sites, shared, clients, fence_after):
    shared.home.put("replicated", b"at every site")
    shared.sharing.share("us", replica=True, fence_after=fence_after)
    wait_for_replica(shared.sharing, "us")
    sites.cut("eu")
    shared.home.put("lost", b"only at the old home")
    wait_for_link_to_eu(sites, is_up=False)
    clients["us"].sharing(shared.name).promote(home_is_lost=True)


@pytest.mark.full
def test_it_follows_a_home_that_has_moved_on_to_a_third_site(sites, shared, clients):
    shared.sharing.share("ap")
    promote_us(sites, shared, clients, fence_after=FENCE_S)
    clients["us"].sharing(shared.name).move_home("ap")
    sites.heal()

    shared.home.put("after", b"forwarded")

    assert shared.sharing.status().home == "ap"
    assert [entry.path for entry in shared.away.list()] == ["after", "replicated"]


def test_no_purge_is_complete_while_it_keeps_a_forbidden_copy(sites, shared, clients, run_at):
    shared.sharing.share("ap")
    shared.home.snapshot("one")
    promote_us(sites, shared, clients, fence_after=None)
    shared.home.put("late", b"a home that is only cut off keeps serving")
    eu, us, ap = (sites.clusters[site] for site in ("eu", "us", "ap"))
    name, stores = f"{shared.name}.diverged", ["site=us", "site=ap"]
    assert "eu" in us.admin.policies.set(us.tenant, shared.name, store=stores).purging
    sites.heal()
    wait_for("the drop", lambda: shared.name not in clients["eu"].volumes(), 60)
    wait_for(
        "its report", lambda: not clients["us"].sharing(shared.name).status().copy_at("eu"), 60
    )

    words = ("policy", "set", us.tenant, "--volume", shared.name, "--store", stores[0], "--store")
    told = run_at("us", *words, stores[1], expect=ExitCode.FAILED).output
    assert f"site 'eu' keeps {name!r}" in told and f"holdfast volume delete {name}" in told
    assert "purge complete" not in told
    kept = clients["eu"].volume(name)
    for volume in (kept, clients["eu"].volume(f"{name}@one")):
        with pytest.raises(holdfast.PermissionDenied, match="--read site=eu"):
            volume.get("replicated")
    with pytest.raises(holdfast.FailedPrecondition, match="cannot be shared or cloned"):
        clients["eu"].sharing(name).share("ap")
    with pytest.raises(holdfast.FailedPrecondition, match="cannot be shared or cloned"):
        kept.clone(f"{shared.name}-escaped")

    sites.cut("eu")
    clients["us"].sharing(shared.name).move_home("ap")
    status = ap.admin.policies.set(ap.tenant, shared.name, store=stores, read="site=eu")
    assert status.purging == status.diverged == ["eu"], "the next home knows without asking"
    clients["ap"].sharing(shared.name).unshare("us")
    with pytest.raises(holdfast.FailedPrecondition, match=f"site 'eu' keeps {name!r}"):
        clients["ap"].delete_volume(shared.name, force=True)
    eu.admin.policies.clear(eu.tenant, name)  # As if the home were gone.
    assert kept.get("replicated") == b"at every site"
    sites.heal()

    def has_new_rule():
        return any(it.rules[0].read for it in eu.admin.policies.list(eu.tenant, name))

    wait_for("the home's rule", has_new_rule, 60)
    assert kept.get("lost") == b"only at the old home"
    with pytest.raises(holdfast.PermissionDenied, match="no residency policy as strict"):
        clients["eu"].volume(f"{name}-2", create=True).copy("lost", "lost", source_volume=kept)

    clients["eu"].delete_volume(name, force=True)

    wait_for("the purge", lambda: not ap.admin.policies.list(ap.tenant, shared.name)[0].purging, 60)


@pytest.mark.full
def test_a_home_that_was_down_waits_for_its_replicas(sites, shared, clients, run_at):
    eu = clients["eu"]
    promoted, kept, vouched = names = shared.name, f"{shared.name}-kept", f"{shared.name}-vouched"
    for name in names:
        eu.volume(name, create=True).put("file", b"old")
        assert eu.sharing(name).share("us", replica=True).copy_at("us").role == "replica"
        wait_for_replica(eu.sharing(name), "us")
    unreplicated = eu.volume(f"{shared.name}-cached", create=True)
    eu.sharing(unreplicated.name).share("us")
    (member,) = sites.clusters["eu"].members
    with sites.clusters["eu"].connect(timeouts=HASTY) as hasty:
        old = answered(lambda: hasty.volume(promoted))
        member.pause()
        try:
            sites.cut("eu")
            wait_for_link_to_eu(sites, is_up=False)
            told = run_at("us", "volume", "promote", promoted, "--yes").stdout
            shared.away.put("file", b"new")
        finally:
            member.resume()

        assert "If eu is only cut off" in told
        expect_unavailable(lambda: old.get("file"), "was down")
        expect_unavailable(lambda: old.put("file", b"a second writer"), "was down")
    unreplicated.put("file", b"served")
    run_at("eu", "volume", "share", vouched, "--site", "us", "--force")
    eu.volume(vouched).put("file", b"served")
    assert "replica at 'us', which may have been promoted" in eu.sharing(kept).status().problem

    sites.heal()

    eu.volume(kept).put("file", b"served")
    assert shared.home.get("file") == b"new"
    assert eu.volume(f"{promoted}.diverged").get("file") == b"old"
