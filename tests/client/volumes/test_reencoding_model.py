"""Random use of volumes between any two steps of the leader's jobs that re-encode them."""

import asyncio
import random
from collections import Counter
from contextlib import suppress
from types import SimpleNamespace

import pytest

import holdfast
from holdfast_kvstore.namespace.rows import INODE
from holdfast_kvstore.objects.extents import slice_ids
from holdfast_kvstore.objects.slices import slice_id_of
from holdfast_metanode.config import ScanSection, VolumesSection
from holdfast_metanode.controller.reencoding import reencoder, releaser
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace import catalog, slice_users
from holdfast_metanode.state.namespace.extent_pages import flattened
from holdfast_metanode.state.namespace.layers import stack_of
from holdfast_metanode.state.namespace.rows import Rows, extents_in
from holdfast_metanode.state.namespace.slice_copies import copies_of, queued_owners
from holdfast_metanode.state.namespace.slices import find_slice
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns
from tests.support.metanode.accounts import check_accounts

REDUNDANCIES = ("single", "mirror:2", "mirror:3")


class Scene:
    """The real jobs, except that copying chunks always succeeds."""

    def __init__(self, cluster, seed):
        self.cluster, self.rig, self.random = cluster, cluster.rig, random.Random(seed)
        for _ in range(2):
            node = self.rig.join(takes_durable=True)
            up = records.SetNodeState(node=node, incarnation=1, state=meta.NODE_STATE_UP)
            self.rig.apply(set_node_state=up)
        self.volumes = [cluster.volume(name, create=True, redundancy="single") for name in "ab"]
        self.volumes[0].objects.configure(versioning="enabled")
        self.snapshots, self.uploads, self.numbers = [], [], iter(range(10**6))
        self.is_in_use = True
        member = SimpleNamespace(
            machine=self.rig.machine,
            proposer=self,
            clock=SimpleNamespace(unix_ms=lambda: self.rig.now_ms, monotonic_ms=lambda: 0),
            detector=SimpleNamespace(loads=dict, awaited=lambda *_: (), heard_from=lambda _: None),
            config=SimpleNamespace(volumes=VolumesSection(), scan=ScanSection()),
            is_store_full=lambda: False,
        )
        self.jobs = reencoder.Reencoder(member, Counter()), releaser.Releaser(member)
        self.jobs[0]._copy, self.jobs[1]._pause = self.copy, self.pause

    async def copy(self, owner, begun):
        await self.pause()
        return list(begun), ""

    async def pause(self):
        for _ in range(self.random.randrange(3) * self.is_in_use):
            self.use()

    async def propose(self, command):
        await self.pause()
        name = command.WhichOneof("operation")
        result = self.rig.apply(**{name: getattr(command, name)})
        self.check()
        return result

    def use(self):
        volume, choose = self.random.choice(self.volumes), self.random.choice
        path, other, name = choose("pqrs"), choose("pqrs"), f"n{next(self.numbers)}"
        actions = [
            (6, lambda: volume.put(path, bytes(2000))),
            (8, lambda: volume.write(path, 4096 * self.random.randrange(1, 9), bytes(2000))),
            (8, lambda: volume.copy(other, path, source_volume=choose(self.sources()))),
            (4, lambda: volume.delete(path)),
            (1, lambda: self.uploads.append(volume.create_upload(path))),
            (2, lambda: choose(self.uploads).put_part(1, bytes(2000))),
            (1, lambda: choose(self.uploads).complete()),
            (2, lambda: self.snapshots.append((volume, volume.snapshot(name)))),
            (1, lambda: self.on_snapshot(holdfast.Volume.rollback)),
            (2, lambda: self.on_snapshot(holdfast.Volume.delete_snapshot)),
            (1, lambda: self.volumes.append(choose(self.sources()).clone(name))),
            (len(self.volumes) > 3, lambda: self.delete(volume)),
            (1, lambda: volume.update(redundancy=choose(REDUNDANCIES), force=True)),
            (4, self.cluster.collect),
        ]
        (action,) = self.random.choices([it for _, it in actions], [it for it, _ in actions])
        with suppress(holdfast.NotFound, holdfast.InvalidArgument, IndexError):
            action()

    def sources(self):
        return [*self.volumes, *(snapshot for _, snapshot in self.snapshots[-2:])]

    def on_snapshot(self, call):
        volume, snapshot = self.random.choice(self.snapshots)
        call(volume, snapshot.name.partition("@")[2])

    def delete(self, volume):
        self.cluster.delete_volume(volume.name, force=True)
        self.volumes.remove(volume)

    def check(self):
        """Every slice that a volume can see is whole in its pool, unless the volume has work."""
        with self.rig.store.read() as reader:
            busy = {
                volume.name
                for _, number in queued_owners(reader)
                if (volume := catalog.volume_of_id(reader, number))
            }
            for _, value in reader.scan(tables.VOLUMES):
                volume = ns.VolumeRecord.FromString(value)
                for slice_id in visible_slices(reader, volume):
                    copies = copies_of(find_slice(reader, slice_id))
                    assert any(copies.values())
                    assert volume.name in busy or copies.get(volume.redundancy)

    async def settle(self):
        self.is_in_use = False
        for _ in range(2000):
            is_busy = await self.jobs[0].step() is not None
            await self.jobs[1].step()
            if not (self.cluster.collect() or is_busy):
                return
        raise AssertionError("the jobs never end")


