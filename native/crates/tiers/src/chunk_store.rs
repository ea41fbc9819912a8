//! The tiered store behind the interface that the conformance suite and the tools use.

use std::time::Duration;

use holdfast_engine::{BlockId, ChunkStore, Millis, PinnedBlock, PutKey, Reservation, SpaceSpec};

use crate::{ReservedBlock, TieredStore};

const READ_DEADLINE: Duration = Duration::from_secs(30);

impl ChunkStore for TieredStore {
    type Block = PinnedBlock;
    type Slot = ReservedBlock;

    fn exists(&self, space: u32, ids: &[BlockId], now: Millis, out: &mut [bool]) {
        self.exists(space, ids, now, out);
    }

    fn get(&self, space: u32, ids: &[BlockId], now: Millis, out: &mut Vec<Option<PinnedBlock>>) {
        self.read(space, ids, now, READ_DEADLINE, out);
    }

    fn reserve(
        &self,
        spec: &SpaceSpec,
        writes: &[PutKey],
        write_id: u32,
        now: Millis,
        out: &mut Vec<Reservation<ReservedBlock>>,
    ) {
        self.reserve(spec, writes, write_id, now, out);
    }

    fn delete(&self, space: u32, ids: &[BlockId], out: &mut [bool]) {
        self.delete(space, ids, 0, out, Box::new(|_| {}));
    }

    fn drop_space(&self, space: u32) {
        self.drop_space(space);
    }
}
