//! Decodes each response and applies it to its request.

use std::time::Instant;

use holdfast_wire::{
    AnswerStatus, FEATURE_STAMPS, GetAnswer, Header, KeyStatus, Kind, LocatedAnswer, ProbeAnswer,
    PutDone, PutGrant, Refusal, StatAnswer, TransportKind, Verdict, ViewAnnounce, Welcome,
    bitmap_get,
};

use super::receiver::Frame;
use super::{Connection, ConnectionEvent, ConnectionFailure, CopyBlock};
use crate::ops::request::{Expected, Outcome, PutStage, Request, RequestKind};

impl Connection {
    pub(super) fn on_frame(
        &mut self,
        frame: &Frame,
        now: Instant,
        events: &mut Vec<ConnectionEvent>,
    ) -> Result<(), ConnectionFailure> {
        let header = frame.header;
        self.epoch_seen = self.epoch_seen.max(header.epoch);
        self.received_at = Some(now);
        let body = self.receiver.body(frame).to_vec();
        if header.payload_bytes > 0 && header.kind != Kind::GetAnswer {
            return Err(ConnectionFailure::Protocol("an unexpected payload"));
        }
        match header.kind {
            Kind::HelloAnswer => return self.on_welcome(&header, &body, events),
            // The connection was idle or the node is stopping. A reconnect will show which.
            Kind::Goodbye if self.ready() && header.status == AnswerStatus::Unavailable => {
                return Err(ConnectionFailure::Closed);
            }
            Kind::Goodbye => {
                return Err(ConnectionFailure::Refused {
                    status: header.status,
                    text: Refusal::decode(&body)?.text,
                });
            }
            _ if self.welcome.is_none() => {
                return Err(ConnectionFailure::Protocol(
                    "a response before the handshake",
                ));
            }
            Kind::View => {
                let announce = ViewAnnounce::decode(&body)?;
                let descriptor = match announce.bytes {
                    0 => None,
                    _ => self.receiver.take_descriptor(),
                };
                return self.views.announce(announce, descriptor);
            }
            Kind::QueuePairEnded if !self.is_queue_pair_accepted() => return Ok(()),
            Kind::QueuePairEnded => {
                events.push(ConnectionEvent::QueuePairEnded(
                    Refusal::decode(&body)?.text,
                ));
                return Ok(());
            }
            _ => {}
        }
        let at = self
            .requests
            .iter()
            .position(|request| request.number == header.request)
            .ok_or(ConnectionFailure::Protocol(
                "a response to an unknown request",
            ))?;
        if !self.requests[at]
            .kind
            .response_kinds()
            .contains(&header.kind)
        {
            return Err(ConnectionFailure::Protocol("a response of the wrong kind"));
        }
        self.on_response(at, &header, &body, events)
    }

    fn on_welcome(
        &mut self,
        header: &Header,
        body: &[u8],
        events: &mut Vec<ConnectionEvent>,
    ) -> Result<(), ConnectionFailure> {
        if self.welcome.is_some() {
            return Err(ConnectionFailure::Protocol("a second handshake"));
        }
        let welcome = Welcome::decode(body)?;
        if header.status != AnswerStatus::Ok {
            return Err(ConnectionFailure::Refused {
                status: header.status,
                text: welcome.text,
            });
        }
        if welcome.node != self.node || welcome.cluster != self.cluster {
            return Err(ConnectionFailure::Protocol(
                "the id of another node or cluster",
            ));
        }
        if welcome.features & FEATURE_STAMPS == 0 {
            return Err(ConnectionFailure::Refused {
                status: AnswerStatus::VersionSkew,
                text: "the node runs a release older than 0.4.0; upgrade it".to_owned(),
            });
        }
        self.welcome = Some(welcome.clone());
        events.push(ConnectionEvent::Ready(welcome));
        Ok(())
    }

