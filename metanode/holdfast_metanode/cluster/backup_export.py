"""Copies a member's state for a backup."""

from __future__ import annotations

import hashlib
import shutil
from pathlib import Path

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode import identity
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.store.interface import EXPORTED
from holdfast_proto.recovery_pb2 import BackupManifest, BackupRecord


def export_state(member: MemberContext, backup: BackupRecord, folder: Path) -> BackupManifest:
    """Replaces `folder` by one with the file `EXPORTED`. Blocks; raises FailedPrecondition."""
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
