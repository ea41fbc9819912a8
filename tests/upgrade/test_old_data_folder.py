"""A data folder written by the release 4c698ed opens whole, and its keys remain usable."""

from __future__ import annotations

import tarfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

import holdfast
from holdfast.local_cluster.directory import ClusterDirectory
from holdfast.local_cluster.waiting import wait_for
from holdfast_metanode.store.lmdb_store import machine_boot_id
from holdfast_proto import meta_pb2 as pb
from tests.support.patience import PATIENT
from tests.upgrade import folder_contents as contents
from tests.upgrade.folder_contents import DELETED, SPACES, StoredSpace
from tests.upgrade.volume_use import use_volumes

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

LAYOUT = holdfast.LocalLayout(
    data_nodes=contents.DATA_NODES, arena_mib=contents.ARENA_MIB, flash_mib=contents.FLASH_MIB
)
DEADLINE_S = 120
Spaces = dict[StoredSpace, holdfast.Space]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A copy of the old folder, with free ports. `LocalCluster` writes the configurations."""
    ClusterDirectory(tmp_path).create(LAYOUT)
    with tarfile.open(contents.ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # From Python 3.11.4.
        archive.extractall(tmp_path)
    return tmp_path


@contextmanager
def opened(local: holdfast.LocalCluster) -> Iterator[Spaces]:
    """New clients, which do not back off from any node yet, with the old API keys."""
    with ExitStack() as stack:
        clusters = {}
        for tenant, file in contents.TENANT_KEY_FILES.items():
            key = f"file:{local.directory / file}"
            cluster = holdfast.connect(local.address, tenant=tenant, key=key, timeouts=PATIENT)
            clusters[tenant] = stack.enter_context(cluster)
            assert cluster.spaces() == sorted(it.name for it in SPACES if it.tenant == tenant)
        yield {
            stored: clusters[stored.tenant].space(
                stored.name,
                block_bytes=contents.BLOCK_BYTES,
                redundancy=stored.redundancy,
                storage_class=stored.storage_class,
            )
            for stored in SPACES
        }


def check_stored(space: holdfast.Space, stored: StoredSpace, versions: dict[str, int]) -> None:
    expected = {key: stored.block(key, version) for key, version in versions.items()}
    assert contents.get(space, list(versions)) == expected, stored
    assert contents.status_names(space.exists(contents.encoded(list(versions)))) == {"HIT"}, stored


def check_absent(space: holdfast.Space, stored: StoredSpace, keys: list[str]) -> None:
    assert contents.get(space, keys) == dict.fromkeys(keys, "MISS"), stored
    assert contents.status_names(space.exists(contents.encoded(keys))) == {"MISS"}, stored


def check_as_written(spaces: Spaces) -> None:
    for stored, space in spaces.items():
        check_stored(space, stored, stored.versions())
        check_absent(space, stored, DELETED)


def test_old_blocks_are_read_beside_new_volumes_and_their_keys_can_be_reused(folder: Path) -> None:
    renewed = {stored: dict.fromkeys([*stored.versions(), *DELETED], 2) for stored in SPACES}
    with holdfast.LocalCluster(LAYOUT, folder) as local:

        def connect(key=f"file:{folder / 'tenant.key'}"):
            return holdfast.connect(local.address, tenant="local", key=key, timeouts=PATIENT)

        use_volumes(connect)
        with opened(local) as spaces:
            check_as_written(spaces)
            for stored, space in spaces.items():
                keys = list(stored.versions())
                assert contents.put(space, stored, stored.versions()) == {"PRESENT"}, stored
                check_stored(space, stored, stored.versions())
                assert space.delete(contents.encoded(keys)).deleted == len(keys), stored
                check_absent(space, stored, keys)
                assert contents.put(space, stored, renewed[stored]) == {"STORED"}, stored
                check_stored(space, stored, renewed[stored])
        local.restart()
        with opened(local) as spaces:
            for stored, space in spaces.items():
                check_stored(space, stored, renewed[stored])


@pytest.mark.full
def test_old_chunks_are_rebuilt_on_a_replaced_disk(folder: Path) -> None:
    # Without a reboot the metadata node keeps its old database; the other test replays its log.
    for boot in folder.glob("meta-1/state/**/BOOT"):
        boot.write_text(machine_boot_id())
    with holdfast.LocalCluster(LAYOUT, folder) as local:
        wiped, *others = local.data_nodes

        def nodes() -> dict[str, pb.NodeInfo]:
            return {node.host: node for node in local.admin.list_nodes().nodes}

        with opened(local) as spaces:
            check_as_written(spaces)
            singles = [stored for stored in SPACES if stored.redundancy == "single"]
            node = nodes()[wiped.name]
            blocks = [
                block
                for stored in singles
                for block in spaces[stored].stat(contents.encoded(list(stored.versions()))).blocks
            ]
            lost = sum(block is not None and block.node == node.id for block in blocks)
        wiped.kill()
        (wiped.config_path.parent / "flash").unlink()
        wiped.start()

        def is_rebuilt() -> bool:
            now = nodes()[wiped.name]
            return (
                now.incarnation != node.incarnation
                and now.state == pb.NODE_STATE_UP
                and now.load.epoch > node.load.epoch
                and now.load.blocks >= node.load.blocks - lost
                and not now.load.chunks_to_rebuild
            )

        assert node.load.blocks > lost
        wait_for("the rebuild", is_rebuilt, DEADLINE_S)
        # With as many other nodes down as a space tolerates, its reads need the rebuilt chunks.
        for victim, redundancies in (
            (others[0], ("mirror:2", "ec:2+1")),
            (others[-1], ("mirror:3", "ec:4+2")),
        ):
            victim.kill()
            with opened(local) as spaces:
                for stored, space in spaces.items():
                    if stored.redundancy in redundancies:
                        check_stored(space, stored, stored.versions())
                        assert not space.exists(contents.encoded(DELETED)).count, stored
