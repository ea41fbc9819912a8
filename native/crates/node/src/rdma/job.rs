//! Groups of work requests, and the memory that must stay pinned until they complete.

use holdfast_engine::PinnedBlock;
use holdfast_verbs::Chain;

use super::pieces::{Run, touching};
use crate::admission::budget::Charge;
use crate::admission::grant::AdmittedPut;
use crate::connection::outgoing::RequestInfo;

/// Runs are joined up to so many bytes: beyond that the cost of a request is lost in its payload.
const JOINED_BYTES_MAX: u32 = 1 << 20;

/// One run between the arena and a caller's memory.
pub(super) struct Step {
    pub(super) local: *mut u8,
    pub(super) local_key: u32,
    pub(super) run: Run,
}

// SAFETY: the address is that of a block or a slot which the job holds; only the NIC uses it.
unsafe impl Send for Step {}

/// Work for a NIC that belongs together, done in order.
pub(super) struct Job {
    /// What is moved, in the order of the caller's memory.
    pub(super) steps: Vec<Step>,
    /// Steps that were begun.
    begun: usize,
    /// What follows.
    pub(super) then: Then,
}

/// What a job ends with.
pub(super) enum Then {
    /// The answer to a message goes out behind what was written.
    Answer(Box<Answer>),
    /// The blocks that were read are compared and stored.
    Store(Box<Fetched>),
}

/// An answer, and what must stay in place until the NIC has taken it.
pub(super) struct Answer {
    /// Where the request lay, and its answer goes out from.
    pub(super) slot: u64,
    pub(super) info: RequestInfo,
    pub(super) frame: Vec<u8>,
    pub(super) blocks: Vec<PinnedBlock>,
    pub(super) _charge: Option<Charge>,
}

/// A put whose blocks a NIC reads.
pub(super) struct Fetched {
    pub(super) put: AdmittedPut,
    /// The caller's checksums of what is wanted, in that order.
    pub(super) expected: Vec<u32>,
}

impl Job {
    pub(super) fn new(mut steps: Vec<Step>, then: Then) -> Self {
        // In a paged layout it is the same layer of neighbouring blocks that touches.
        steps.sort_by_key(|step| (step.run.key, step.run.address));
        Self {
            steps,
            begun: 0,
            then,
        }
    }

    pub(super) fn has_steps_left(&self) -> bool {
        self.begun < self.steps.len()
    }

    /// Appends the next write or read to `chain`, with all steps that it can do. Returns their
    /// bytes.
    pub(super) fn begin_next(
        &mut self,
        chain: &mut Chain,
        id: u64,
        pieces_max: usize,
        bytes_max: u32,
    ) -> u64 {
        let left = &self.steps[self.begun..];
        let runs = left.iter().take(pieces_max).map(|step| step.run);
        let count = touching(runs, bytes_max.min(JOINED_BYTES_MAX));
        let Some((first, further)) = left[..count].split_first() else {
            return 0;
        };
        let local = |step: &Step| (step.local.cast_const(), step.run.bytes, step.local_key);
        let rdma = (first.run.address, first.run.key);
        match self.then {
            Then::Answer(_) => chain.write(id, local(first), rdma),
            Then::Store(_) => chain.read(id, local(first), rdma),
        }
        for step in further {
            chain.extend_last(local(step));
        }
        self.begun += count;
        left[..count].iter().map(|it| u64::from(it.run.bytes)).sum()
    }

    /// The request that it ends.
    pub(super) fn info(&self) -> &RequestInfo {
        match &self.then {
            Then::Answer(answer) => &answer.info,
            Then::Store(fetched) => &fetched.put.info,
        }
    }
}
