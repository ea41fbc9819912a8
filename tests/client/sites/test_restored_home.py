"""A home that was restored from a backup leaves newer replicas as they are."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.client.sites import (
    LAYOUT,
    exchange_directories,
    replicated,
    two_sites,
    wait_for_replica,
)
from tests.support.metanode.backups import restore
from tests.support.patience import PATIENT
from tests.support.sites.group import SiteGroup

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


@pytest.mark.full
def test_replicas_that_the_backup_does_not_know_are_kept(tmp_path):
    names = ("cached", "unshared", "withdrawn")
    with SiteGroup(dict.fromkeys(("eu", "us"), holdfast.LocalLayout(**LAYOUT)), delay_s=0) as group:
        eu, us = group.clusters["eu"], group.clusters["us"]
        with eu.connect(timeouts=PATIENT) as home, us.connect(timeouts=PATIENT) as away:

            def wait_for_copy(client, name, condition):
                def holds():
                    with suppress(holdfast.NotFound):
                        copy = client.sharing(name).status().copy_at("us")
                        return copy and condition(copy)

                wait_for(f"the copy of {name}", holds, 60)

            volumes = [home.volume(name, create=True) for name in names]
            home.sharing("cached").share("us")
            home.sharing("withdrawn").share("us")
            home.sharing("withdrawn").unshare("us")
            eu.admin.backups.create(tmp_path / "backup")
            for name, volume in zip(names, volumes, strict=True):
                volume.put("later", b"x" * 50_000)
                for _ in range(5):  # The restored versions are lower than what `us` has seen.
                    home.sharing(name).share("us", replica=True, force=True)
                wait_for_copy(home, name, lambda copy: copy.has_replica and not copy.lag_changes)
            restore(eu, tmp_path / "backup")
            for name in names:
                wait_for_copy(away, name, lambda copy: "is kept" in copy.problem)
            for _ in range(8):  # Now the sharing's version is above the replica's.
                with suppress(holdfast.FailedPrecondition):
                    home.sharing("cached").share("us", force=True)
            wait_for_copy(home, "cached", lambda copy: "is kept" in copy.problem)
            away.sharing("withdrawn").unshare("us", force=True)
            for name in names[:2]:
                home.sharing(name).share("us", replica=True)
                wait_for_copy(home, name, lambda copy: "this replica is newer" in copy.problem)
            eu.gateways["site"].kill()
            wait_for("the lost link", lambda: not us.admin.sites.list().peers[0].link.is_up, 60)
            with ThreadPoolExecutor() as pool:
                list(pool.map(lambda it: away.sharing(it).promote(home_is_lost=True), names[:2]))
            for name in names[:2]:
                assert away.volume(name).get("later") == b"x" * 50_000
            with pytest.raises(holdfast.NotFound):
                away.volume("withdrawn")


@pytest.mark.full
def test_a_home_that_has_forgotten_its_move_is_reported(tmp_path):
    with SiteGroup(dict.fromkeys(("eu", "us"), holdfast.LocalLayout(**LAYOUT)), delay_s=0) as group:
        eu, us = group.clusters["eu"], group.clusters["us"]
        with us.connect(timeouts=PATIENT) as first_home:
            first_home.volume("data", create=True)
            sharing = first_home.sharing("data")
            sharing.share("eu", replica=True)
            wait_for("the replica", lambda: sharing.status().copy_at("eu").has_replica, 60)
            eu.admin.backups.create(tmp_path / "backup")
            sharing.move_home("eu")
            wait_for("the end of the move", lambda: sharing.status().copy_at("us").is_current, 60)
            restore(eu, tmp_path / "backup")
            wait_for(
                "the report",
                lambda: "not the home yet" in sharing.status().copy_at("us").problem,
                90,
            )


@pytest.mark.full
def test_a_restored_volume_whose_home_has_moved_away_becomes_read_only(tmp_path):
    with SiteGroup(dict.fromkeys(("eu", "us"), holdfast.LocalLayout(**LAYOUT)), delay_s=0) as group:
        eu = group.clusters["eu"]
        with eu.connect(timeouts=PATIENT) as home:
            home.volume("data", create=True).put("old", b"o")
            home.volume("other", create=True)
            eu.admin.backups.create(tmp_path / "backup")
            sharing = home.sharing("data")
            sharing.share("us", replica=True)
            wait_for("the replica", lambda: sharing.status().copy_at("us").has_replica, 60)
            sharing.move_home("us")
            home.volume("data").put("later", b"x")
        restore(eu, tmp_path / "backup")

        def is_reported():
            return any(
                it.check == "two_homes" and it.is_urgent for it in eu.admin.status().problems
            )

        wait_for("the report", is_reported, 90)
        with eu.connect(timeouts=holdfast.Timeouts(metadata_s=15, get_s=30)) as restored:
            with pytest.raises(holdfast.FailedPrecondition, match="site 'us' has a newer state"):
                restored.volume("data").put("split", b"x")
            with suppress(holdfast.Unavailable):  # The other site refuses it.
                restored.sharing("data").share("us")
            with pytest.raises(holdfast.FailedPrecondition, match="site 'us' has a newer state"):
                restored.volume("data").put("split", b"x")
            assert is_reported()
            restored.sharing("data").unshare("us", force=True)
            assert restored.volume("data").get("old") == b"o"
            restored.volume("other").put("new", b"x")
            restored.delete_volume("data", force=True)
            wait_for("the newer volume", lambda: "data" in restored.volumes(), 90)
            assert restored.volume("data").get("later") == b"x"
        wait_for("the end of the report", lambda: not is_reported(), 90)


@pytest.mark.full
def test_only_an_unshare_drops_a_replica_that_is_newer(tmp_path):
    names = ("kept", "discarded")
    with two_sites() as (group, home, away):
        eu = group.clusters["eu"]
        volumes = [replicated(home, name, {"old": b"o"}) for name in names]
        eu.admin.backups.create(tmp_path / "backup")
        for volume in volumes:
            volume.put("later", b"x" * 50_000)
            wait_for_replica(home.sharing(volume.name), "us")
        restore(eu, tmp_path / "backup")

        def are_refused():
            return all("is newer" in home.sharing(it).status().copies[0].problem for it in names)

        wait_for("the refusals", are_refused, 90)
        home.sharing("discarded").unshare("us")
        eu.admin.sites.remove("us", force=True)
        group.pair("eu", "us")
        exchange_directories(home, "us")
        assert away.volumes() == ["kept"]
        group.clusters["us"].admin.sites.remove("eu", force=True)
        away.sharing("kept").promote(home_is_lost=True)
        assert away.volume("kept").get("later") == b"x" * 50_000
