//! The baselines: an exact LRU cache, alone or in front of flash with a write budget.

use std::collections::{BTreeMap, HashMap, HashSet};

/// One LRU cache for the whole cluster. It evicts the oldest prompt first, starting at its end.
#[derive(Default)]
pub struct Lru {
    pub room: usize,
    times: HashMap<u64, u64>,
    by_time: BTreeMap<u64, u64>,
    clock: u64,
}

impl Lru {
    pub fn new(room: usize) -> Self {
        Self {
            room,
            ..Self::default()
        }
    }

    /// Returns the usable prefix of a request, and stores the request.
    pub fn serve(&mut self, request: &[u64]) -> usize {
        let hits = request
            .iter()
            .take_while(|it| self.times.contains_key(it))
            .count();
        for &block in request.iter().rev() {
            self.clock += 1;
            if let Some(before) = self.times.insert(block, self.clock) {
                self.by_time.remove(&before);
            }
            self.by_time.insert(self.clock, block);
        }
        while self.times.len() > self.room {
            let (_, oldest) = self.by_time.pop_first().expect("it is not empty");
            self.times.remove(&oldest);
        }
        hits
    }
}

/// An exact LRU in memory, above flash that never evicts. While the budget lasts, flash stores all
/// of a request's missing blocks, so it never holds a block without its prefix.
pub struct LimitedWrites {
    memory: Lru,
    flash: HashSet<u64>,
    blocks_per_request: f64,
    saved: f64,
    saved_max: f64,
}

impl LimitedWrites {
    pub fn new(memory_blocks: usize, blocks_per_request: f64, saved_max: f64) -> Self {
        Self {
            memory: Lru::new(memory_blocks),
            flash: HashSet::new(),
            blocks_per_request,
            saved: saved_max,
            saved_max,
        }
    }

    pub fn serve(&mut self, request: &[u64]) -> usize {
        let on_flash = request
            .iter()
            .take_while(|it| self.flash.contains(it))
            .count();
        self.saved = (self.saved + self.blocks_per_request).min(self.saved_max);
        if self.saved > 0.0 {
            self.saved -= (request.len() - on_flash) as f64;
            self.flash.extend(request);
        }
        self.memory.serve(request).max(on_flash)
    }
}
