//! Scrubbing: reads stored blocks and verifies their checksums.

use std::time::Duration;

use crate::Node;

const LIST_BLOCKS: usize = 64;
/// The cursor bit for the flash phase of a scrub, which follows the memory phase.
const ON_FLASH: u64 = 1 << 63;
/// Longest wait for the disk.
const FLASH_DEADLINE: Duration = Duration::from_secs(10);

/// What one call of [`Node::scrub`] did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// The cursor for the next call, or 0 at the end.
    pub next: u64,
    /// Blocks that were read.
    pub blocks: u64,
    /// The total size of the blocks that were read, in bytes.
    pub bytes: u64,
    /// Blocks whose bytes were wrong, and which were dropped.
    pub corrupt: u64,
}

impl Node {
    /// Verifies about `bytes_max` bytes of blocks from `cursor` on (0 to begin), and drops those
    /// with a wrong checksum. It covers memory first and then flash, where it blocks, and does not
    /// change the eviction order. Concurrent writes may be skipped; their commit has verified them.
    pub fn scrub(&self, cursor: u64, bytes_max: u64) -> Scrubbed {
        if cursor & ON_FLASH == 0 {
            self.scrub_memory(cursor, bytes_max)
        } else {
            self.scrub_flash((cursor & !ON_FLASH) as u32, bytes_max)
        }
    }

    fn scrub_memory(&self, cursor: u64, bytes_max: u64) -> Scrubbed {
        let memory = self.shared.engine.memory();
        let mut scrubbed = Scrubbed {
            next: cursor,
            ..Scrubbed::default()
        };
        let mut listed = Vec::with_capacity(LIST_BLOCKS);
        while scrubbed.bytes < bytes_max {
            listed.clear();
            let now_ms = self.shared.clock.monotonic_ms();
            let cursor = scrubbed.next;
            scrubbed.next = memory.list(cursor, LIST_BLOCKS, 1, &|_| true, now_ms, &mut listed);
            for block in &listed {
                scrubbed.blocks += 1;
                scrubbed.bytes += u64::from(block.block_bytes);
                let dropped = memory.drop_if_corrupt(block.space, &block.id, block.write_id);
                scrubbed.corrupt += u64::from(dropped);
            }
            if scrubbed.next == 0 {
                let has_flash = self.shared.config.flash.is_some();
                scrubbed.next = if has_flash { ON_FLASH } else { 0 };
                break;
            }
        }
        scrubbed
    }

    fn scrub_flash(&self, from: u32, bytes_max: u64) -> Scrubbed {
        let store = &self.shared.engine;
        let Some(verified) = store.verify_flash(from, bytes_max, FLASH_DEADLINE) else {
            return Scrubbed::default();
        };
        let bad = verified.bad.len() as u64;
        let more = verified.next != 0 || verified.hurried;
        Scrubbed {
            next: if more {
                ON_FLASH | u64::from(verified.next)
            } else {
                0
            },
            blocks: verified.blocks + bad,
            bytes: verified.bytes,
            corrupt: bad,
        }
    }
}
