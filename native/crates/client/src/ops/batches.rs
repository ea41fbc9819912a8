//! Groups the keys of an operation into requests.

use holdfast_wire::Stamp;

use crate::ops::request::RequestKind;

/// The destination that all keys of one request share.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Target {
    pub node: u64,
    /// The slot whose chunks the request moves, if blocks are striped.
    pub slot: Option<u8>,
    /// For a durable space, the kind of request and the stamp of the attempt.
    pub attempt: Option<(RequestKind, Stamp)>,
    /// For a delete, the argument that names a holder which cannot be reached.
    pub missed_by: Option<u32>,
}

impl Target {
    pub(crate) fn new(node: u64, slot: Option<u8>) -> Self {
        Self {
            node,
            slot,
            attempt: None,
            missed_by: None,
        }
    }
}

/// Keys grouped by their target, in order of first use.
#[derive(Default)]
pub(crate) struct Batches {
    batches: Vec<(Target, Vec<u32>)>,
    /// The batch that got the last key. The next key usually goes there too.
    last: usize,
    /// The initial capacity of each batch.
    capacity: usize,
}

impl Batches {
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        Self {
            capacity,
            ..Self::default()
        }
    }

    #[inline]
    pub(crate) fn push(&mut self, target: Target, key: u32) {
        if self.batches.get(self.last).is_none_or(|it| it.0 != target) {
            let known = self.batches.iter().position(|it| it.0 == target);
            self.last = known.unwrap_or_else(|| {
                self.batches
                    .push((target, Vec::with_capacity(self.capacity)));
                self.batches.len() - 1
            });
        }
        self.batches[self.last].1.push(key);
    }

    pub(crate) fn into_vec(self) -> Vec<(Target, Vec<u32>)> {
        self.batches
    }
}
