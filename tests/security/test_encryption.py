"""Encryption at rest: what lies on the disks, and what becomes of it when keys change."""

import contextlib
import hashlib
import mmap
import random
import secrets
import shutil
import subprocess
import sys

import numpy as np
import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

import holdfast
import holdfast_native as native
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.errors import Corrupt
from holdfast_metanode.state import tables
from holdfast_metanode.store import LmdbStore
from holdfast_proto import command_pb2 as records
from tests.support.metanode.member_processes import Members
from tests.support.metanode.membership import SHORT_LOG, fill, spaces_at, wait_voter
from tests.support.metanode.rig import MachineRig
from tests.support.native import client_bed as bed
from tests.support.patience import PATIENT
from tests.support.rounds import full_only
from tests.support.secure_clusters import exactly
from tests.support.security.clusters import configure, failure_of, layout_of

INLINE, CHUNKED, CACHED = (random.Random(seed).randbytes(24) for seed in range(3))
PAGE = 4096


def files_with(folder, needle):
    """Returns the paths below `folder`, relative to it, of the files that contain `needle`."""
    found = []
    for path in folder.rglob("*"):
        if path.is_file() and path.stat().st_size:
            with path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as data:
                found += [str(path.relative_to(folder))] * (data.find(needle) >= 0)
    return found


def digests(folder):
    files = (path for path in folder.rglob("*") if path.is_file())
    return {path: hashlib.sha1(path.read_bytes()).digest() for path in files}


def write_everything(local):
    with local.connect(timeouts=PATIENT) as cluster:
        volume = cluster.volume("v", create=True)
        volume.put("large", CHUNKED * 50_000)
        for number in range(15):
            volume.put(f"small-{number}", INLINE * 4)
        space = cluster.space("cache", block_bytes=len(CACHED) * 1024, create=True)
        assert space.put([b"key"], space.register(CACHED * 1024).blocks()).stored == 1


def check_everything(local):
    with local.connect(timeouts=PATIENT) as cluster:
        volume = cluster.volume("v")
        assert volume.get("large") == CHUNKED * 50_000
        assert volume.get("small-0") == volume.get("small-14") == INLINE * 4
        cached = bytearray(len(CACHED) * 1024)
        space = cluster.space("cache")
        assert space.get([b"key"], space.register(cached).blocks()).all_hit
        assert cached == CACHED * 1024


@pytest.mark.process
@pytest.mark.parametrize("secure", [True, full_only(False)])
def test_no_plaintext_is_on_disk(tmp_path, secure):
    """Without encryption, the same search finds the data in each of the places."""
    with exactly(layout_of(1, secure), tmp_path) as local:
        member = local.members[0]
        configure(member, raft={"compact_entries": 10})
        member.restart()
        write_everything(local)
        state = tmp_path / "meta-1" / "state" / "state"
        wait_for("a checkpoint", lambda: list(state.glob("checkpoint-*[0-9]")), 60)
        local.restart()
        check_everything(local)
    found = {needle: files_with(tmp_path, needle) for needle in (INLINE, CHUNKED, CACHED)}
    if secure:
        assert not any(found.values())
        master_key = (tmp_path / "master.key").read_text().strip()
        assert files_with(tmp_path, master_key.encode()) == ["master.key"]
        assert not files_with(tmp_path, bytes.fromhex(master_key))
    else:
        assert found[CHUNKED] == found[CACHED] == ["data-1/flash"]
        for place in ("/raft/", "/live-", "/checkpoint-"):
            assert any(place in path for path in found[INLINE]), place


@pytest.mark.full
@pytest.mark.process
def test_wrong_keys_lose_nothing_and_a_rotation_retires_the_old_key(tmp_path):
    with exactly(layout_of(1, secure=True), tmp_path) as local:
        write_everything(local)
        keys = tmp_path / "master.key"
        old, new = keys.read_text(), secrets.token_hex(32) + "\n"
        for daemon, stored in ((local.data_nodes[0], "data-1"), (local.members[0], "meta-1")):
            daemon.stop()
            configured, before = daemon.config_path.read_text(), digests(tmp_path / stored)
            keys.write_text(new)
            assert "none of the configured encryption keys opens" in failure_of(daemon)
            configure(daemon, encryption=None)
            assert "is encrypted, but no key is configured" in failure_of(daemon)
            daemon.config_path.write_text(configured)
            assert digests(tmp_path / stored) == before

        keys.write_text(new + old)
        local.restart()
        keys.write_text(old)
        for daemon in (local.data_nodes[0], local.members[0]):
            daemon.stop()
            assert "none of the configured encryption keys opens" in failure_of(daemon)
        keys.write_text(new)
        local.restart()
        check_everything(local)


