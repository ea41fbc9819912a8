"""The key that encrypts a member's Raft log, state and checkpoints. Each member has its own."""

from __future__ import annotations

import os
from pathlib import Path

import holdfast_native
from holdfast_kvstore.errors import ConfigInvalid
from holdfast_kvstore.security.master_keys import KEY_BYTES, load_master_keys
from holdfast_metanode import identity
from holdfast_metanode.config import MetanodeConfig

_LOG_FOLDER = "raft"
_UNCHANGED = "the folder was not changed"


def unlock(config: MetanodeConfig) -> holdfast_native.EncryptionKey | None:
    """Returns the data key of the member's claimed folder, or None without encryption.

    A new folder gets a new key. The stored key is rewrapped with the first configured master key,
    so the other master keys are no longer needed afterwards.

    Raises:
        ConfigInvalid: The master keys do not fit the folder.
        FailedPrecondition: The key command failed.
    """
    folder, member_id = config.member.data, config.member.id
    master_keys = load_master_keys(config.encryption)
    wrapped = identity.read_wrapped_key(folder, member_id)
    if not master_keys:
        if wrapped is None:
            return None
        raise ConfigInvalid(
            f"member.data {folder} is encrypted, but no key is configured: set "
            f"encryption.key_file or encryption.key_command; {_UNCHANGED}"
        )
    if wrapped is None:
        if (folder / _LOG_FOLDER).exists():
            raise ConfigInvalid(
                f"member.data {folder} was created without encryption: remove [encryption], or "
                f"replace this member by one with an empty folder; {_UNCHANGED}"
            )
        data_key = holdfast_native.EncryptionKey(os.urandom(KEY_BYTES))
    elif current := master_keys[0].unwrap(wrapped):
        return current
    elif former := next(filter(None, (key.unwrap(wrapped) for key in master_keys)), None):
        data_key = former
    else:
        raise ConfigInvalid(
            f"none of the configured encryption keys opens member.data {folder}: add the key with "
            f"which this member last ran; {_UNCHANGED}"
        )
    identity.store_wrapped_key(folder, member_id, master_keys[0].wrap(data_key))
    return data_key


def open_log(
    folder: Path, data_key: holdfast_native.EncryptionKey | None
) -> holdfast_native.RaftLog:
    """Opens the Raft log in a member's folder. Raises RaftLogError."""
    return holdfast_native.RaftLog.open(folder / _LOG_FOLDER, key=data_key)
