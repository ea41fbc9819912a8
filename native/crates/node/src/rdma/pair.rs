//! A client's queue pair: its received messages and its outstanding work requests.
//!
//! Invariants:
//! - Jobs are posted in order, and a job's response follows its blocks.
//! - At most `WORK_MAX` work requests are outstanding: those that have `begun` but not `ended`.
//! - A failure is final. No message is handed out after it.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use holdfast_engine::PinnedBlock;
use holdfast_verbs::{Chain, Completion, Done, QueuePair, status_text};
use holdfast_wire::Piece;

use super::device_context::DeviceContext;
use super::fetched::FetchedPut;
use super::job::{Answer, Fetched, Job, Step, Then};
use super::limits::{MESSAGES, SLOTS, WORK_MAX};
use super::pieces::{RdmaRegions, Run};
use crate::admission::admitted_put::AdmittedPut;
use crate::admission::budget::Charge;
use crate::admission::cost::Work;
use crate::admission::scheduler::Quantum;
use crate::connection::outgoing::RequestInfo;

/// A caller's queue pair: messages that have arrived, and the NIC's work for it.
pub(crate) struct RdmaPair {
    pair: QueuePair,
    /// The index of its device context in the reactor.
    pub(super) device_context: usize,
    /// A number that is unique within the reactor. Devices reuse queue pair numbers.
    serial: u64,
    pub(crate) regions: RdmaRegions,
    run_bytes_max: u32,
    /// The slot and size of each received message that has not been handled yet.
    arrived: VecDeque<(u64, u32)>,
    /// Slots of all messages that have no answer yet.
    held: Vec<u64>,
    waiting: VecDeque<Job>,
    /// The fully posted jobs, each with the value that `ended` has once the job is complete.
    posted: VecDeque<(u64, Job)>,
    /// The numbers of work requests that have been posted, and that have completed.
    begun: u64,
    ended: u64,
    failure: Option<String>,
}

/// The results of the jobs that have completed since the last collection.
#[derive(Default)]
pub(crate) struct Ended {
    pub(crate) answered: Vec<RequestInfo>,
    pub(crate) released: Vec<PinnedBlock>,
    pub(crate) fetched: Vec<FetchedPut>,
    pub(crate) written_bytes: u64,
    pub(crate) read_bytes: u64,
}

impl RdmaPair {
    pub(super) fn new(
        pair: QueuePair,
        (device_context, serial): (usize, u64),
        run_bytes_max: u32,
    ) -> Self {
        Self {
            pair,
            device_context,
            serial,
            regions: RdmaRegions::default(),
            run_bytes_max,
            arrived: VecDeque::new(),
            held: Vec::new(),
            waiting: VecDeque::new(),
            posted: VecDeque::new(),
            begun: 0,
            ended: 0,
            failure: None,
        }
    }

    pub(crate) fn serial(&self) -> u64 {
        self.serial
    }

    pub(super) fn number(&self) -> u32 {
        self.pair.number()
    }

    pub(super) fn port(&self) -> u8 {
        self.pair.port()
    }

    /// Records a completion from the NIC.
    pub(crate) fn note(&mut self, completion: &Completion) {
        match completion.done {
            Done::Received(bytes) => {
                self.arrived.push_back((completion.id, bytes));
                self.held.push(completion.id);
                // The caller is over its limit, and is using up the slots of its whole tenant.
                if self.held.len() > SLOTS as usize {
                    self.fail(format!("more than {MESSAGES} messages are unanswered"));
                }
            }
            Done::NotReceived(status) => self.fail(status_text(status)),
            Done::Work => self.ended = completion.id + 1,
            Done::Dropped => {
                self.ended = completion.id + 1;
                self.fail("the queue pair has failed".to_owned());
            }
            Done::Failed(status) => {
                self.ended = completion.id + 1;
                self.fail(status_text(status));
            }
        }
    }