    fn on_response(
        &mut self,
        at: usize,
        header: &Header,
        body: &[u8],
        events: &mut Vec<ConnectionEvent>,
    ) -> Result<(), ConnectionFailure> {
        self.requests[at].response_epoch = header.epoch;
        // Decode before removing the request, so that a malformed response leaves it to be retried.
        if header.status != AnswerStatus::Ok {
            let text = Refusal::decode(body)?.text;
            self.receiver.drain(header.payload_bytes);
            let request = self.requests.swap_remove(at);
            self.on_refused(&request);
            self.finish(request, Outcome::Refused(header.status, text), events);
            return Ok(());
        }
        match header.kind {
            Kind::PutGrant => return self.on_grant(at, body),
            Kind::GetAnswer => return self.on_get(at, header, body),
            Kind::Located => return self.on_located(at, body, events),
            _ => {}
        }
        let request = &mut self.requests[at];
        let keys = request.ids.len();
        match header.kind {
            Kind::ExistsAnswer => request.results = bitmap_statuses(body, keys)?,
            Kind::ProbeAnswer => {
                request.probed = Some(Box::new(ProbeAnswer::decode(body, keys)?));
                request.results = vec![Some(KeyStatus::Hit); keys];
            }
            Kind::StatAnswer => {
                request.stats = StatAnswer::decode(body, keys)?;
                let statuses = request.stats.iter().map(|entry| Some(entry.status));
                request.results = statuses.collect();
            }
            Kind::PutDone
            | Kind::ConfirmAnswer
            | Kind::DeleteAnswer
            | Kind::PinAnswer
            | Kind::ReportAnswer => {
                let statuses = PutDone::decode(body, keys)?;
                request.results = statuses.into_iter().map(Some).collect();
            }
            Kind::RetentionsAnswer => {
                request.body = Some(body.to_vec());
                request.results = vec![Some(KeyStatus::Hit); keys];
            }
            Kind::PingAnswer => request.results = vec![Some(KeyStatus::Miss); keys],
            Kind::OfferAnswer => self.offers.answered(request.argument, true),
            Kind::ConnectAnswer if !request.abandoned => {
                self.on_queue_pair_accepted(body, events)?
            }
            _ => {}
        }
        let request = self.requests.swap_remove(at);
        self.finish(request, Outcome::Answered, events);
        Ok(())
    }

    fn on_refused(&mut self, request: &Request) {
        match request.kind {
            RequestKind::Offer => self.offers.answered(request.argument, false),
            RequestKind::Bind => {
                self.bound.remove(&request.space);
            }
            _ => {}
        }
    }

    fn on_grant(&mut self, at: usize, body: &[u8]) -> Result<(), ConnectionFailure> {
        let request = &mut self.requests[at];
        if request.stage != PutStage::Asked {
            return Err(ConnectionFailure::Protocol("a second grant for one put"));
        }
        let verdicts = PutGrant::decode(body, request.ids.len())?;
        let wanted = verdicts
            .iter()
            .enumerate()
            .filter(|(_, verdict)| **verdict == Verdict::Want)
            .map(|(place, _)| place)
            .collect::<Vec<usize>>();
        request.stage = PutStage::Granted;
        let number = request.number;
        if request.abandoned {
            if !wanted.is_empty() {
                self.give_grant_back(number);
            }
            return Ok(());
        }
        let blocks: Vec<u32> = wanted
            .iter()
            .map(|place| request.block(*place) as u32)
            .collect();
        let sums = match request.checksums.is_empty() {
            true => Vec::new(),
            false => wanted
                .iter()
                .map(|place| request.checksums[*place])
                .collect(),
        };
        let Some(segments) = request.segments.clone() else {
            return Err(ConnectionFailure::Protocol(
                "a grant for a request without payload",
            ));
        };
        if blocks.is_empty() {
            request.stage = PutStage::Sent;
            return Ok(());
        }
        let mut header = Header::new(Kind::PutData, number);
        header.payload_bytes = blocks.len() as u64 * (segments.block_bytes() as u64 + 4);
        let mut head = Vec::new();
        header.encode(&[], &mut head);
        let pipe_bytes = (request.pipe_bytes(blocks.len())).filter(|_| !self.stream.is_encrypted());
        request.is_zero_copy = pipe_bytes.is_some();
        self.sender
            .payload(number, head, segments, blocks, &sums, pipe_bytes);
        Ok(())
    }

