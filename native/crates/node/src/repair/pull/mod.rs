//! Backfill: copies cache blocks from a previous owner through the block protocol.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use holdfast_checksum::Crc32c;
use holdfast_engine::{PutKey, Reservation, SpaceSpec};
use holdfast_tiers::OldestFirst;
use holdfast_wire::{KeyStatus, ListAnswer, ListRequest, ListedBlock, TICKET_BYTES};

use crate::admission::admitted_put::WantedBlock;
use crate::repair::listing::age_ms;
use crate::repair::peer_connection::{Peer, PeerConnection, PeerError};
use crate::repair::rebalance_tombstones::Page;
use crate::server::route::check_bitmap;
use crate::server::shared::Shared;
use crate::{Node, NodeError};

/// Blocks listed at a time.
const PAGE_BLOCKS_MAX: u32 = 1024;
/// The most payload bytes that are requested at a time, unless one block is larger.
const BATCH_BYTES: u64 = 16 << 20;

/// The longest wait for a batch to be written to flash. With this limit, a disk that is overloaded
/// by client puts slows a migration down, but cannot stop it.
const WRITE_BACK_WAIT: Duration = Duration::from_millis(250);

/// What to copy, and from whom.
#[derive(Debug, Clone)]
pub struct PullRequest {
    /// The peer's `host:port`.
    pub peer_address: String,
    /// The peer's id.
    pub peer_node: u64,
    /// A node ticket.
    pub ticket: [u8; TICKET_BYTES],
    /// The number of placement groups in the cluster map.
    pub group_count: u32,
    /// The groups to copy, as a bitmap: group g is bit g % 8 of byte g / 8.
    pub groups: Vec<u8>,
    /// 0 for the first call, then the previous call's `next_cursor`.
    pub cursor: u128,
    /// The number of payload bytes after which the call ends.
    pub bytes_max: u64,
    /// The time after which the call ends, in milliseconds.
    pub deadline_ms: u32,
    /// The settings of the cache spaces, by number. Blocks of other spaces are skipped.
    pub spaces: HashMap<u32, SpaceSpec>,
}

/// The progress of one call of [`Node::pull`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PullResult {
    /// Cursor of the next call; 0 at the end.
    pub next_cursor: u128,
    /// Blocks that are stored here by this call.
    pub blocks: u64,
    /// The total size of the stored blocks, in bytes.
    pub bytes: u64,
}

impl Node {
    /// Copies blocks that this node lacks from a peer into its own engine, the oldest first. Blocks the
    /// calling thread. A block whose bytes do not match its checksum is left out.
    ///
    /// # Errors
    /// [`NodeError::Pull`] when the peer cannot be reached, refuses, or breaks the protocol, or
    /// when the time is over before one page is done; [`NodeError::Bitmap`] for a wrong bitmap.
    pub fn pull(&self, request: &PullRequest) -> Result<PullResult, NodeError> {
        check_bitmap(request.group_count, &request.groups)?;
        let pull = Pull {
            shared: &self.shared,
            request,
            done: PullResult {
                next_cursor: request.cursor,
                blocks: 0,
                bytes: 0,
            },
        };
        pull.run().map_err(|error| NodeError::Pull {
            node: request.peer_node,
            address: request.peer_address.clone(),
            reason: error.to_string(),
        })
    }
}

struct Pull<'a> {
    shared: &'a Shared,
    request: &'a PullRequest,
    done: PullResult,
}

/// The memory reserved for a block to be copied, and the write id with which it was listed.
struct PulledBlock {
    wanted: WantedBlock,
    write_id: u32,
}

