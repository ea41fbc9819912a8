"""Read leases against changes that the home's leader makes, and against a change of that leader."""

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.sites import HASTY, LAYOUT, wait_for_lease
from tests.support.patience import PATIENT
from tests.support.sites.group import SiteGroup


@pytest.mark.full
def test_leases_hold_against_lifecycle_deletes_and_a_new_leader():
    layouts = {
        "eu": holdfast.LocalLayout(**LAYOUT, metadata_nodes=3, gc_grace_s=2),
        "us": holdfast.LocalLayout(**LAYOUT),
    }
    with (
        SiteGroup(layouts, delay_s=0.05) as sites,
        sites.clusters["eu"].connect(timeouts=PATIENT) as eu,
        sites.clusters["us"].connect(timeouts=HASTY) as us,
    ):
        home = eu.volume("files", create=True)
        eu.sharing("files").share("us")
        away = us.volume("files")
        home.put("a", b"0")
        home.objects.configure(lifecycle=[holdfast.LifecycleRule(expire_after_ms=15_000)])
        wait_for_lease(sites, lambda: away.exists("a"))
        assert away.exists("a")
        wait_for("the expiry", lambda: not home.exists("a"), 120)
        assert not away.exists("a")

        wait_for_lease(sites, lambda: away.exists("b"))
        sites.cut("us")
        sites.clusters["eu"].leader().stop()
        home.put("b", b"1")
        with pytest.raises(holdfast.Unavailable):
            away.exists("b")
