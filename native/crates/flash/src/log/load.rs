//! Turns the batches that were formed under the lock into writes. This runs without the lock.

use std::sync::Arc;

use super::Log;
use super::flights::Flight;
use super::jobs::{Job, Seal};
use super::writer::{Batch, Writer};
use crate::PageMemory;
use crate::disk::Action;
use crate::layout::PAGE_BYTES;
use crate::state::{Health, Pending};

impl Log {
    /// Starts the writes of new batches, or their encryption.
    pub(super) fn load_batches(&mut self) {
        for (segment, number) in std::mem::take(&mut self.unloaded) {
            let Some(batch) = batch_of(&mut self.writers, segment, number) else {
                continue;
            };
            let pages: u32 = batch.items.iter().map(|it| it.entry.payload_pages()).sum();
            if pages == 0 || !self.encryption.is_on() {
                self.write_batch(segment, number, None);
                continue;
            }
            let lend = |item: &mut Pending| (item.entry, item.payload.take());
            let job = Seal {
                segment,
                number,
                records: batch.items.iter_mut().map(lend).collect(),
                sealed: self.pool.take(pages as usize * PAGE_BYTES),
            };
            self.work(Job::Seal(job));
        }
    }

    /// Starts the write of an encrypted batch, unless the store has failed in the meantime.
    pub(super) fn end_seal(&mut self, job: Seal) {
        let Some(batch) = batch_of(&mut self.writers, job.segment, job.number) else {
            return;
        };
        for (item, (_, payload)) in batch.items.iter_mut().zip(job.records) {
            item.payload = payload;
        }
        let shared = Arc::clone(&self.shared);
        let mut state = shared.state.lock();
        if state.health != Health::Serving {
            // The store has failed, so `end_batch` fails the batch's records despite the `Ok`.
            return self.end_batch(&mut state, job.segment, job.number, Ok(()));
        }
        drop(state);
        self.write_batch(job.segment, job.number, Some(job.sealed));
    }

    fn write_batch(&mut self, segment: u32, number: u32, sealed: Option<PageMemory>) {
        let writer = self.writers.iter_mut().find(|it| it.segment == segment);
        let loaded = writer.and_then(|it| it.load(self.store, number, &self.encryption, sealed));
        if let Some((pieces, page)) = loaded {
            let offset = self.geometry.offset(segment, page);
            let action = Action::Write { offset, pieces };
            self.fly(Flight::Batch { segment, number }, action);
        }
    }
}

fn batch_of(writers: &mut [Writer], segment: u32, number: u32) -> Option<&mut Batch> {
    let writer = writers.iter_mut().find(|it| it.segment == segment)?;
    writer.batch(number)
}