impl Pull<'_> {
    fn run(mut self) -> Result<PullResult, PeerError> {
        let deadline_us =
            self.shared.clock.monotonic_us() + u64::from(self.request.deadline_ms) * 1000;
        let peer = Peer {
            node: self.request.peer_node,
            address: self.request.peer_address.clone(),
            ticket: self.request.ticket,
        };
        let mut connection = PeerConnection::open(self.shared, &peer, deadline_us)?;
        let mut pages = 0;
        loop {
            match self.page(&mut connection) {
                Ok(next_cursor) => self.done.next_cursor = next_cursor,
                // Report the progress so far. The next call lists the unfinished page again.
                Err(PeerError::Deadline) if pages > 0 || self.done.blocks > 0 => {
                    return Ok(self.done);
                }
                Err(error) => return Err(error),
            }
            pages += 1;
            if self.done.next_cursor == 0 || self.done.bytes >= self.request.bytes_max {
                return Ok(self.done);
            }
        }
    }

    /// Copies the missing blocks of one page, and returns the next cursor. The upper half of a
    /// cursor is the `OldestFirst` state, and the lower half is the peer's own cursor.
    fn page(&mut self, connection: &mut PeerConnection<'_>) -> Result<u128, PeerError> {
        let mut order = OldestFirst::from_bits((self.done.next_cursor >> 64) as u64);
        let bytes_left = self.request.bytes_max.saturating_sub(self.done.bytes);
        let now_ms = self.shared.clock.monotonic_ms();
        let rebalance_tombstones = self.shared.rebalance_tombstones.begin_page(now_ms);
        let mut page = self.list(connection, PAGE_BLOCKS_MAX)?;
        // A cursor cannot resume in mid-page. If the page exceeds `bytes_left`, list a shorter one.
        let (mut trial, mut bytes) = (order, 0);
        let fits = |block: &&ListedBlock| {
            bytes +=
                u64::from(block.block_bytes) * u64::from(self.wants(block, &mut trial, now_ms));
            bytes <= bytes_left
        };
        let fitting = page.blocks.iter().take_while(fits).count().max(1);
        if fitting < page.blocks.len() {
            page = self.list(connection, fitting as u32)?;
        }
        let mut by_space: BTreeMap<u32, Vec<ListedBlock>> = BTreeMap::new();
        for block in page.blocks {
            if self.wants(&block, &mut order, now_ms) {
                by_space.entry(block.space).or_default().push(block);
            }
        }
        for (space, blocks) in by_space {
            let spec = self.request.spaces[&space];
            let batch = (BATCH_BYTES / u64::from(spec.block_bytes)).max(1) as usize;
            for blocks in blocks.chunks(batch) {
                self.copy(connection, &spec, blocks, &rebalance_tombstones)?;
            }
        }
        let order = if page.next == 0 {
            order.next_walk()
        } else {
            Some(order)
        };
        Ok(order.map_or(0, |order| {
            u128::from(order.to_bits()) << 64 | u128::from(page.next)
        }))
    }

    /// Lists the next page, and waits if the peer's cluster map is older than this node's.
    fn list(
        &self,
        connection: &mut PeerConnection<'_>,
        limit: u32,
    ) -> Result<ListAnswer, PeerError> {
        connection.list(&ListRequest {
            cursor: self.done.next_cursor as u64,
            limit,
            group_count: self.request.group_count,
            groups: self.request.groups.clone(),
        })
    }

    /// Returns whether this walk copies a listed block.
    fn wants(&self, block: &ListedBlock, order: &mut OldestFirst, now_ms: u64) -> bool {
        self.request.spaces.get(&block.space).is_some_and(|spec| {
            spec.tenant == block.tenant
                && spec.block_bytes == block.block_bytes
                && spec.block_bytes != 0
                && !self.shared.is_dropped(block.space)
                && order.takes(block.idle_ms)
                && (self.shared.engine).wants_copy(spec, &block.id, block.idle_ms, now_ms)
        })
    }

    /// Copies blocks of one space that are not here yet.
    fn copy(
        &mut self,
        connection: &mut PeerConnection<'_>,
        spec: &SpaceSpec,
        blocks: &[ListedBlock],
        rebalance_tombstones: &Page<'_>,
    ) -> Result<(), PeerError> {
        let pulled = self.reserve(spec, blocks);
        if pulled.is_empty() {
            return Ok(());
        }
        let ids: Vec<_> = pulled.iter().map(|reserved| reserved.wanted.id).collect();
        connection.ask(spec.space, &ids)?;
        let answers = connection.answers(ids.len(), spec.block_bytes)?;
        let mut kept = Vec::with_capacity(pulled.len());
        for (mut reserved, answer) in pulled.into_iter().zip(answers) {
            if answer.status != KeyStatus::Hit {
                continue;
            }
            let mut digest = Crc32c::new();
            let slot = reserved.wanted.slot.as_mut_slice();
            connection.read_payload(slot, |piece| digest.update(piece))?;
            // A different write id means that the block was replaced after it was listed.
            if digest.value() == answer.crc && reserved.write_id == answer.write_id {
                kept.push((reserved.wanted, answer.crc));
            }
        }
        if self.shared.is_dropped(spec.space) {
            return Ok(());
        }
        let ids = kept.iter().map(|(wanted, _)| wanted.id);
        let removed = rebalance_tombstones.removed(spec.space, ids);
        let kept = kept.into_iter().zip(removed);
        let kept = kept
            .filter(|(_, removed)| !removed)
            .map(|((wanted, crc), _)| (wanted.slot, crc));
        let visible = self.shared.engine.commit_batch(kept);
        let stored = visible.into_iter().filter(|visible| *visible).count() as u64;
        self.shared.engine.wait_for_copies(WRITE_BACK_WAIT);
        self.done.blocks += stored;
        self.done.bytes += stored * u64::from(spec.block_bytes);
        Ok(())
    }

    /// Reserves memory for the missing blocks. A copy keeps its original's write id and expiry, so
    /// the engine is called once for each combination of write id and age.
    fn reserve(&self, spec: &SpaceSpec, blocks: &[ListedBlock]) -> Vec<PulledBlock> {
        let now_ms = self.shared.clock.monotonic_ms();
        let mut by_write: BTreeMap<(u32, u64), Vec<&ListedBlock>> = BTreeMap::new();
        for block in blocks {
            let write = (block.write_id, age_ms(spec, block.ttl_left_ms));
            by_write.entry(write).or_default().push(block);
        }
        let mut pulled = Vec::with_capacity(blocks.len());
        let mut reservations = Vec::new();
        for ((write_id, age_ms), blocks) in by_write {
            let key = |block: &&ListedBlock| PutKey {
                id: block.id,
                position: block.position,
            };
            let keys: Vec<PutKey> = blocks.iter().map(key).collect();
            let engine = &self.shared.engine;
            engine.reserve_copies(spec, &keys, write_id, age_ms, now_ms, &mut reservations);
            for (block, reservation) in blocks.iter().zip(reservations.drain(..)) {
                if let Reservation::Write(slot) = reservation {
                    let wanted = WantedBlock {
                        key: pulled.len() as u32,
                        id: block.id,
                        slot: slot.idle_for(block.idle_ms),
                    };
                    pulled.push(PulledBlock { wanted, write_id });
                }
            }
        }
        pulled
    }
}
