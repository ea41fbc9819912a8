//! The data key of an encrypted store, which its superblock holds wrapped by a master key.

use holdfast_cipher::{Key, WrappedKey};

use crate::FlashError;
use crate::encryption::Encryption;
use crate::layout::Superblock;

/// Generates a new store's data key and wraps it with the first master key, if there is one.
pub(super) fn create(master_keys: &[Key]) -> (Encryption, Option<WrappedKey>) {
    let Some(master_key) = master_keys.first() else {
        return (Encryption(None), None);
    };
    let key = Key::generate();
    let wrapped = master_key.wrap_key(&key);
    (Encryption(Some(key)), Some(wrapped))
}

/// Unwraps the store's data key. Also returns that key wrapped by the first master key, for the
/// superblock. Both `copies` of the superblock are tried, because they can differ after a crash
/// during a key rotation.
pub(super) fn unlock(
    master_keys: &[Key],
    copies: &[Superblock],
) -> Result<(Encryption, Option<WrappedKey>), FlashError> {
    let stored: Vec<WrappedKey> = copies.iter().filter_map(|it| it.wrapped_key).collect();
    let current = match (master_keys.first(), stored.is_empty()) {
        (None, true) => return Ok((Encryption(None), None)),
        (None, false) => return Err(FlashError::KeyMissing),
        (Some(_), true) => return Err(FlashError::NotEncrypted),
        (Some(current), false) => current,
    };
    for master_key in master_keys {
        for wrapped in &stored {
            let Some(key) = master_key.unwrap_key(wrapped) else {
                continue;
            };
            let wrapped = match master_key == current {
                true => *wrapped,
                false => current.wrap_key(&key),
            };
            return Ok((Encryption(Some(key)), Some(wrapped)));
        }
    }
    Err(FlashError::KeyWrong)
}
