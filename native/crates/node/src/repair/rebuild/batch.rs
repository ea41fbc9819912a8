//! Executes a batch of the rebuild plan: reads other owners' chunks and stores the missing ones.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use holdfast_checksum::Crc32c;
use holdfast_engine::{PutKey, Reservation};
use holdfast_erasure::Workspace;
use holdfast_tiers::ReservedBlock;
use holdfast_wire::{BlockId, KeyStatus, TICKET_BYTES};

use super::chunk::make_chunk;
use super::plan::{Lost, Source, SurveyedSpace};
use super::request::Rebuilt;
use crate::durable::put::reserve_over;
use crate::repair::listing::age_ms;
use crate::repair::peer_connection::{Peer, PeerConnection, PeerError};
use crate::repair::rebalance_tombstones::Page;
use crate::server::shared::Shared;

/// Missing chunks of one space that are rebuilt together, with the requests sent for their sources.
pub(super) struct Batch<'a> {
    space: SurveyedSpace,
    works: Vec<Work>,
    asked: Asked,
    /// Tracks the deletes since before the first request, so that those blocks are not restored.
    page: Page<'a>,
}

/// One missing chunk, and what was read for it so far.
struct Work {
    lost: Lost,
    /// The number of sources that have been requested.
    asked: usize,
    /// The checksums of the source chunks that have been read and verified.
    read: Vec<u32>,
}

/// The outstanding requests to each node, in order: the index in `works`, and the source.
type Asked = BTreeMap<u16, Vec<(usize, Source)>>;

/// Rebuilds batches of chunks. It holds the connections to other owners and the decoder's memory.
pub(super) struct Rebuilder<'a> {
    shared: &'a Shared,
    peers: Arc<[Peer]>,
    ticket: &'a [u8; TICKET_BYTES],
    deadline_us: u64,
    /// Connections that are open; `None` where one failed and is not tried again.
    connections: HashMap<u16, Option<PeerConnection<'a>>>,
    workspace: Workspace,
}

impl Batch<'_> {
    fn needed(&self) -> usize {
        usize::from(self.space.data.max(1))
    }

    fn chunk_bytes(&self) -> usize {
        self.space.spec.block_bytes as usize
    }

    pub(super) fn tenant(&self) -> u32 {
        self.space.spec.tenant
    }

    pub(super) fn into_lost(self) -> impl Iterator<Item = Lost> {
        self.works.into_iter().map(|work| work.lost)
    }
}

impl<'a> Rebuilder<'a> {
    pub(super) fn new(
        shared: &'a Shared,
        peers: Arc<[Peer]>,
        ticket: &'a [u8; TICKET_BYTES],
        deadline_us: u64,
    ) -> Self {
        Self {
            shared,
            peers,
            ticket,
            deadline_us,
            connections: HashMap::new(),
            workspace: Workspace::new(),
        }
    }

