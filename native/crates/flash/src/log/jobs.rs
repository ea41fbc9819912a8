//! The work that touches every byte of a payload: checksums and ciphers.

use holdfast_checksum::{ChecksumCopy, Crc32c};

use crate::PageMemory;
use crate::encryption::Encryption;
use crate::layout::{Entry, PAGE_BYTES};
use crate::state::{Payload, QueuedRead};
use crate::types::ReadInto;

/// A piece of work that owns all of its memory, so that any thread can do it.
pub(super) enum Job {
    Seal(Seal),
    CheckRead(CheckRead),
    CheckMove(CheckMove),
}

/// Encrypts the payloads of a batch into one buffer.
pub(super) struct Seal {
    pub(super) segment: u32,
    pub(super) number: u32,
    /// The batch's entries in order, with their payloads, which go back to the batch afterwards.
    pub(super) records: Vec<(Entry, Option<Payload>)>,
    pub(super) sealed: PageMemory,
}

/// Decrypts and verifies a block that was read for a caller.
pub(super) struct CheckRead {
    pub(super) queued: QueuedRead,
    pub(super) segment: u32,
    /// The ciphertext, in an encrypted store.
    pub(super) sealed: Option<PageMemory>,
    pub(super) is_intact: bool,
}

/// Decrypts and verifies a block that reclaim moves.
pub(super) struct CheckMove {
    /// The block's index in `Reclaim::group`.
    pub(super) place: usize,
    pub(super) entry: Entry,
    pub(super) memory: PageMemory,
    pub(super) is_intact: bool,
}

impl Job {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Seal(job) => job.sealed.len(),
            Self::CheckRead(job) if job.sealed.is_none() && !job.queued.read.verify => 0,
            Self::CheckRead(job) => job.queued.read.location.buffer_bytes(),
            Self::CheckMove(job) => job.memory.len(),
        }
    }

    pub(super) fn run(&mut self, encryption: &Encryption) {
        match self {
            Self::Seal(job) => job.run(encryption),
            Self::CheckRead(job) => {
                let read = &mut job.queued.read;
                job.is_intact = match &mut job.sealed {
                    Some(sealed) => decrypt(encryption, sealed, read),
                    None => !read.verify || matches_checksum(read),
                };
            }
            Self::CheckMove(job) => {
                job.is_intact = encryption.open_and_check(&job.entry, &mut job.memory);
            }
        }
    }
}

impl Seal {
    fn run(&mut self, encryption: &Encryption) {
        let mut rest = &mut self.sealed[..];
        for (entry, payload) in &self.records {
            if let Some(payload) = payload {
                let pages;
                (pages, rest) = rest.split_at_mut(entry.payload_pages() as usize * PAGE_BYTES);
                encryption.seal(entry, payload.as_slice(), pages);
            }
        }
        assert!(rest.is_empty(), "a reused buffer must be overwritten whole");
    }
}

fn matches_checksum(read: &mut ReadInto) -> bool {
    let mut checksum = Crc32c::new();
    checksum.update(&read.buffer.as_mut_slice()[..read.location.payload_bytes as usize]);
    checksum.value() == read.location.crc
}

/// Decrypts a block into the caller's buffer. Returns false if it was changed on the disk.
fn decrypt(encryption: &Encryption, sealed: &mut [u8], read: &mut ReadInto) -> bool {
    let block = (read.location.spec.space, &read.location.id);
    let length = read.location.payload_bytes as usize;
    let Some(payload) = encryption.open(block, length, sealed) else {
        return false;
    };
    let into = &mut read.buffer.as_mut_slice()[..length];
    let mut copy = ChecksumCopy::new(length);
    // SAFETY: Both slices have `length` bytes, and `into` is borrowed exclusively.
    unsafe { copy.copy(payload.as_ptr(), into.as_mut_ptr(), length) };
    copy.value() == read.location.crc || !read.verify
}
