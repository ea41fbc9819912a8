use std::sync::Arc;

use holdfast_engine::PinnedBlock;
use holdfast_tiers::{Cold, Fetched};
use holdfast_wire::limits::PAYLOAD_BYTES_MAX;
use holdfast_wire::{BlockId, Header, KeyStatus, KeysRequest};

use crate::admission::budget::{Charge, charge_of};
use crate::connection::context::Context;
use crate::connection::exchange::Exchange;
use crate::connection::flash_reads::FlashReads;
use crate::connection::outgoing::RequestInfo;
use crate::connection::parked::Parked;
use crate::connection::session::Session;
use crate::metrics::cache_use::BlockUse;

/// The state of one key of a get.
pub(super) enum Entry {
    Block(PinnedBlock),
    /// There is no block, and there will be none.
    None(KeyStatus),
    /// The block is being read from flash.
    Awaited,
}

impl Entry {
    /// Whether the entry is a block in an overflow buffer, which can only be sent over a socket.
    pub(super) fn is_outside_arena(&self) -> bool {
        matches!(self, Self::Block(block) if !block.is_in_arena())
    }
}

/// The state of all keys of a get.
pub(super) struct Gathered {
    pub(super) entries: Vec<Entry>,
    charged_bytes: u64,
    /// The charge for all blocks that are pinned or are to be read from flash.
    pub(super) charge: Charge,
    /// The blocks that must be read from flash.
    cold: Vec<Cold>,
}

/// Pins the blocks of a get that are in memory, and lists those that are on flash, as far as the
/// connection's and the tenant's budgets allow.
pub(super) fn gather(
    session: &Session,
    header: &Header,
    keys: &KeysRequest<'_>,
    context: &mut Context<'_>,
) -> Gathered {
    let mut found = std::mem::take(&mut context.scratch.blocks);
    let engine = &context.shared.engine;
    let cold = match session.is_node() {
        true => engine.get_for_copy(keys.space, keys.ids, context.now_ms(), &mut found),
        false => engine.get(keys.space, keys.ids, context.now_ms(), &mut found),
    };
    let first = found.iter().flatten().next().map(PinnedBlock::block_bytes);
    let first_cold = cold.first().map(|cold| cold.block_bytes() as usize);
    let block_bytes = first.or(first_cold).unwrap_or(0);
    let hits = (found.iter().flatten().count(), cold.len());
    let (charge, (mut available, mut available_cold)) = take_budget(session, block_bytes, hits);
    context.payload_bytes = ((available + available_cold) * block_bytes) as u64;
    let copies = session.copies(keys.space);
    let mut excess = Vec::new();
    let mut awaited = Vec::new();
    let mut next_cold = cold.into_iter().peekable();
    let mut entries = Vec::with_capacity(found.len());
    for (key, (id, block)) in (0..).zip(keys.ids.iter().zip(found.drain(..))) {
        let cold = next_cold.next_if(|cold| cold.key == key);
        entries.push(match (block, cold) {
            (Some(block), _) if available > 0 => {
                available -= 1;
                Entry::Block(block)
            }
            (None, Some(cold)) if available_cold > 0 => {
                available_cold -= 1;
                awaited.push(cold);
                Entry::Awaited
            }
            (None, None) => Entry::None(absent(id, copies, header, context)),
            (block, _) => {
                excess.extend(block);
                Entry::None(KeyStatus::Busy)
            }
        });
    }
    context.scratch.blocks = found;
    let hits = keys.ids.iter().zip(&entries);
    let hits = hits
        .filter(|it| !matches!(it.1, Entry::None(_)))
        .map(|it| it.0);
    session.note_use(keys.space, (BlockUse::Read, hits), context);
    session.note_flash_reads(keys.space, &awaited, context);
    if !excess.is_empty() {
        engine.memory().release_batch(excess);
    }
    Gathered {
        entries,
        charged_bytes: charge_of(block_bytes as u64),
        charge,
        cold: awaited,
    }
}