    fn on_get(&mut self, at: usize, header: &Header, body: &[u8]) -> Result<(), ConnectionFailure> {
        let request = &self.requests[at];
        let answers = GetAnswer::decode(body, request.ids.len())?;
        let mut blocks = Vec::with_capacity(answers.len());
        let mut results = vec![None; answers.len()];
        let sums = match request.has_chunks() {
            true => answers.iter().map(|answer| answer.crc).collect(),
            false => Vec::new(),
        };
        for (at, answer) in answers.into_iter().enumerate() {
            if answer.status == KeyStatus::Hit {
                blocks.push(Expected { at, answer });
            } else {
                results[at] = Some(answer.status);
            }
        }
        if header.payload_bytes != blocks.len() as u64 * request.block_bytes as u64 {
            return Err(ConnectionFailure::Protocol("a payload of the wrong length"));
        }
        if request.abandoned {
            let request = self.requests.swap_remove(at);
            self.settle(&request);
            self.check_drain(request.operation, header.payload_bytes)?;
            self.receiver.drain(header.payload_bytes);
            return Ok(());
        }
        let Some(segments) = request.segments.clone() else {
            return Err(ConnectionFailure::Protocol(
                "a payload that was not requested",
            ));
        };
        let mut request = self.requests.swap_remove(at);
        request.results = results;
        request.sums = sums;
        // If there are no hits, the receiver finishes the request at its next step.
        self.receiver.expect(request, segments, blocks);
        Ok(())
    }

    fn on_located(
        &mut self,
        at: usize,
        body: &[u8],
        events: &mut Vec<ConnectionEvent>,
    ) -> Result<(), ConnectionFailure> {
        let request = &self.requests[at];
        if self.transport != TransportKind::SharedMemory || request.kind != RequestKind::Get {
            return Err(ConnectionFailure::Protocol(
                "shared memory offsets over TCP",
            ));
        }
        let located = LocatedAnswer::decode(body, request.ids.len())?;
        let mut blocks = Vec::with_capacity(located.len());
        let mut results = vec![None; located.len()];
        let sums = match request.has_chunks() {
            true => located.iter().map(|block| block.crc).collect(),
            false => Vec::new(),
        };
        for (at, block) in located.into_iter().enumerate() {
            if block.status != KeyStatus::Hit {
                results[at] = Some(block.status);
                continue;
            }
            let view = self
                .views
                .find(block.view, block.offset, request.block_bytes)
                .ok_or(ConnectionFailure::Protocol(
                    "an offset outside its shared memory",
                ))?;
            blocks.push(CopyBlock {
                at,
                source: Some((view, block.offset as usize)),
                crc: block.crc,
                write_id: block.write_id,
            });
        }
        let mut request = self.requests.swap_remove(at);
        request.results = results;
        request.sums = sums;
        self.settle(&request);
        if !request.abandoned {
            events.push(ConnectionEvent::Located(Box::new(request), blocks));
        }
        Ok(())
    }
}

fn bitmap_statuses(body: &[u8], keys: usize) -> Result<Vec<Option<KeyStatus>>, ConnectionFailure> {
    if body.len() != keys.div_ceil(8) {
        return Err(ConnectionFailure::Protocol("a bitmap of the wrong length"));
    }
    let status = |key| match bitmap_get(body, key) {
        true => Some(KeyStatus::Hit),
        false => Some(KeyStatus::Miss),
    };
    Ok((0..keys).map(status).collect())
}