    /// Marks the queue pair as failed. Only the first reason is kept.
    pub(crate) fn fail(&mut self, why: String) {
        self.failure.get_or_insert(why);
    }

    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Returns the slot and size of the next message, or `None` if the queue pair has failed.
    pub(crate) fn next_message(&mut self) -> Option<(u64, u32)> {
        match self.failure {
            None => self.arrived.pop_front(),
            Some(_) => None,
        }
    }

    /// Returns the number of messages that were handled but are not answered yet.
    pub(crate) fn unanswered(&self) -> u32 {
        (self.held.len() - self.arrived.len()) as u32
    }

    /// Whether a message has arrived, or the queue pair has failed.
    pub(crate) fn has_news(&self) -> bool {
        !self.arrived.is_empty() || self.failure.is_some()
    }

    /// Returns how many bytes the link's rate limit allows the next job to transfer, or `None` if
    /// no job can be posted.
    pub(crate) fn next_link_bytes(&self, quantum: &Quantum) -> Option<usize> {
        let job = self.waiting.front().filter(|_| self.available() > 0)?;
        Some(match job.then {
            _ if !job.has_steps_left() => usize::MAX,
            Then::Answer(_) => quantum.link_send_bytes,
            Then::Store(_) => quantum.link_receive_bytes,
        })
    }

    /// Returns how many more work requests fit into the send queue.
    fn available(&self) -> usize {
        u64::from(WORK_MAX).saturating_sub(self.begun - self.ended) as usize
    }

    /// Returns the deadline of the oldest job's request, in monotonic milliseconds.
    pub(crate) fn first_expires_ms(&self) -> Option<u64> {
        let posted = self.posted.iter().map(|(_, job)| job);
        posted
            .chain(&self.waiting)
            .map(|job| job.info().expires_ms)
            .next()
    }

    /// Queues an answer without blocks.
    pub(crate) fn answer(&mut self, slot: u64, frame: Vec<u8>, info: RequestInfo) {
        self.answer_blocks(slot, frame, info, Vec::new(), None, Vec::new());
    }

    /// Queues an answer and the blocks that are written before it.
    pub(crate) fn answer_blocks(
        &mut self,
        slot: u64,
        frame: Vec<u8>,
        info: RequestInfo,
        blocks: Vec<PinnedBlock>,
        charge: Option<Charge>,
        steps: Vec<PlacedRun>,
    ) {
        let steps = steps.into_iter().map(|PlacedRun(step)| step).collect();
        let answer = Answer {
            slot,
            info,
            frame,
            blocks,
            _charge: charge,
        };
        self.waiting
            .push_back(Job::new(steps, Then::Answer(Box::new(answer))));
    }

    /// Queues the RDMA reads of a put's blocks.
    pub(crate) fn fetch(&mut self, put: AdmittedPut, expected: Vec<u32>, steps: Vec<PlacedRun>) {
        let steps = steps.into_iter().map(|PlacedRun(step)| step).collect();
        let then = Then::Store(Box::new(Fetched { put, expected }));
        self.waiting.push_back(Job::new(steps, then));
    }

    /// Appends the transfers between the block at `local` and its `pieces` of the caller's memory.
    pub(crate) fn place(
        &self,
        (local, local_key): (*mut u8, u32),
        pieces: &[Piece],
        steps: &mut Vec<PlacedRun>,
    ) {
        let mut runs: Vec<Run> = Vec::with_capacity(pieces.len());
        self.regions.runs(pieces, self.run_bytes_max, &mut runs);
        steps.extend(runs.into_iter().map(|run| {
            PlacedRun(Step {
                // The offset is inside the block, because the pieces add up to the block's size.
                local: local.wrapping_add(run.at),
                local_key,
                run,
            })
        }));
    }

