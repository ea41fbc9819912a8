"""The faults after which the cluster must have lost nothing."""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random

import lmdb

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.namespace.rows import INODE
from tests.chaos.recovery.scene import BLOCKS, KEYS, Scene, require
from tests.chaos.recovery.user import CODED, LIFETIME_S, REPLICATED
from tests.chaos.world import HEAL_DEADLINE_S
from tests.support.patience import PATIENT

_DAY_S = 86_400
_JUMPS_S = (3_600, 8 * _DAY_S, 30 * _DAY_S)
"""An unfinished upload expires after seven days."""
_JUMP_LASTS_S = 3.0
_TIME_SLACK_S = 60
_INLINE_BYTES = 1_000
_TOMBSTONE_AGE_S = 32.0
"""Tombstones are collected from an age of 30 s on."""
_SURVEY_S = 3.0


def jump_clock(scene: Scene, random: Random, *, of_member: bool, sign: int) -> None:
    """Nothing may expire early, and afterwards the cluster's time must be right again."""
    home, user = scene.home, scene.user
    daemon = random.choice(home.members if of_member else home.data_nodes)
    shift_s, leads_first = sign * random.choice(_JUMPS_S), random.random() < 0.5
    path, part = user.new_name("upload"), random.randbytes(50_000)
    upload = user.volumes[CODED].create_upload(path)
    upload.put_part(1, part)
    old_key = scene.cluster.keys.create(expires_in=LIFETIME_S)
    volume = scene.hasty.volume(CODED)
    during = {user.new_name("during"): random.randbytes(50_000) for _ in range(3)}
    if of_member and leads_first:
        _make_leader(scene, daemon)
    scene.note(f"shift the clock of {daemon.name} by {shift_s} s")
    with scene.clock.shifted(daemon.pid, shift_s):
        if of_member and not leads_first:
            with suppress(holdfast.HoldfastError):
                home.admin.transfer_leader(home.members.index(daemon) + 1)
        for name, content in during.items():
            end_s = scene.now() + _JUMP_LASTS_S / len(during)
            with suppress(holdfast.HoldfastError):
                volume.put(name, content)
            scene.hold(end_s - scene.now())
        wait_for(f"a look of {daemon.name} at its clock", scene.clock.was_read, HEAL_DEADLINE_S)
    scene.heal(home)
    try:
        upload.complete()
        for key in (old_key, scene.cluster.keys.create(expires_in=900)):
            with holdfast.connect(home.address, key=key.token, timeouts=PATIENT) as limited:
                limited.volume(CODED).put(path, limited.volume(CODED).get(path))
    except (holdfast.NotFound, holdfast.Expired, holdfast.Unauthenticated) as error:
        require(False, "expired_early", f"an upload or a key is gone: {error!r}")
    user.model.trees[CODED][path] = part
    for name, content in during.items():
        before_s = time.time()
        stamp_s = user.put(CODED, name, content).mtime_ns / 1e9
        is_right = before_s - _TIME_SLACK_S < stamp_s < time.time() + _TIME_SLACK_S
        require(is_right, "wrong_time", f"a new file's time is off by {stamp_s - before_s:.0f} s")
    require(home.admin.status().backups, "expired_early", "the backup is no longer kept")


