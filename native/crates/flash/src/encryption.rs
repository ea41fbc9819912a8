//! Encryption of a store's payloads, and of the fields of its entries that depend on them.

use holdfast_checksum::crc32c;
use holdfast_cipher::{Key, TRAILER_BYTES};
use holdfast_engine::BlockId;

use crate::layout::Entry;

/// A store's data key. Without one, every method leaves the data as it is.
#[derive(Debug, Clone, Default)]
pub(crate) struct Encryption(pub(crate) Option<Key>);

impl Encryption {
    pub(crate) fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Encrypts the entry's payload from the start of `bytes` into `pages`, and pads with zeros.
    pub(crate) fn seal(&self, entry: &Entry, bytes: &[u8], pages: &mut [u8]) {
        let key = self.0.as_ref().expect("only an encrypted store seals");
        let length = entry.payload_bytes as usize;
        let (message, padding) = pages.split_at_mut(length + TRAILER_BYTES);
        message[..length].copy_from_slice(&bytes[..length]);
        key.seal_in_place(&context(entry.space, &entry.id), message);
        padding.fill(0);
    }

    /// Decrypts a block's pages in place. Returns its `length` bytes, or `None` if they are
    /// invalid.
    pub(crate) fn open<'a>(
        &self,
        (space, id): (u32, &BlockId),
        length: usize,
        pages: &'a mut [u8],
    ) -> Option<&'a [u8]> {
        let Some(key) = &self.0 else {
            return pages.get(..length);
        };
        key.open_in_place(
            &context(space, id),
            pages.get_mut(..length + TRAILER_BYTES)?,
        )
    }

    /// Decrypts an entry's pages in place, and returns whether they match its checksum.
    pub(crate) fn open_and_check(&self, entry: &Entry, pages: &mut [u8]) -> bool {
        let opened = self.open(
            (entry.space, &entry.id),
            entry.payload_bytes as usize,
            pages,
        );
        opened.is_some_and(|payload| crc32c(payload) == entry.crc)
    }

    /// Masks or unmasks (by XOR) the checksums and write ids of entries, using their segment's
    /// salt. Unmasked, these digests of the plaintext would let an attacker confirm a guessed
    /// plaintext.
    pub(crate) fn toggle_mask(&self, salt: u64, entries: &mut [Entry]) {
        let Some(key) = &self.0 else {
            return;
        };
        for entry in entries {
            let parts: [&[u8]; 4] = [
                &salt.to_le_bytes(),
                &entry.page.to_le_bytes(),
                &context(entry.space, &entry.id),
                &entry.stamp.to_bytes(),
            ];
            let [a, b, c, d, e, f, g, h, ..] = key.mask(&parts.concat());
            entry.crc ^= u32::from_le_bytes([a, b, c, d]);
            entry.write_id ^= u32::from_le_bytes([e, f, g, h]);
        }
    }
}

/// Returns the associated data that binds a ciphertext to its block, so that it cannot be swapped.
fn context(space: u32, id: &BlockId) -> [u8; 20] {
    let mut context = [0; 20];
    context[..4].copy_from_slice(&space.to_le_bytes());
    context[4..].copy_from_slice(id);
    context
}
