/// The most ticks in one residence time (see [`Clock`]), which limits the resolution of ages.
const TICKS_PER_RESIDENCE: u64 = 4096;
/// The ticks between two marks. A mark is a sample of the engine-wide clock; see `Clock::marks`.
const TICKS_PER_MARK: u32 = 64;
/// The number of marks that the clock keeps, which covers two residence times.
const MARKS: usize = 128;

/// The logical clock of one class (the extents of one tenant and slot size). It advances with
/// insertions, so ageing does not depend on the request rate. A residence time is the time in which
/// as many blocks are inserted as the class holds. The tick does not change within a batch, so the
/// blocks of one request have the same age.
#[derive(Debug)]
pub(crate) struct Clock {
    inserts: u64,
    inserts_per_tick: u64,
    blocks: u64,
    tick: u32,
    /// The engine time (total bytes inserted in all classes), sampled once per `TICKS_PER_MARK`
    /// ticks at the last batch of that period. It makes the ages of different classes comparable.
    marks: [u64; MARKS],
    marked: u32,
}

impl Clock {
    pub(crate) fn new(engine_time: u64) -> Self {
        Self {
            inserts: 0,
            inserts_per_tick: 1,
            blocks: 0,
            tick: 0,
            marks: [engine_time; MARKS],
            marked: 0,
        }
    }

    /// Adapts the length of a tick to the class's new number of slots.
    pub(crate) fn resize(&mut self, slots: u64) {
        let per_tick = slots
            .div_ceil(TICKS_PER_RESIDENCE)
            .max(1)
            .next_power_of_two();
        // The current tick keeps its number; only later ticks have the new length.
        self.inserts = u64::from(self.tick) * per_tick + self.inserts % self.inserts_per_tick;
        self.inserts_per_tick = per_tick;
    }

    /// Fixes the tick and the class's block count for the batch that begins.
    pub(crate) fn begin_batch(&mut self, engine_time: u64, blocks: u64) {
        self.blocks = blocks;
        self.tick = (self.inserts / self.inserts_per_tick) as u32;
        let mark = self.tick / TICKS_PER_MARK;
        if mark != self.marked {
            let passed = mark.wrapping_sub(self.marked).min(MARKS as u32);
            for step in 0..passed {
                self.marks[mark.wrapping_sub(step) as usize % MARKS] = engine_time;
            }
            self.marked = mark;
        }
        // Update the current mark on every batch. A class with few inserts stays at one mark for a
        // long time, and an outdated engine time would make its new blocks look old.
        self.marks[mark as usize % MARKS] = engine_time;
    }

    pub(crate) fn inserted(&mut self) {
        self.inserts += 1;
    }

    /// Returns the tick of the current batch.
    #[inline]
    pub(crate) fn tick(&self) -> u32 {
        self.tick
    }

    /// Returns the number of ticks in one residence time.
    pub(crate) fn residence_ticks(&self) -> u32 {
        (self.blocks / self.inserts_per_tick).max(1) as u32
    }

    /// Converts an age to the engine time of the last use. Ages beyond the oldest mark map to that
    /// mark.
    pub(crate) fn engine_time_of_age(&self, age_ticks: u32) -> u64 {
        let back = (age_ticks / TICKS_PER_MARK).min(MARKS as u32 - 1);
        self.marks[self.marked.wrapping_sub(back) as usize % MARKS]
    }
}
