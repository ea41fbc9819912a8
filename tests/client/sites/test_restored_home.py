"""A home that was restored from a backup leaves newer replicas as they are."""

import pytest

import holdfast
from bench.sites.group import SiteGroup
from holdfast.local_cluster.waiting import wait_for
from tests.client.sites.conftest import LAYOUT
from tests.metanode.test_process_backups import restore
from tests.patience import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_a_newer_replica_stops_replication_and_can_be_promoted(tmp_path):
    with SiteGroup(dict.fromkeys(("eu", "us"), holdfast.LocalLayout(**LAYOUT)), delay_s=0) as group:
        eu, us = group.clusters["eu"], group.clusters["us"]
        with eu.connect(timeouts=PATIENT) as home, us.connect(timeouts=PATIENT) as away:

            def at_us():
                return home.sharing("data").status().copy_at("us")

            volume = home.volume("data", create=True)
            home.sharing("data").share("us", replica=True)
            wait_for("the replica", lambda: at_us().has_replica, 60)
            eu.admin.backups.create(tmp_path / "backup")
            volume.put("later", b"x" * 50_000)
            wait_for("the later file", lambda: not at_us().lag_changes, 60)
            restore(eu, tmp_path / "backup")
            wait_for("the refusal", lambda: "this replica is newer" in at_us().problem, 90)
            eu.gateways["site"].kill()

            def is_cut_off():
                return not any(peer.link.is_up for peer in us.admin.sites.list().peers)

            wait_for("the lost link", is_cut_off, 60)
            away.sharing("data").promote(home_is_lost=True)
            assert away.volume("data").get("later") == b"x" * 50_000