def flip_bit(scene: Scene, random: Random) -> None:
    """Damages an inline file in a stopped member's store, and then reads it from that member."""
    home, path = scene.home, scene.user.new_name("inline")
    index, content = random.randrange(len(home.members)), random.randbytes(_INLINE_BYTES)
    member, address = home.members[index], home.address.split(",")[index]
    offset, bit = random.randrange(_INLINE_BYTES // 4, _INLINE_BYTES * 3 // 4), random.randrange(8)
    older = wait_for("the member's store", partial(_rows, member), HEAL_DEADLINE_S)
    suffix = INODE + scene.user.put(CODED, path, content).inode.to_bytes(8, "big")

    def new_row() -> bytes | None:
        """Values may be encrypted, so the file's row is found by its key and size."""
        keys = [key for key, value in _rows(member).items() if len(value) >= _INLINE_BYTES]
        return next((key for key in keys if key.endswith(suffix) and key not in older), None)

    key = wait_for("the file's row", new_row, HEAL_DEADLINE_S)
    member.stop()
    scene.note(f"flip bit {bit} of byte {offset} of a row of {member.name}")
    with lmdb.open(_store(member), map_size=1 << 30) as store, store.begin(write=True) as writing:
        damaged = bytearray(writing.get(key, b""))
        damaged[offset] ^= 1 << bit
        writing.put(key, bytes(damaged))
    member.start()
    scene.heal(home)

    def read() -> None:
        with holdfast.connect(address, tenant=home.tenant, key=home.key, timeouts=PATIENT) as it:
            found = it.volume(CODED).get(path)
        require(found == content, "wrong_bytes", f"{member.name} serves the flipped bit of {path}")

    def damage() -> object:
        member.check_running()
        with suppress(holdfast.HoldfastError):
            home.admin.transfer_leader(index + 1)
        with suppress(holdfast.Corrupt):
            read()
        return _rows(member).get(key) in (None, damaged) and f"{member.name} is still damaged"

    scene.until("not_repaired", damage)
    _make_leader(scene, member)
    read()


def _make_leader(scene: Scene, member: holdfast.DaemonProcess) -> None:
    def refusal() -> object:
        try:
            scene.home.admin.transfer_leader(scene.home.members.index(member) + 1)
        except holdfast.FailedPrecondition as error:
            return error
        return scene.home.leader() is not member and f"{member.name} does not become the leader"

    scene.until("not_healed", refusal)


def _store(member: holdfast.DaemonProcess) -> str:
    stores = member.config_path.parent.glob("state/state/live-*/data.mdb")
    return os.fspath(max(stores, key=lambda path: path.stat().st_mtime).parent)


def _rows(member: holdfast.DaemonProcess) -> dict[bytes, bytes]:
    """Returns nothing while a member that repairs itself replaces its store."""
    try:
        with lmdb.open(_store(member), readonly=True) as store, store.begin() as reading:
            return dict(reading.cursor().iternext())
    except (lmdb.Error, FileNotFoundError, ValueError):
        return {}


def lose_replica_disk(scene: Scene, random: Random) -> None:
    """The promotion after the restore shows whether the chunks have really been fetched again."""
    scene.wait_for_replica(REPLICATED)
    replace_disks(scene, [random.choice(scene.away.data_nodes)])
    scene.heal(scene.away)
    scene.wait_for_redundancy(scene.away, "replica_not_refetched")


def replace_disks(scene: Scene, nodes: list[holdfast.DaemonProcess]) -> None:
    scene.note(f"empty the flash of {', '.join(node.name for node in nodes)}")
    for node in nodes:
        node.kill()
    for node in nodes:
        flash = node.config_path.parent / "flash"
        size_bytes = flash.stat().st_size
        os.truncate(flash, 0)
        os.truncate(flash, size_bytes)
    for node in nodes:
        node.start()


class DiskImage:
    """Copies the disk of a paused data node, and then deletes half of the blocks."""

    def __init__(self, scene: Scene, random: Random) -> None:
        self._node = node = random.choice(scene.home.data_nodes)
        self._parts = random.choice((["flash"], ["flash", "state"]))
        self._image = scene.folder / "image"
        self._image.mkdir()
        scene.note(f"copy the {' and '.join(self._parts)} of {node.name}")
        node.pause()
        for part in self._parts:
            _copy_sparse(node.config_path.parent / part, self._image)
        node.resume()
        scene.heal(scene.home)
        scene.insist("the deletes", partial(scene.blocks.delete, BLOCKS, KEYS[::2]))
        self._deleted_s = scene.now()

    def put_back(self, scene: Scene, random: Random) -> None:
        """The image returns after the other nodes had the time to collect their tombstones."""
        admin, node = scene.home.admin, self._node
        scene.hold(self._deleted_s + _TOMBSTONE_AGE_S - scene.now())
        # A new map starts a survey. It also makes the placement differ from that of the backup.
        other = random.choice(admin.list_nodes().nodes)
        admin.set_node_weight(other.id, other.weight * 1.25)
        scene.heal(scene.home)
        scene.hold(_SURVEY_S)
        scene.note(f"start {node.name} from its image")
        node.kill()
        if "state" in self._parts:
            shutil.rmtree(node.config_path.parent / "state")
        for part in self._parts:
            (self._image / part).replace(node.config_path.parent / part)
        node.start()
        scene.heal(scene.home)
        scene.verify_blocks()
        scene.wait_for_redundancy(scene.home)


def _copy_sparse(source: Path, folder: Path) -> None:
    subprocess.run(["cp", "-a", "--sparse=always", source, folder], check=True, timeout=120)