    /// Starts a batch by requesting its source chunks. No other request may be sent before
    /// [`Rebuilder::read`] is called.
    pub(super) fn begin(&mut self, space: SurveyedSpace, lost: Vec<Lost>) -> Batch<'a> {
        let works = lost.into_iter().map(|lost| Work {
            lost,
            asked: 0,
            read: Vec::new(),
        });
        let rebalance_tombstones = &self.shared.rebalance_tombstones;
        let mut batch = Batch {
            space,
            works: works.collect(),
            asked: Asked::new(),
            page: rebalance_tombstones.begin_page(self.shared.clock.monotonic_ms()),
        };
        self.ask(&mut batch);
        batch
    }

    /// Requests the source chunks that are still needed, as far as untried sources remain.
    fn ask(&mut self, batch: &mut Batch<'_>) {
        let needed = batch.needed();
        for (number, work) in batch.works.iter_mut().enumerate() {
            let rest = &work.lost.sources[work.asked..];
            for source in rest.iter().take(needed - work.read.len()) {
                let asked = batch.asked.entry(source.node).or_default();
                asked.push((number, *source));
                work.asked += 1;
            }
        }
        // Send all requests before reading any response, so that the peers work in parallel.
        for (node, chunks) in &batch.asked {
            let ids = chunks.iter().map(|(work, _)| batch.works[*work].lost.id);
            let ids: Vec<_> = ids.collect();
            self.with_connection(*node, |connection| match batch.space.is_durable() {
                true => connection.ask_checked(batch.space.spec.space, &ids),
                false => connection.ask(batch.space.spec.space, &ids),
            });
        }
    }

    /// Reads the requested chunks into `memory`, and tries other sources for those that fail.
    pub(super) fn read(
        &mut self,
        batch: &mut Batch<'_>,
        memory: &mut Vec<u8>,
        rebuilt: &mut Rebuilt,
    ) {
        let (chunk_bytes, stride) = (batch.chunk_bytes(), batch.needed() * batch.chunk_bytes());
        let needed = batch.works.len() * stride;
        if memory.len() < needed {
            memory.resize(needed, 0);
        }
        let is_durable = batch.space.is_durable();
        while !batch.asked.is_empty() {
            let works = &mut batch.works;
            for (node, chunks) in std::mem::take(&mut batch.asked) {
                self.with_connection(node, |connection| {
                    let answers = connection.answers(chunks.len(), chunk_bytes as u32)?;
                    for ((number, source), answer) in chunks.iter().zip(answers) {
                        if answer.status != KeyStatus::Hit {
                            continue;
                        }
                        let work = &mut works[*number];
                        let at = number * stride + work.read.len() * chunk_bytes;
                        let mut digest = Crc32c::new();
                        let place = &mut memory[at..at + chunk_bytes];
                        connection.read_payload(place, |piece| digest.update(piece))?;
                        rebuilt.bytes_read += chunk_bytes as u64;
                        // A durable block that predates stamps is listed with digest 0, but is sent
                        // with its write id, so the two cannot be compared.
                        let is_listed = answer.write_id == source.write_id
                            || (is_durable && source.write_id == 0);
                        if is_listed && [digest.value(), answer.crc] == [source.crc; 2] {
                            work.read.push(answer.crc);
                        }
                    }
                    Ok(())
                });
            }
            self.ask(batch);
        }
    }

    /// Rebuilds and stores a batch's chunks. Returns false if the store has run out of room. Cache
    /// blocks are evicted to make room for durable chunks, but not for cache chunks.
    pub(super) fn make(&mut self, batch: &Batch<'_>, memory: &[u8], rebuilt: &mut Rebuilt) -> bool {
        let needed = batch.needed();
        let blocks = memory.chunks_exact(needed * batch.chunk_bytes());
        let whole = batch.works.iter().zip(blocks);
        let whole: Vec<_> = whole
            .filter(|(work, _)| work.read.len() == needed)
            .collect();
        let engine = &self.shared.engine;
        let evictions = engine.evictions();
        let mut no_space = 0;
        let slots = whole.iter();
        let slots: Vec<_> = slots
            .map(|(work, read)| {
                let needs_memory = !batch.space.is_durable() && work.lost.replaces.is_none();
                if needs_memory && engine.would_evict(&batch.space.spec) {
                    no_space += 1;
                    return None;
                }
                let can_be_made = self.can_replace(&batch.space, work, read);
                can_be_made.then(|| self.reserve(&batch.space, &work.lost))?
            })
            .collect();
        let has_evicted = !batch.space.is_durable() && engine.evictions() != evictions;
        let made = self.fill(batch, &whole, slots);
        let (stored, refused) = self.store(batch, made);
        no_space += refused;
        rebuilt.chunks += stored;
        rebuilt.bytes += stored * batch.chunk_bytes() as u64;
        rebuilt.failed += batch.works.len() as u64 - stored - no_space;
        rebuilt.no_space += no_space;
        no_space == 0 && !has_evicted
    }

    /// Runs `act` on the connection to a node. A connection that has failed is not tried again.
    fn with_connection(
        &mut self,
        node: u16,
        act: impl FnOnce(&mut PeerConnection<'a>) -> Result<(), PeerError>,
    ) {
        let connection = self.connections.entry(node).or_insert_with(|| {
            let peer = Peer {
                ticket: *self.ticket,
                ..self.peers[usize::from(node)].clone()
            };
            PeerConnection::open(self.shared, &peer, self.deadline_us).ok()
        });
        if let Some(open) = connection
            && act(open).is_err()
        {
            *connection = None;
        }
    }

    /// Checks by a trial rebuild that a stored chunk can be replaced. True if none is stored.
    fn can_replace(&mut self, space: &SurveyedSpace, work: &Work, read: &[u8]) -> bool {
        let lost = &work.lost;
        lost.replaces.is_none() || {
            let mut chunk = vec![0; space.spec.block_bytes as usize];
            make_chunk(
                &mut self.workspace,
                space,
                lost,
                &work.read,
                read,
                &mut chunk,
            )
            .is_some()
        }
    }

    /// Reserves memory for a chunk, after deleting the stored chunk that it replaces, if any.
    fn reserve(&self, space: &SurveyedSpace, lost: &Lost) -> Option<ReservedBlock> {
        let engine = &self.shared.engine;
        let now_ms = self.shared.clock.monotonic_ms();
        if space.is_durable() {
            return self.reserve_durable(space, lost);
        }
        if let Some(crc) = lost.replaces {
            let mut stored = Vec::new();
            engine.stat(lost.space, &[lost.id], now_ms, &mut stored);
            let stored = stored.pop().flatten()?;
            if stored.crc != crc {
                return None;
            }
            let chunk = (lost.id, stored.write_id);
            engine.delete_writes(lost.space, &[chunk], now_ms, &mut [false]);
        }
        let key = PutKey {
            id: lost.id,
            position: lost.position,
        };
        let age_ms = age_ms(&space.spec, lost.ttl_left_ms);
        let (spec, write_id) = (&space.spec, lost.write_id);
        let mut reservations = Vec::new();
        engine.reserve_copies(spec, &[key], write_id, age_ms, now_ms, &mut reservations);
        match reservations.pop() {
            Some(Reservation::Write(slot)) => Some(slot),
            _ => None,
        }
    }

    /// Reserves memory for a durable chunk, unless the key's record has changed since the survey.
    fn reserve_durable(&self, space: &SurveyedSpace, lost: &Lost) -> Option<ReservedBlock> {
        let record = self.shared.engine.records(lost.space, &[lost.id]).ok()?[0];
        let is_planned_for = record
            .content
            .is_none_or(|it| Some(it.crc) == lost.replaces);
        if lost.is_settled_by(&record) || !is_planned_for {
            return None;
        }
        match reserve_over(self.shared, &space.spec, (lost.id, record), lost.write_id) {
            Reservation::Write(reserved) => Some(reserved.stamped(lost.stamp, true)),
            _ => None,
        }
    }

    /// Rebuilds the chunks into their slots. Returns the successful ones with their checksums.
    fn fill(
        &mut self,
        batch: &Batch<'_>,
        whole: &[(&Work, &[u8])],
        slots: Vec<Option<ReservedBlock>>,
    ) -> Vec<(BlockId, (ReservedBlock, u32))> {
        let space = &batch.space;
        let mut made = Vec::with_capacity(slots.len());
        for ((work, read), slot) in whole.iter().zip(slots) {
            let Some(mut slot) = slot else { continue };
            let chunk = slot.as_mut_slice();
            let workspace = &mut self.workspace;
            if let Some(crc) = make_chunk(workspace, space, &work.lost, &work.read, read, chunk) {
                made.push((work.lost.id, (slot, crc)));
            }
        }
        made
    }

    /// Returns how many chunks were stored, and how many found durable storage full.
    fn store(&self, batch: &Batch<'_>, made: Vec<(BlockId, (ReservedBlock, u32))>) -> (u64, u64) {
        let space = batch.space.spec.space;
        if self.shared.is_dropped(space) {
            return (0, 0);
        }
        if batch.space.is_durable() {
            let left_us = (self.deadline_us).saturating_sub(self.shared.clock.monotonic_us());
            // Discard the copies if the deadline has passed. A block might have been deleted, and
            // its tombstone already removed, so that storing the copy would revive it.
            let reservations = made
                .into_iter()
                .filter(|_| left_us > 0)
                .map(|(_, reserved)| reserved);
            let results =
                (self.shared).commit_synced(reservations.collect(), Duration::from_micros(left_us));
            let stored = results.iter().filter(|end| end.is_ok()).count();
            let full = results
                .iter()
                .filter(|end| end.is_err_and(|why| why.is_full()));
            return (stored as u64, full.count() as u64);
        }
        let removed = batch.page.removed(space, made.iter().map(|(id, _)| *id));
        let kept = made
            .into_iter()
            .zip(removed)
            .filter(|(_, removed)| !removed);
        let visible = (self.shared.engine).commit_batch(kept.map(|((_, reserved), _)| reserved));
        (visible.into_iter().filter(|it| *it).count() as u64, 0)
    }
}
