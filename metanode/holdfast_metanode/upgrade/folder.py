"""Converts the files that earlier releases left in a member's folder, before its store opens."""

from __future__ import annotations

import shutil
import threading
from contextlib import suppress
from pathlib import Path

from holdfast_kvstore.runtime.files import sync
from holdfast_metanode.store.checkpoints import SHA256, seal
from holdfast_metanode.store.copies import Copies, Form, describe, sha256_of
from holdfast_metanode.store.interface import EXPORTED
from holdfast_metanode.store.rows import DamageError
from holdfast_native import EncryptionKey


def add_checksums(state: Path, bytes_max: int, data_key: EncryptionKey | None) -> None:
    """Gives a checkpoint from below feature level 9 row checksums and a recorded hash.

    The old hash is removed first and the new one written last, so a crash leaves a checkpoint that
    is converted again. A damaged checkpoint is left as it is, for the store to repair.
    """
    secret = b"" if data_key is None else data_key.secret
    for path in state.glob("checkpoint-*"):
        scratch, recorded = path.with_name("converted.partial"), path / SHA256
        with suppress(DamageError, FileNotFoundError):
            form = describe(path, secret, b"")[1]
            if recorded.exists() and (
                form.has_checksums or recorded.read_bytes() != sha256_of(path, secret)
            ):
                continue
            shutil.rmtree(scratch, ignore_errors=True)
            scratch.mkdir()
            copies = Copies(bytes_max, threading.Event())
            copies.rewrite(path, form, scratch, Form(secret))
            sync(scratch / EXPORTED)
            recorded.unlink(missing_ok=True)
            sync(path)
            (scratch / EXPORTED).replace(path / EXPORTED)
            seal(path, sha256_of(path, secret))
