//! Encryption of the data of log entries on disk. An entry is bound to its index and term.

use holdfast_cipher::Key;
use raft::eraftpb::Entry;

pub(super) fn seal_entry(key: &Key, entry: &mut Entry) {
    entry.data = key.seal(&context(entry), &entry.data).into();
}

pub(super) fn open_entry(key: &Key, entry: &mut Entry) -> Result<(), String> {
    let Some(data) = key.open(&context(entry), &entry.data) else {
        return Err(format!("entry {} cannot be decrypted", entry.index));
    };
    entry.data = data.into();
    Ok(())
}

fn context(entry: &Entry) -> Vec<u8> {
    [entry.index.to_le_bytes(), entry.term.to_le_bytes()].concat()
}
