//! Passes responses, connection failures and finished jobs to the operations that wait for them.

use std::time::Instant;

use holdfast_wire::{AnswerStatus, KeyStatus};

use super::state::State;
use crate::RdmaCommand;
use crate::connection::ConnectionEvent;
use crate::connection::bulk::Bulk;
use crate::connection::interrupted::Interrupted;
use crate::connection::pool::io::Received;
use crate::ops::batches::Target;
use crate::ops::operation::CopyBatch;
use crate::ops::request::{Outcome, Request, RequestKind, status_of_refusal};
use crate::stripe::decoding::DecodeBatch;

/// The most reads in one [`State::drain`]. They are enough to empty a full socket buffer.
const DRAIN_SLICES: usize = 64;

impl State {
    /// Gives one ready connection a turn to receive and send, or several at once if they have long
    /// payloads. Returns false if none is ready.
    pub(crate) fn work(&mut self) -> bool {
        let Some(first) = self.pool.pop_ready() else {
            return false;
        };
        let bulk = self.pool.bulk();
        if !self.pool.has_bulk(first) {
            self.serve(first, bulk);
            return true;
        }
        // Connections that have become ready since the last poll can use the other threads.
        if !self.driver.is_polling() {
            self.pool.poll_now();
        }
        let numbers = self.pool.move_bulk(first, &self.workers);
        self.settle();
        for number in numbers {
            self.serve(number, bulk);
        }
        true
    }

    /// Reads everything in a connection's socket buffer, whatever the poller has reported.
    pub(super) fn drain(&mut self, number: u64) {
        self.pool.assume_readable(number);
        for _ in 0..DRAIN_SLICES {
            if !self.pool.can_receive(number) {
                break;
            }
            self.serve(number, Bulk::Move);
        }
    }

    fn serve(&mut self, number: u64, bulk: Bulk) {
        if let Some(received) = self.pool.receive(number, bulk) {
            self.on_received(received);
            self.pool.requeue(number);
        }
    }

    /// Handles failures and sends queued requests until neither is left. Every entry point that
    /// changes the state ends with this.
    pub(crate) fn settle(&mut self) {
        loop {
            self.resume_interrupted();
            if let Some(closed) = self.pool.close_next_broken(&mut self.rdma) {
                for number in closed.siblings {
                    self.drain(number);
                }
                for interrupted in closed.requests {
                    self.resume(interrupted);
                }
            } else if !self.pool.flush_next(&self.cluster, &mut self.rdma) {
                return;
            }
        }
    }

    pub(crate) fn on_received(&mut self, received: Received) {
        let (number, node) = (received.connection, received.node);
        self.cluster.observe_epoch(received.epoch);
        for event in received.events {
            match event {
                ConnectionEvent::Ready(welcome) => {
                    if self.pool.on_handshake(number, &welcome, &mut self.rdma) {
                        self.cluster.set_stale(true);
                    }
                }
                ConnectionEvent::Connect(pair, peer) => {
                    self.rdma.command(RdmaCommand::Connect { pair, peer });
                }
                ConnectionEvent::QueuePairEnded(reason) => {
                    self.pool.fail_pair(number, reason, &mut self.rdma);
                }
                ConnectionEvent::Finished(request, Outcome::Refused(_, reason))
                    if request.kind == RequestKind::Connect && !request.abandoned =>
                {
                    self.pool.fail_pair(number, reason, &mut self.rdma);
                }
                ConnectionEvent::Finished(request, outcome) => {
                    self.on_finished(node, *request, outcome);
                }
                ConnectionEvent::Located(request, blocks) => {
                    self.pool.record_latency(node, &request);
                    self.on_located(CopyBatch::new(node, request, blocks));
                }
            }
            self.resume_interrupted();
        }
        self.pool.mark_dirty(number);
        self.settle();
    }

    fn on_finished(&mut self, node: u64, mut request: Request, outcome: Outcome) {
        match outcome {
            Outcome::Answered => self.pool.record_latency(node, &request),
            Outcome::Refused(status, text) => {
                if status == AnswerStatus::StaleEpoch {
                    self.cluster.set_stale(true);
                }
                self.pool.record_refusal(node, request.kind, status, text);
                request.results = vec![Some(status_of_refusal(status)); request.keys.len()];
            }
        }
        if !request.abandoned {
            self.complete(node, request, KeyStatus::Unreachable);
        }
    }

