"""Copies a member's state for a backup, and makes a member's data folder from a backup file."""

from __future__ import annotations

import hashlib
import os
import shutil
from contextlib import closing
from pathlib import Path
from typing import BinaryIO

from holdfast_kvstore.errors import ConfigInvalid, FailedPrecondition, VersionSkew
from holdfast_kvstore.security.master_keys import load_master_keys
from holdfast_metanode import identity
from holdfast_metanode.clock import SystemClock
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.member_folder import replace_parts
from holdfast_metanode.commands.machine import StateMachine
from holdfast_metanode.config import MetanodeConfig
from holdfast_metanode.data_key import open_log, unlock
from holdfast_metanode.raft.start import recover
from holdfast_metanode.state.alone import continue_alone
from holdfast_metanode.store import LmdbStore
from holdfast_metanode.store.interface import EXPORTED, PIECE_BYTES, Checkpoint
from holdfast_metanode.upgrade.rules import LEVEL_MAX, is_supported
from holdfast_native import RaftLogError, RaftLogInUseError
from holdfast_proto.recovery_pb2 import BackupManifest, BackupRecord

_SCRATCH = "restoring"


def restore(config: MetanodeConfig, manifest: BackupManifest, content: BinaryIO) -> Path | None:
    """Makes the member the only one of the backup's cluster, in recovery mode.

    Returns the folder to which its former log and state were moved, if it had any. Raises
    ConfigInvalid, FailedPrecondition, VersionSkew or Corrupt, and then leaves them in place.
    """
    if not is_supported(manifest.level):
        raise VersionSkew("feature level of the backup", str(LEVEL_MAX), str(manifest.level))
    checkpoint = Checkpoint(
        manifest.index,
        manifest.term,
        manifest.content_bytes,
        manifest.checkpoint_sha256,
        _data_key_of(config, manifest),
    )
    data, now_ms = config.member.data, SystemClock().unix_ms()
    if data.exists() and any(data.iterdir()) and (owner := data.stat().st_uid) != os.geteuid():
        raise FailedPrecondition(
            f"{data} belongs to the user with id {owner}: run this command as that user"
        )
    identity.make_files_private()
    identity.claim(data, config.member.id)
    data_key, scratch = unlock(config), data / _SCRATCH
    if (data / "raft").exists():
        try:
            open_log(data, data_key).close()
        except RaftLogInUseError as error:
            raise FailedPrecondition(
                f"{data} is in use by a running member: stop it first"
            ) from error
        except RaftLogError:
            pass  # A damaged log is a reason to restore.
    shutil.rmtree(scratch, ignore_errors=True)
    store = LmdbStore(scratch / "state", config.raft.state_bytes_max, data_key=data_key)
    with closing(store), closing(open_log(scratch, data_key)) as log:
        store.stage(checkpoint, iter(lambda: content.read(PIECE_BYTES), b""))
        store.install(checkpoint.index)
        continue_alone(store, config.member.id, checkpoint.term, now_ms)
        store.take_checkpoint()
        recover(log, StateMachine(store), store, ())
    return replace_parts(data, scratch)


def _data_key_of(config: MetanodeConfig, manifest: BackupManifest) -> bytes:
    if not manifest.wrapped_data_key:
        return b""
    for master_key in load_master_keys(config.encryption):
        if (data_key := master_key.unwrap(manifest.wrapped_data_key)) is not None:
            return data_key.secret
    raise ConfigInvalid(
        "the backup is encrypted, and none of the configured encryption keys opens it: add the "
        "master key that the cluster had when the backup was taken"
    )


def export_state(member: MemberContext, backup: BackupRecord, folder: Path) -> BackupManifest:
    """Empties `folder` and exports the state into it. Blocks, and raises FailedPrecondition."""
    own = member.config.member
    try:
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(mode=0o700, parents=True)
        checkpoint = member.store.export(folder)
        with (folder / EXPORTED).open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").digest()
    except Exception as error:
        shutil.rmtree(folder, ignore_errors=True)
        raise FailedPrecondition(
            f"member {own.id} failed to copy its state into {folder}: {error}"
        ) from error
    with member.machine.view() as view:
        cluster = view.cluster()
    return BackupManifest(
        id=backup.id,
        cluster_id=cluster.cluster_id,
        level=cluster.level,
        created_at_ms=backup.created_at_ms,
        expires_at_ms=backup.expires_at_ms,
        index=checkpoint.index,
        term=checkpoint.term,
        content_bytes=checkpoint.length_bytes,
        content_sha256=digest,
        checkpoint_sha256=checkpoint.sha256,
        wrapped_data_key=identity.read_wrapped_key(own.data, own.id) or b"",
    )
