"""Changes of redundancy beside nearly full flash, and beside backups."""

import random

import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.metanode.backups import FILES, check_files, cluster, restore, run, used
from tests.support.patience import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.slow]
MIB = 1 << 20
DATA = random.Random(1).randbytes(MIB)
STORED = sum(map(len, FILES.values()))


def fill(client, redundancy, count):
    volume = client.volume("data", create=True, redundancy=redundancy)
    for number in range(count):
        volume.put(f"f{number}", DATA)
    return volume


def change(volume, redundancy):
    volume.update(redundancy=redundancy)
    wait_for("the change", lambda: not volume.info().reencoding, 120)


@pytest.mark.full
def test_a_change_without_room_is_refused_or_leaves_room_for_writers(tmp_path):
    with cluster(data_nodes=3, flash_mib=128) as local, local.connect(timeouts=PATIENT) as client:
        volume = fill(client, "single", 130)
        wait_for("the usage", lambda: sum(used(local)) >= 130 * MIB, 30)
        local.admin.backups.create(tmp_path / "backup")
        with pytest.raises(holdfast.HoldfastError, match="--force"):
            volume.update(redundancy="mirror:3")
        assert volume.info().redundancy == "single"
        volume.update(redundancy="mirror:3", force=True)
        wait_for("the pause", lambda: "has paused" in volume.info().reencoding.problem, 120)
        neighbor = client.volume("work", create=True, redundancy="mirror:3")
        for number in range(3):
            neighbor.put(f"n{number}", DATA)
        # The backup is older than the new copies, so it does not hold them.
        change(volume, "single")
        wait_for("the freed flash", lambda: sum(used(local)) < 150 * MIB, 120)
        assert all(volume.get(f"f{number}") == DATA for number in range(130))


@pytest.mark.full
def test_a_change_fits_because_it_frees_old_copies_as_it_goes():
    with cluster(data_nodes=3, flash_mib=128) as local, local.connect(timeouts=PATIENT) as client:
        capacity = sum(it.load.durable_capacity_bytes for it in local.admin.list_nodes().nodes)
        count = capacity // MIB // 4
        volume = fill(client, "mirror:2", count)
        wait_for("the usage", lambda: sum(used(local)) >= 2 * count * MIB, 30)
        change(volume, "mirror:3")
        assert all(volume.get(f"f{number}") == DATA for number in range(count))


@pytest.mark.full
def test_the_room_of_a_change_counts_snapshots_and_not_what_a_relative_has_copied():
    with cluster(data_nodes=3, flash_mib=128) as local, local.connect(timeouts=PATIENT) as client:
        volume = fill(client, "single", 60)
        clone = volume.clone("clone")
        change(volume, "mirror:3")
        wait_for("the usage", lambda: sum(used(local)) >= 240 * MIB, 30)
        change(clone, "mirror:3")
        wait_for("the freed flash", lambda: sum(used(local)) < 190 * MIB, 90)
        other = client.volume("other", create=True, redundancy="single")
        other.batch.put({f"f{number}": DATA for number in range(60)})
        other.snapshot("monday")
        other.batch.delete([f"f{number}" for number in range(60)])
        wait_for("the usage", lambda: sum(used(local)) >= 240 * MIB, 30)
        with pytest.raises(holdfast.FailedPrecondition, match="does not fit"):
            other.update(redundancy="mirror:3")


@pytest.mark.parametrize(
    "changes", [["mirror:3"], pytest.param(["mirror:3", "mirror:2"], marks=pytest.mark.full)]
)
def test_an_expired_backup_finds_the_files_that_were_reencoded(tmp_path, changes):
    with cluster(data_nodes=3) as local:
        with local.connect(timeouts=PATIENT) as client:
            volume = client.volume("data", create=True, redundancy="single")
            volume.batch.put(FILES)
            local.admin.backups.release(local.admin.backups.create(tmp_path / "backup").id)
            for redundancy in changes:
                change(volume, redundancy)
        copies = int(redundancy[-1])
        wait_for(
            "the deletion of the old copies",
            lambda: copies * STORED < sum(used(local)) < (copies + 0.5) * STORED,
            90,
        )
        restore(local, tmp_path / "backup")
        assert not local.admin.scan().lost
        with local.connect(timeouts=PATIENT) as client:
            check_files(client.volume("data"))
            run(local, "backup", "finish", "--yes")
            local.admin.backups.release(local.admin.status().backups[0].id)
            wait_for("the restored redundancy", lambda: sum(used(local)) < 1.3 * STORED, 120)
            check_files(client.volume("data"))