    fn on_located(&mut self, batch: CopyBatch) {
        let ending = self.operations.ending(batch.request.operation);
        if batch.blocks.is_empty() || ending.is_some() {
            let status = ending.unwrap_or(KeyStatus::Unreachable);
            return self.complete(batch.node, *batch.request, status);
        }
        self.operations.queue_copy(batch);
    }

    /// Applies a request to its operation, with `status` for the keys that have no result.
    pub(super) fn complete(&mut self, node: u64, mut request: Request, status: KeyStatus) {
        let Some(mut running) = self.operations.take(request.operation) else {
            return;
        };
        request.fill(status);
        let unfinished = self.record(&mut running, node, &request);
        if running.ending.is_none() {
            self.dispatch(&mut running, unfinished);
            running.note_counted();
            self.decode_if_ready(&mut running);
        }
        self.put_back(running);
    }

    /// Resumes the pool's interrupted requests. Every operation must be in the table at this point.
    pub(super) fn resume_interrupted(&mut self) {
        while let Some(interrupted) = self.pool.pop_interrupted() {
            self.resume(interrupted);
        }
    }

    /// Keeps the results of an interrupted request. Its other keys go to the same node once more
    /// if that can help, and otherwise to other nodes.
    fn resume(&mut self, interrupted: Interrupted) {
        let (node, request) = (interrupted.node, &interrupted.request);
        if interrupted.may_resend
            && request.without_result(&request.keys).next().is_some()
            && Instant::now() < request.deadline
            && self.pool.usable(node)
            && let Some(mut running) = self.operations.take(request.operation)
        {
            let unfinished = self.record(&mut running, node, request);
            let resent = running.resend(&interrupted);
            self.submit(&mut running, node, resent);
            self.dispatch(&mut running, unfinished);
            return self.put_back(running);
        }
        self.complete(node, interrupted.request, interrupted.status);
    }

    /// Releases the gets of a queue pair that the device has closed.
    pub(crate) fn on_pair_closed(&mut self, pair: u64) {
        for get in self.rdma.take_closed(pair) {
            let token = get.request.operation;
            if let Some(status) = self.operations.ending(token) {
                self.operations.end_job(token);
                self.complete(get.node, get.request, status);
                self.finish_ended(token);
            } else {
                self.resume(get);
            }
            self.resume_interrupted();
        }
        self.settle();
    }

    /// Handles the end of one copy step. Returns the batch if it has more blocks to copy.
    pub(crate) fn on_copied(&mut self, mut batch: CopyBatch) -> Option<CopyBatch> {
        let (node, token) = (batch.node, batch.request.operation);
        let ending = self.operations.ending(token);
        if ending.is_none() && !batch.blocks.is_empty() {
            return Some(batch);
        }
        self.operations.end_job(token);
        if let Some(status) = ending {
            self.complete(node, *batch.request, status);
            self.finish_ended(token);
        } else {
            self.operations.count().copies_mismatched += batch.mismatched.len() as u64;
            let keys = batch.take_keys_to_reread();
            if !keys.is_empty()
                && let Some(mut running) = self.operations.take(token)
            {
                let mut request = running.request((Target::new(node, None), keys).into());
                request.is_reread = true;
                self.submit(&mut running, node, request);
                self.operations.insert(running);
            }
            self.complete(node, *batch.request, KeyStatus::Unreachable);
        }
        self.settle();
        None
    }

    pub(crate) fn on_decoded(&mut self, batch: DecodeBatch) {
        let token = batch.token;
        self.operations.end_job(token);
        if let Some(mut running) = self.operations.take(token) {
            self.stripes.on_decoded(&mut running, batch);
            self.put_back(running);
        }
        self.finish_ended(token);
        self.settle();
    }

    /// Finishes an operation that was ended early, if its last job is done.
    fn finish_ended(&mut self, token: u64) {
        let idle = self.operations.get(token).filter(|it| it.copying == 0);
        if let Some(status) = idle.and_then(|it| it.ending)
            && let Some(mut running) = self.operations.take(token)
        {
            self.operations.discard_decode(&mut running);
            running.decide_remaining(status);
            self.put_back(running);
        }
    }
}
