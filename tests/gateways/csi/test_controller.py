"""Claims, snapshots and clones."""

import pytest

from holdfast_cli.exit_codes import ExitCode
from holdfast_gateways.csi.mount_keys import MountKeys
from holdfast_gateways.csi.names import Names
from tests.support.client.command_runner import run_with
from tests.support.csi.driver import MIB, capability, refused

pytestmark = [pytest.mark.process, pytest.mark.programs]
CLAIMS, SNAPSHOTS = Names("csi.holdfast", "claim"), Names("csi.holdfast", "snapshot")


def test_the_names_of_earlier_releases_are_recognized():
    assert CLAIMS.of("pvc-1") == "pvc-1-bad783ce9508"
    assert SNAPSHOTS.of("snapshot-1") == "snapshot-1-d3d910c166f1"


def test_a_claim_is_a_volume_whose_quota_only_grows(controller, library):
    name = controller.claim(name="Any name/" * 14)
    assert controller.claim(name="Any name/" * 14) == name
    with refused("ALREADY_EXISTS"):
        controller.claim(2 * MIB, name="Any name/" * 14)
    assert library.volume(name).info().quota_bytes == MIB
    for size in (3 * MIB, 2 * MIB):
        wanted = {"required_bytes": size}
        grown = controller.ControllerExpandVolume(volume_id=name, capacity_range=wanted)
        assert grown.capacity_bytes == library.volume(name).info().quota_bytes == 3 * MIB


def test_claims_snapshots_and_clones_outlive_each_other(controller, library):
    before, base = library.volumes(), controller.claim()
    library.volume(base).put("file", b"first" * 1000)
    snapshot = controller.snapshot(base)
    assert (snapshot.source_volume_id, snapshot.size_bytes) == (base, 5000)
    library.volume(base).put("file", b"second")
    of_base = {"name": "cloned", "volume_content_source": {"volume": {"id": base}}}
    cloned = controller.claim(**of_base)
    controller.DeleteVolume(id=base)
    assert controller.claim(**of_base) == cloned
    (listed,) = controller.ListSnapshots(source_volume_id=base).entries
    assert listed.snapshot == snapshot

    source = {"snapshot": {"id": snapshot.snapshot_id}}
    with refused("OUT_OF_RANGE", "5000 bytes"):
        controller.claim(4999, volume_content_source=source)
    restored = controller.claim(2 * MIB, volume_content_source=source)
    for _ in range(2):
        controller.DeleteSnapshot(id=snapshot.snapshot_id)
    assert library.volume(restored).get("file") == b"first" * 1000
    assert library.volume(restored).info().quota_bytes == 2 * MIB
    assert library.volume(cloned).get("file") == b"second"
    for name in (base, cloned, restored):
        controller.DeleteVolume(id=name)
    assert library.volumes() == before


def test_a_retry_completes_a_half_done_call_and_undoes_nothing(controller, library):
    volume = library.volume(CLAIMS.of("half"), create=True, quota_bytes=MIB)
    controller.claim(name="half", parameters={"mode": "2770", "uid": "7", "gid": "8"})
    root = volume.stat("")
    assert (root.mode, root.uid, root.gid) == (0o2770, 7, 8)
    volume.set_attributes("", mode=0o700)
    controller.claim(name="half")
    assert volume.stat("").mode == 0o700

    volume.clone(SNAPSHOTS.of("half"))
    assert not controller.ListSnapshots(source_volume_id=volume.name).entries
    snapshot = controller.snapshot(volume.name, "half")
    assert library.volume(snapshot.snapshot_id).is_snapshot
    assert controller.snapshot(volume.name, "half") == snapshot


def test_the_driver_deletes_only_what_it_has_made(controller, library):
    own = library.volume(controller.claim())
    holder = controller.snapshot(own.name).snapshot_id.partition("@")[0]
    lookalikes = ("pvc-by-hand", f"{own.name}-copy", Names("other", "claim").of("pvc-1"))
    for name in (holder, *(own.clone(it).name for it in lookalikes)):
        with refused("FAILED_PRECONDITION", "did not make"):
            controller.DeleteVolume(id=name)
        assert name in library.volumes()

    by_hand = own.snapshot("csi").name
    assert controller.ListSnapshots(snapshot_id=by_hand).entries[0].snapshot.ready_to_use
    for name in (by_hand, own.name):
        with refused("FAILED_PRECONDITION", "did not take"):
            controller.DeleteSnapshot(id=name)
    with refused("FAILED_PRECONDITION", "outside Kubernetes"):
        controller.DeleteVolume(id=own.name)
    controller.claim(volume_content_source={"snapshot": {"id": by_hand}})


def test_a_snapshot_stays_while_its_holder_has_others(controller, library):
    snapshot = controller.snapshot(controller.claim()).snapshot_id
    holder = library.volume(snapshot.partition("@")[0])
    holder.snapshot("mine")
    with refused("FAILED_PRECONDITION", "outside Kubernetes"):
        controller.DeleteSnapshot(id=snapshot)
    holder.delete_snapshot("mine")
    controller.DeleteSnapshot(id=snapshot)
    assert holder.name not in library.volumes()


def test_a_snapshot_beyond_the_quota_fails_for_good(served, controller, library):
    library.volume(name := controller.claim()).put("file", bytes(100_000))
    served.admin.set_volume_quota(served.tenant, quota_bytes=1)
    try:
        with refused("FAILED_PRECONDITION", "quota"):
            controller.snapshot(name)
    finally:
        served.admin.set_volume_quota(served.tenant, quota_bytes=0)


def test_deleting_a_claim_revokes_the_keys_of_lost_nodes(controller, library, tmp_path):
    name, lost = controller.claim(), MountKeys(library, "lost", tmp_path / "id")
    lost.create(name, "/a", read_only=False)
    other = lost.create(controller.claim(), "/b", read_only=False)
    by_hand = library.keys.create(volumes=[name])
    controller.DeleteVolume(id=name)
    assert [it.id for it in lost.list()] == [other.id]
    assert by_hand.id in [it.id for it in library.keys.list()]


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"parameters": {"replicas": "3"}}, "'replicas' is unknown"),
        ({"parameters": {"mode": "rwx"}}, "mode is 'rwx'"),
        ({"parameters": {"uid": "-1"}}, "uid is '-1'"),
        ({"parameters": {"redundancy": "raid"}}, "raid"),
        ({"size": -1}, "negative"),
        ({"volume_capabilities": [{"block": {}}]}, "volumeMode Filesystem"),
        ({"volume_capabilities": [capability("ro,log=mount.log")]}, "'log' is not valid"),
        ({"volume_capabilities": [capability("timeout=11m")]}, "1s to 10m"),
    ],
)
def test_a_bad_claim_is_explained_and_creates_nothing(controller, library, fields, words):
    before = library.volumes()
    with refused("INVALID_ARGUMENT", words):
        controller.claim(**fields)
    assert library.volumes() == before


def test_the_command_refuses_an_access_key(served, library, tmp_path):
    (tmp_path / "key").write_text(library.keys.create().token)
    options = f"--address={served.address}", f"--key=file:{tmp_path}/key", f"--socket={tmp_path}/s"
    done = run_with({}, "csi", "controller", *options, expect=ExitCode.USAGE)
    assert "the tenant's own API key" in done.output
