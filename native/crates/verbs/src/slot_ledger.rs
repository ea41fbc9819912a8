//! Counts the slots of a shared receive queue that were lost when queue pairs closed.

/// Detects lost receive slots. A queue pair that fails in the middle of a message holds a slot
/// whose completion may never be reported. Broadcom's provider skips flushed receives
/// (`bnxt_re_poll_err_rcqe`), and destroying a queue pair discards unpolled completions.
///
/// Devices use slots in the order in which they were posted, so a slot counts as lost if later
/// slots have completed and it has not. It is never posted again, because a message could still be
/// arriving in it.
#[derive(Debug, Default)]
pub(crate) struct SlotLedger {
    /// For each slot, the sequence number of its latest post, from 1 on.
    sequences: Vec<u64>,
    posts: u64,
    completions: u64,
    /// The highest sequence number of a slot that has completed.
    newest_completed: u64,
    closed_pairs: u64,
}

impl SlotLedger {
    pub(crate) fn note_posted(&mut self, slot: usize) {
        if slot >= self.sequences.len() {
            self.sequences.resize(slot + 1, 0);
        }
        self.posts += 1;
        self.sequences[slot] = self.posts;
    }

    pub(crate) fn note_completed(&mut self, slot: usize) {
        if let Some(sequence) = self.sequences.get(slot) {
            self.completions += 1;
            self.newest_completed = self.newest_completed.max(*sequence);
        }
    }

    pub(crate) fn note_pair_closed(&mut self) {
        self.closed_pairs += 1;
    }

    /// Returns the number of lost slots. Each closed queue pair can have lost at most one.
    pub(crate) fn lost(&self) -> usize {
        let overtaken = self.newest_completed.saturating_sub(self.completions);
        overtaken.min(self.closed_pairs) as usize
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::SlotLedger;

    /// A device's shared receive queue, and the ledger beside it.
    struct Queue {
        posted: VecDeque<usize>,
        ledger: SlotLedger,
    }

    impl Queue {
        fn with_slots(slots: usize) -> Self {
            let mut ledger = SlotLedger::default();
            (0..slots).for_each(|slot| ledger.note_posted(slot));
            let posted = (0..slots).collect();
            Self { posted, ledger }
        }

        fn begin_message(&mut self) -> usize {
            self.posted.pop_front().expect("a slot is posted")
        }

        fn complete(&mut self, slot: usize) {
            self.ledger.note_completed(slot);
            self.ledger.note_posted(slot);
            self.posted.push_back(slot);
        }

        fn receive(&mut self, messages: usize) {
            for _ in 0..messages {
                let slot = self.begin_message();
                self.complete(slot);
            }
        }
    }

    #[test]
    fn every_slot_that_a_closed_pair_kept_is_counted() {
        let mut queue = Queue::with_slots(32);
        for closed in 1..32 {
            queue.begin_message();
            queue.ledger.note_pair_closed();
            queue.receive(closed);
            assert_eq!(queue.ledger.lost(), closed);
            assert_eq!(queue.posted.len(), 32 - closed);
        }
    }

    #[test]
    fn a_slot_whose_flush_is_reported_is_not_lost() {
        let mut queue = Queue::with_slots(4);
        for _ in 0..100 {
            let slot = queue.begin_message();
            queue.receive(5);
            queue.complete(slot);
            queue.ledger.note_pair_closed();
            assert_eq!(queue.ledger.lost(), 0);
        }
    }

    #[test]
    fn a_slow_message_is_not_lost_while_no_pair_has_closed() {
        let mut queue = Queue::with_slots(4);
        queue.begin_message();
        queue.receive(9);
        assert_eq!(queue.ledger.lost(), 0);
    }
}
