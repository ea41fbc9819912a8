//! Groups of work requests, and the memory that must stay pinned until they complete.

use holdfast_engine::PinnedBlock;
use holdfast_verbs::Chain;

use super::pieces::{Run, touching};
use crate::admission::admitted_put::AdmittedPut;
use crate::admission::budget::Charge;
use crate::connection::outgoing::RequestInfo;

/// Adjacent runs are merged up to this size, beyond which the cost per work request is negligible.
const JOINED_BYTES_MAX: u32 = 1 << 20;

/// A contiguous transfer between the arena and a caller's memory.
pub(super) struct Step {
    pub(super) local: *mut u8,
    pub(super) local_key: u32,
    pub(super) run: Run,
}

// SAFETY: the address is that of a block or a slot which the job holds; only the NIC uses it.
unsafe impl Send for Step {}

/// The work requests for one client request. The NIC executes them in order.
pub(super) struct Job {
    /// The transfers, sorted by their address in the caller's memory.
    pub(super) steps: Vec<Step>,
    /// The number of steps that have been posted.
    begun: usize,
    pub(super) then: Then,
}

/// The action that follows a job's transfers.
pub(super) enum Then {
    /// Send the response after the RDMA writes of a get.
    Answer(Box<Answer>),
    /// Verify and store the blocks after the RDMA reads of a put.
    Store(Box<Fetched>),
}

/// A response, with the blocks that must stay pinned until the NIC has sent it.
pub(super) struct Answer {
    /// The receive slot of the request. It is also the send buffer for the response.
    pub(super) slot: u64,
    pub(super) info: RequestInfo,
    pub(super) frame: Vec<u8>,
    pub(super) blocks: Vec<PinnedBlock>,
    pub(super) _charge: Option<Charge>,
}

/// A put whose blocks a NIC reads.
pub(super) struct Fetched {
    pub(super) put: AdmittedPut,
    /// The caller's checksum for each of the put's wanted blocks.
    pub(super) expected: Vec<u32>,
}

impl Job {
    pub(super) fn new(mut steps: Vec<Step>, then: Then) -> Self {
        // In a paged KV cache, the same layer of neighbouring blocks is contiguous. Sorting makes
        // those transfers adjacent, so that they can be merged.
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

    /// Appends one RDMA write or read to `chain`, which covers as many adjacent steps as it can.
    /// Returns its size in bytes.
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

    pub(super) fn info(&self) -> &RequestInfo {
        match &self.then {
            Then::Answer(answer) => &answer.info,
            Then::Store(fetched) => &fetched.put.info,
        }
    }
}