def visible_slices(reader, volume):
    for layer in filter(None, (volume.layer, volume.private_rows)):
        for key, value in Rows(reader, stack_of(reader, layer)).scan(INODE):
            yield from slice_ids(flattened(reader, extents_in(INODE + key, value)))


@pytest.mark.variations
@pytest.mark.parametrize("seed", range(6))
def test_no_volume_ever_lacks_a_slice_in_its_pool(in_process, tiny_steps, monkeypatch, seed):
    monkeypatch.setattr(slice_users, "_PAGE_WORK", 4)
    monkeypatch.setattr(reencoder, "_SLICES_PER_STEP", 8)
    monkeypatch.setattr(reencoder, "_RETRY", SimpleNamespace(pause_s=lambda failures: 0))
    scene = Scene(in_process, seed)

    async def run():
        for _ in range(30):
            scene.use()
        scene.volumes[0].update(redundancy="mirror:2", force=True)
        while next(scene.numbers) < 400:
            scene.use()
            await scene.random.choices(scene.jobs, (8, 1))[0].step()
        await scene.settle()
        assert not in_process.rows(tables.REENCODING_QUEUE)
        scene.check()
        for volume in scene.volumes:
            volume.update(redundancy="mirror:3", force=True)
        await scene.settle()
        scene.rig.now_ms += 86_400_000  # Until then, the former pools are kept.
        await scene.settle()
        slices = map(records.SliceRecord.FromString, in_process.rows(tables.SLICES).values())
        assert all(copies_of(record) == {"mirror:3": True} for record in slices)
        assert len(in_process.rows(tables.POOLS)) == 1
        in_process.check_references()
        for volume in list(scene.volumes):
            scene.delete(volume)
        await scene.settle()

    asyncio.run(run())
    for table in (tables.SLICES, tables.POOLS, tables.COPIED_SLICES, tables.REENCODINGS):
        assert not in_process.rows(table)
    with in_process.rig.store.read() as reader:
        check_accounts(reader)


def test_a_writer_that_cannot_be_told_is_doubted_while_a_former_pool_exists(in_process):
    scene = Scene(in_process, 0)
    volume, kind = scene.volumes[0], ns.WriteOperation
    volume.update(redundancy="mirror:2", force=True)
    for _ in range(2):  # The other volume keeps the pool beyond the day for which this one does.
        asyncio.run(scene.settle())
        scene.rig.now_ms += 86_400_000
    request = kind(kind=kind.ALLOCATE, volume=volume._id, path="a", shapes=[{"chunks": 1}])
    (secret,) = in_process.write(request).slices
    with scene.rig.store.read() as reader:
        copies = copies_of(find_slice(reader, slice_id_of(secret)))
    assert copies == {"mirror:2": False, "single": False}