@pytest.mark.full
@pytest.mark.process
def test_a_cluster_is_encrypted_by_replacing_its_members(tmp_path):
    """Checkpoints pass between members with different keys, and `member recover` reads them."""
    with Members(tmp_path, 1, SHORT_LOG) as members:
        first = members.leader()
        names = fill(members, 80)
        assert files_with(first.data, b"s-0001")
        for number in (2, 3):
            added = members.add(number)
            (tmp_path / f"{number}.key").write_text(secrets.token_hex(32))
            with added.config.open("a") as config:
                config.write(f'[encryption]\nkey_file = "{number}.key"\n')
            added.start()
            wait_voter(members, number)
            members.transfer_leadership(number)
            assert list((added.data / "state").glob("checkpoint-*"))
        assert spaces_at(members, added) == names
        for member in members.members:
            member.stop()

        with first.config.open("a") as config:
            config.write('[encryption]\nkey_file = "2.key"\n')
        first.start()
        assert first.wait() == 2
        assert "was created without encryption" in first.log.read_text()

        recover = ["member", "recover", "--config", str(added.config), "--force"]
        subprocess.run([sys.executable, "-m", "holdfast", *recover], check=True, timeout=120)
        added.start()
        assert members.leader() is added
        with holdfast.AdminClient(added.address, members.secret, PATIENT.metadata_s) as admin:
            admin.backups.keep_restored_keys()
        assert spaces_at(members, added) == names


def test_a_checkpoint_arrives_under_the_key_of_its_receiver(tmp_path):
    keys = [native.EncryptionKey(bytes([n]) * 32) for n in (1, 2)]
    stores = [
        LmdbStore(tmp_path / str(number), 1 << 24, data_key=key)
        for number, key in enumerate([None, *keys, None])
    ]
    with stores[0].write() as writer:
        writer.put(b"row", INLINE)
    for number in (1, 2, 3):
        checkpoint = stores[number - 1].take_checkpoint()
        stores[number].stage(checkpoint, stores[number - 1].pieces(checkpoint.index))
        stores[number].install(checkpoint.index)
        with stores[number].read() as reader:
            assert list(reader.scan(b"r")) == [(b"row", INLINE)]
        assert bool(files_with(tmp_path / str(number), INLINE)) == (number == 3)
    for store in stores:
        store.close()
    wrong = LmdbStore(tmp_path / "1", 1 << 24, data_key=keys[1])
    with wrong.read() as reader, pytest.raises(Corrupt, match="cannot be decrypted"):
        reader.get(b"row")
    wrong.close()


def test_a_member_applies_no_command_to_a_damaged_record(tmp_path):
    """If only the command failed, this member would go on without a change that the others made."""
    key = native.EncryptionKey(bytes(32))
    with contextlib.closing(LmdbStore(tmp_path, 1 << 24, data_key=key)) as store:
        row = tables.u32_key(tables.TENANTS, MachineRig(store).create_tenant("t").number)
    with contextlib.closing(LmdbStore(tmp_path, 1 << 24)) as raw, raw.write() as writer:
        writer.put(row, writer.get(row)[::-1])
    with contextlib.closing(LmdbStore(tmp_path, 1 << 24, data_key=key)) as store:
        rig = MachineRig(store)
        before = rig.machine.applied()
        with pytest.raises(Corrupt, match="cannot be decrypted"):
            rig.raw(records.Command(delete_tenant=records.DeleteTenant(name="t")))
        assert rig.machine.applied() == before


def test_a_restored_flash_store_repeats_no_ciphertext_and_shows_no_checksum(tmp_path):
    """Restoring a disk is the worst crash: the same block is written to the same place again."""
    block = np.random.default_rng(1).integers(0, 256, (1, bed.BLOCK_BYTES), np.uint8)
    flash = {"flash_bytes": 32 << 20, "flash_master_keys": [native.EncryptionKey(bytes(32))]}
    with bed.serving_node(flash_path=tmp_path / "0", **flash):
        pass
    shutil.copy(tmp_path / "0", tmp_path / "1")
    written = []
    for path in (tmp_path / "0", tmp_path / "1"):
        with bed.serving_node(flash_path=path, **flash) as node:
            client = bed.client_of(node.tcp_address, None)
            segments = bed.whole(native.Region(block.data), 1)
            client.run(bed.PUT, bed.SPACE, bed.random_keys(1, 1), segments, 0, bed.DEADLINE_MS)
            client.close(5000)
        content = path.read_bytes()
        start = content.index(b"HFBA") + PAGE
        written.append((start, np.frombuffer(content, np.uint8, bed.BLOCK_BYTES, start)))
        assert native.crc32c(block.tobytes()).to_bytes(4, "little") not in content
    assert written[0][0] == written[1][0]
    assert np.mean(written[0][1] == written[1][1]) < 0.02


def test_a_message_opens_only_unchanged_and_in_its_context():
    key = native.EncryptionKey(bytes(32))
    message = key.seal(b"context", b"text")
    assert key.open(b"context", message) == b"text"
    assert key.open(b"another", message) is None
    for at in range(len(message)):
        changed = message[:at] + bytes([message[at] ^ 1]) + message[at + 1 :]
        assert key.open(b"context", changed) is key.open(b"context", message[:at]) is None


def test_messages_have_the_documented_format():
    secret = bytes(range(32))
    message = native.EncryptionKey(secret).seal(b"context", b"text")
    text, salt, tag = message[:-32], message[-32:-16], message[-16:]
    key = HKDFExpand(SHA256(), 32, b"seal" + salt).derive(secret)
    assert AESGCM(key).decrypt(bytes(12), text + tag, b"context") == b"text"
