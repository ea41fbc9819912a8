//! Collects the flash reads that one request waits for.

use std::sync::Arc;

use holdfast_tiers::{Cold, FetchDone, Fetched};
use parking_lot::Mutex;

use crate::admission::budget::Charge;
use crate::connection::context::Context;
use crate::server::wakeup::Wakeup;

/// The flash reads that one request waits for.
///
/// This value lives until the last read has completed, even if the request was answered earlier, so
/// that the memory being read into stays charged to a budget.
pub(crate) struct FlashReads {
    state: Mutex<State>,
    wakeup: Wakeup,
}

struct State {
    /// Blocks that have not arrived.
    left: usize,
    arrived: Vec<(u32, Fetched)>,
    charge: Charge,
    /// Whether the request has been answered. Blocks that arrive afterwards are dropped.
    over: bool,
}

impl FlashReads {
    /// Starts the reads. `charge` covers these blocks and any others that the request holds.
    pub(crate) fn begin(cold: &[Cold], charge: Charge, context: &Context<'_>) -> Arc<Self> {
        let flash_reads = Arc::new(Self {
            state: Mutex::new(State {
                left: cold.len(),
                arrived: Vec::with_capacity(cold.len()),
                charge,
                over: false,
            }),
            wakeup: context.wakeup(),
        });
        let arriving = Arc::clone(&flash_reads);
        let done: FetchDone = Arc::new(move |key, fetched| arriving.arrive(key, fetched));
        let engine = &context.shared.engine;
        engine.fetch_for(context.flow, cold, context.now_ms(), &done);
        flash_reads
    }

    fn arrive(&self, key: u32, fetched: Fetched) {
        let mut state = self.state.lock();
        state.left -= 1;
        let complete = state.left == 0 && !state.over;
        let unwanted = if state.over {
            Some(fetched)
        } else {
            state.arrived.push((key, fetched));
            None
        };
        drop(state);
        // Dropping a block takes the engine's lock, so do it after releasing the state lock.
        drop(unwanted);
        if complete {
            self.wakeup.wake();
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.state.lock().left == 0
    }

    /// Returns the results so far, with the charge for their blocks and for `held` other blocks of
    /// the request. The remainder stays charged until all reads have completed.
    pub(crate) fn take(&self, held: u64, charged_bytes: u64) -> (Vec<(u32, Fetched)>, Charge) {
        let mut state = self.state.lock();
        state.over = true;
        let arrived = std::mem::take(&mut state.arrived);
        let is_block = |(_, fetched): &&(u32, Fetched)| matches!(fetched, Fetched::Block(_));
        let blocks = held + arrived.iter().filter(is_block).count() as u64;
        let charge = state.charge.split(blocks * charged_bytes);
        (arrived, charge)
    }
}