/// Charges the budgets for blocks in memory and on flash, and returns how many of each fit.
///
/// A get that waits for flash charges all its blocks to the `reads` budgets. If no flash read fits
/// there, only the blocks in memory are charged, to `pins`, and the get does not wait.
fn take_budget(
    session: &Session,
    block_bytes: usize,
    (here, cold): (usize, usize),
) -> (Charge, (usize, usize)) {
    let fitting = (PAYLOAD_BYTES_MAX as usize).checked_div(block_bytes);
    let fitting = fitting.unwrap_or(0);
    let charged_bytes = charge_of(block_bytes as u64);
    if cold > 0 && !session.backlog.is_flash_overloaded {
        let mut charge = Charge::none(&session.reads, &session.tenant.reads);
        let available = charge.take(charged_bytes, fitting.min(here + cold));
        if available > here {
            return (charge, (here, available - here));
        }
    }
    let mut charge = Charge::none(&session.pins, &session.tenant.pins);
    let available = charge.take(charged_bytes, fitting.min(here));
    (charge, (available, 0))
}

/// Returns the status of a missing block: `NotOwner` if the caller's map is outdated and this node
/// no longer owns the block, and otherwise `Miss`.
pub(super) fn absent(
    id: &BlockId,
    copies: u8,
    request: &Header,
    context: &Context<'_>,
) -> KeyStatus {
    let route = context.shared.route();
    if request.epoch < route.epoch() && !route.owns(id, copies) {
        KeyStatus::NotOwner
    } else {
        KeyStatus::Miss
    }
}

impl Gathered {
    pub(super) fn is_waiting(&self) -> bool {
        !self.cold.is_empty()
    }

    /// Begins to read what is on flash, and parks the request. `respond` gets the entries when the
    /// reads have ended or the request's time is over.
    pub(super) fn park(
        self,
        exchange: &mut Exchange,
        info: RequestInfo,
        context: &Context<'_>,
        respond: impl Respond,
    ) {
        exchange.parked.push(Box::new(ParkedGet {
            entries: self.entries,
            charged_bytes: self.charged_bytes,
            flash_reads: FlashReads::begin(&self.cold, self.charge, context),
            info,
            respond,
        }));
    }
}

/// A callback that sends a parked get's response. Its charge is still on the `reads` budgets.
pub(super) trait Respond:
    FnOnce(&mut Exchange, &Session, Vec<Entry>, Charge, &mut Context<'_>) + Send + 'static
{
}

impl<F> Respond for F where
    F: FnOnce(&mut Exchange, &Session, Vec<Entry>, Charge, &mut Context<'_>) + Send + 'static
{
}

struct ParkedGet<R> {
    entries: Vec<Entry>,
    charged_bytes: u64,
    flash_reads: Arc<FlashReads>,
    info: RequestInfo,
    respond: R,
}

impl<R: Respond> Parked for ParkedGet<R> {
    fn info(&self) -> RequestInfo {
        self.info
    }

    fn is_ready(&self) -> bool {
        self.flash_reads.is_complete()
    }

    /// Responds to the get. A block that has not arrived from flash is reported as a miss.
    fn answer(
        self: Box<Self>,
        exchange: &mut Exchange,
        session: &Session,
        context: &mut Context<'_>,
    ) {
        let mut entries = self.entries;
        let held = entries
            .iter()
            .filter(|entry| matches!(entry, Entry::Block(_)));
        let held = held.count() as u64;
        let (arrived, charge) = self.flash_reads.take(held, self.charged_bytes);
        for (key, fetched) in arrived {
            entries[key as usize] = match fetched {
                Fetched::Block(block) => Entry::Block(block),
                Fetched::Absent => Entry::None(KeyStatus::Miss),
                Fetched::Busy => Entry::None(KeyStatus::Busy),
            };
        }
        for entry in &mut entries {
            if matches!(entry, Entry::Awaited) {
                *entry = Entry::None(KeyStatus::Miss);
            }
        }
        (self.respond)(exchange, session, entries, charge, context);
    }
}
