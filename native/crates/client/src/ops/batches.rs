//! Groups the keys of an operation into requests.

use holdfast_wire::Stamp;

use crate::numbered::Numbered;
use crate::ops::request::RequestKind;

/// The destination that all keys of one request share.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Target {
    pub node: u64,
    /// The slot of every key's chunk, in a durable put of striped blocks.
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

/// Keys that go to one target.
pub(crate) struct Batch {
    pub target: Target,
    pub keys: Vec<u32>,
    /// The slot of each key's chunk. It is empty if the keys stand for whole blocks.
    pub slots: Vec<u8>,
}

impl Batch {
    /// Splits the batch into parts of at most `most` keys.
    pub(crate) fn parts(&self, most: usize) -> impl Iterator<Item = Self> {
        let mut slots = self.slots.chunks(most);
        self.keys.chunks(most).map(move |keys| Self {
            target: self.target,
            keys: keys.to_vec(),
            slots: slots.next().unwrap_or_default().to_vec(),
        })
    }
}

impl From<(Target, Vec<u32>)> for Batch {
    fn from((target, keys): (Target, Vec<u32>)) -> Self {
        Self {
            slots: target
                .slot
                .map_or(Vec::new(), |slot| vec![slot; keys.len()]),
            target,
            keys,
        }
    }
}

/// Keys grouped by their target, in order of first use.
#[derive(Default)]
pub(crate) struct Batches {
    batches: Vec<Batch>,
    /// The position of each node's batch of chunks.
    of_node: Numbered<u64, usize>,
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
        if self
            .batches
            .get(self.last)
            .is_none_or(|it| it.target != target)
        {
            let known = self.batches.iter().position(|it| it.target == target);
            self.last = known.unwrap_or_else(|| {
                let keys = Vec::with_capacity(self.capacity);
                self.batches.push((target, keys).into());
                self.batches.len() - 1
            });
        }
        self.batches[self.last].keys.push(key);
    }

    /// Adds a key's chunk. A node's chunks share one batch, whichever slots they belong to.
    #[inline]
    pub(crate) fn push_chunk(&mut self, node: u64, slot: usize, key: u32) {
        let at = *self.of_node.entry(node).or_insert_with(|| {
            self.batches
                .push((Target::new(node, None), Vec::new()).into());
            self.batches.len() - 1
        });
        self.batches[at].keys.push(key);
        self.batches[at].slots.push(slot as u8);
    }

    pub(crate) fn into_vec(self) -> Vec<Batch> {
        self.batches
    }
}
