"""A replica whose site has lost its chunks."""

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.sites import LAYOUT
from tests.support.metanode.backups import FILES, check_files
from tests.support.metanode.lost_disks import lose_disks
from tests.support.patience import PATIENT
from tests.support.sites.group import SiteGroup

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_lost_chunks_are_named_and_fetched_from_the_home_again():
    with SiteGroup(dict.fromkeys(("eu", "us"), holdfast.LocalLayout(**LAYOUT)), delay_s=0) as group:
        eu, us = group.clusters["eu"], group.clusters["us"]
        with eu.connect(timeouts=PATIENT) as home, us.connect(timeouts=PATIENT) as away:

            def at_us():
                return home.sharing("data").status().copy_at("us")

            volume = home.volume("data", create=True)
            volume.put("lost at both sites", FILES["f0"])
            home.sharing("data").share("us", replica=True)
            wait_for("the replica", lambda: at_us().has_replica, 60)
            lose_disks(eu, eu.data_nodes)
            volume.batch.put(FILES)
            wait_for("the other files", lambda: not at_us().lag_changes, 60)
            lose_disks(us, us.data_nodes)

            def lost():
                return [(it.volume, it.path, it.is_replica) for it in us.admin.scan().lost]

            wait_for("the rest", lambda: lost() == [("data", "lost at both sites", True)], 90)
            wait_for("the problem", lambda: "has lost chunks" in at_us().problem, 30)
            assert "has lost chunks" in away.sharing("data").status().copy_at("us").problem
            for fence_after in (600, 0):  # A problem of replication is no refusal of a change.
                copy = home.sharing("data").share("us", fence_after=fence_after).copy_at("us")
                assert copy.is_current
                assert not copy.is_refused
            volume.delete("lost at both sites")
            wait_for("its end", lambda: not lost() and not at_us().problem, 90)
            eu.gateways["site"].kill()

            def is_promoted():
                try:
                    return away.sharing("data").promote(home_is_lost=True)
                except holdfast.FailedPrecondition:
                    return None

            wait_for("the promotion", is_promoted, 90)
            check_files(away.volume("data"))
