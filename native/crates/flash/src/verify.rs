use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use holdfast_engine::BlockId;

use crate::failures::ReadFailure;
use crate::store::ends_to;
use crate::types::{Location, ReadInto};
use crate::{FlashStore, PageMemory};

/// The most payload bytes that verification reads at a time.
const GROUP_BYTES_MAX: u64 = 8 << 20;
/// The most blocks that verification reads at a time.
const GROUP_BLOCKS_MAX: usize = 64;
/// The most records that verification examines while it holds the lock.
const LOOKED_AT_MAX: u32 = 4096;

/// A block that could not be read or did not match its checksum. It is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BadBlock {
    /// The block's id.
    pub id: BlockId,
    /// The number of the block's tenant.
    pub tenant: u32,
    /// The number of the block's space.
    pub space: u32,
    /// The id of the put that wrote the block.
    pub write_id: u32,
    /// Why the block failed verification.
    pub failure: ReadFailure,
}

/// What a step of verification found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verified {
    /// The record at which to continue, or 0 after the last one.
    pub next: u32,
    /// The number of blocks that passed verification.
    pub blocks: u64,
    /// The payload bytes of the blocks that passed verification.
    pub bytes: u64,
    /// The blocks that failed verification.
    pub bad: Vec<BadBlock>,
    /// The step stopped early, at its deadline or on a full read queue. Repeat it from
    /// [`Verified::next`].
    pub hurried: bool,
}

impl FlashStore {
    /// Verifies the checksums of about `bytes_max` bytes of blocks, starting at record `from`. Bad
    /// blocks are dropped and reported. The call blocks for up to `deadline`, so a completion
    /// callback must not make it.
    #[must_use]
    pub fn verify(&self, from: u32, bytes_max: u64, deadline: Duration) -> Verified {
        let until = Instant::now() + deadline;
        let mut verified = Verified {
            next: from,
            ..Verified::default()
        };
        let mut read_bytes = 0;
        loop {
            let (group, next) = self.next_group(verified.next);
            read_bytes += group
                .iter()
                .map(|location| u64::from(location.payload_bytes))
                .sum::<u64>();
            if !self.verify_group(&group, until, &mut verified) {
                verified.hurried = true;
                return verified;
            }
            verified.next = next;
            if next == 0 || read_bytes >= bytes_max {
                return verified;
            }
        }
    }

    /// Verifies every block. A store that is reopened after a failed sync needs this before it is
    /// trusted.
    #[must_use]
    pub fn check(&self, deadline: Duration) -> Verified {
        self.verify(0, u64::MAX, deadline)
    }

    /// Returns the next group of blocks, and the record at which to continue.
    fn next_group(&self, from: u32) -> (Vec<Location>, u32) {
        let state = self.shared().state.lock();
        let used = state.index.slots_used();
        let end = used.min(from.saturating_add(LOOKED_AT_MAX));
        let mut group = Vec::new();
        let mut bytes = 0;
        for slot in from..end {
            if group.len() == GROUP_BLOCKS_MAX || bytes >= GROUP_BYTES_MAX {
                return (group, slot);
            }
            if let Some(location) = state.locate_slot(slot) {
                bytes += u64::from(location.payload_bytes);
                group.push(location);
            }
        }
        (group, if end == used { 0 } else { end })
    }

    /// Verifies a group, and returns false if some of its reads did not run.
    fn verify_group(&self, group: &[Location], until: Instant, verified: &mut Verified) -> bool {
        let (sender, ends) = channel();
        let reads: Vec<ReadInto> = (0..)
            .zip(group)
            .map(|(tag, location)| ReadInto {
                tag,
                location: *location,
                buffer: Box::new(PageMemory::new(location.buffer_bytes())),
                verify: true,
            })
            .collect();
        self.read(reads, &ends_to(sender));
        let mut complete = true;
        for _ in group {
            let rest = until.saturating_duration_since(Instant::now());
            let Ok(end) = ends.recv_timeout(rest) else {
                return false;
            };
            let location = &group[end.tag as usize];
            match end.result {
                Ok(()) => {
                    verified.blocks += 1;
                    verified.bytes += u64::from(location.payload_bytes);
                }
                Err(failure @ (ReadFailure::Io { .. } | ReadFailure::Corrupt)) => {
                    verified.bad.push(BadBlock {
                        id: location.id,
                        tenant: location.spec.tenant,
                        space: location.spec.space,
                        write_id: location.write_id,
                        failure,
                    });
                }
                Err(ReadFailure::Gone | ReadFailure::BadBuffer { .. }) => {}
                Err(ReadFailure::Busy { .. } | ReadFailure::Stopped) => complete = false,
            }
        }
        complete
    }
}