    /// Posts pending work requests as far as they fit, and returns their number.
    pub(crate) fn post(
        &mut self,
        device_context: &mut DeviceContext,
        chain: &mut Chain,
        quantum: &Quantum,
        work: &mut Work,
    ) -> io::Result<u64> {
        let (available, pieces_max) = (self.available(), device_context.pieces_max() as usize);
        while chain.len() < available
            && let Some(job) = self.waiting.front_mut()
        {
            let id = self.begun + chain.len() as u64;
            if job.has_steps_left() {
                let (moved, allowed) = match job.then {
                    Then::Answer(_) => (&mut work.sent_bytes, quantum.link_send_bytes),
                    Then::Store(_) => (&mut work.received_bytes, quantum.link_receive_bytes),
                };
                if *moved >= allowed as u64 {
                    break;
                }
                *moved += job.begin_next(chain, id, pieces_max, self.run_bytes_max);
                if job.has_steps_left() || matches!(job.then, Then::Answer(_)) {
                    continue;
                }
            } else if let Then::Answer(answer) = &job.then {
                let bytes = answer.frame.len() as u32;
                if bytes <= self.pair.inline_bytes() {
                    chain.send(id, (answer.frame.as_ptr(), bytes, 0), true);
                } else {
                    device_context.slot(answer.slot)[..answer.frame.len()]
                        .copy_from_slice(&answer.frame);
                    let (address, key) = device_context.place(answer.slot);
                    chain.send(id, (address, bytes, key), false);
                }
            }
            let last = self.begun + chain.len() as u64;
            if let Some(job) = self.waiting.pop_front() {
                self.posted.push_back((last, job));
            }
        }
        if chain.is_empty() {
            return Ok(0);
        }
        chain.tell_last();
        let begun = chain.len() as u64;
        self.begun += begun;
        // SAFETY: each job holds its blocks and slot until its work requests complete, even if the
        // connection closes first. The frames of inline sends live that long too.
        unsafe { self.pair.post(chain)? };
        Ok(begun)
    }

    /// Moves the results of completed jobs into `ended`, and reposts the answered messages' slots.
    pub(crate) fn take_ended(
        &mut self,
        device_context: &mut DeviceContext,
        ended: &mut Ended,
    ) -> io::Result<()> {
        while self.failure.is_none()
            && let Some((last, _)) = self.posted.front()
            && *last <= self.ended
            && let Some((_, job)) = self.posted.pop_front()
        {
            let bytes: u64 = job.steps.iter().map(|step| u64::from(step.run.bytes)).sum();
            match job.then {
                Then::Answer(answer) => {
                    ended.written_bytes += bytes;
                    ended.answered.push(answer.info);
                    ended.released.extend(answer.blocks);
                    self.held.retain(|slot| *slot != answer.slot);
                    device_context.give_back(answer.slot)?;
                }
                Then::Store(fetched) => {
                    ended.read_bytes += bytes;
                    ended.fetched.push(FetchedPut::new(fetched));
                }
            }
        }
        Ok(())
    }

    /// Fails the queue pair. The NIC can still access memory until the returned `Leftover` reports
    /// `has_ended` or is dropped.
    pub(super) fn end(mut self, within_ms: Range<u64>) -> Leftover {
        self.pair.fail();
        Leftover {
            pair: self,
            within_ms,
        }
    }
}

/// One transfer of a pinned block, for [`RdmaPair::answer_blocks`] or [`RdmaPair::fetch`].
pub(crate) struct PlacedRun(Step);

/// A closing queue pair, which keeps the memory that the NIC may still be using.
pub(super) struct Leftover {
    pair: RdmaPair,
    /// The earliest and the latest time for destroying it, in monotonic milliseconds.
    within_ms: Range<u64>,
}

impl Leftover {
    pub(super) fn note_end(&mut self, id: u64) {
        self.pair.ended = self.pair.ended.max(id + 1);
    }

    /// Returns whether all work requests have completed, or the time limit has passed. The last
    /// work request is always signalled, so its completion does arrive.
    pub(super) fn has_ended(&self, now_ms: u64) -> bool {
        let is_done = self.pair.ended == self.pair.begun && now_ms >= self.within_ms.start;
        is_done || now_ms >= self.within_ms.end
    }

    /// Destroys the queue pair, and returns the receive slots that it still held.
    pub(super) fn into_slots(self) -> Vec<u64> {
        self.pair.held
    }
}
