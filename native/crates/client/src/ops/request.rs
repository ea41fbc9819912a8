//! A request to one node, and its wire encoding.

use std::sync::Arc;
use std::time::Instant;

use holdfast_wire::limits::BLOCK_CHARGE_BYTES_MIN;
use holdfast_wire::{
    AnswerStatus, BlockAnswer, BlockId, KeyStatus, KeysRequest, Kind, OfferedEntry, OfferedGet,
    OfferedKey, OfferedPut, Piece, PinRequest, ProbeAnswer, ProbeRequest, PutEntry, PutRequest,
    Stamp, StatEntry,
};

use crate::stripe::buffer_pool::Bounce;
use crate::{Region, Segments};

/// The largest payload of one request. It bounds how long other operations wait behind it.
pub(crate) const REQUEST_BYTES_MAX: usize = 64 << 20;

/// What a request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum RequestKind {
    Exists,
    Get,
    Put,
    Delete,
    Pin,
    Stat,
    Retentions,
    /// Asks for the records of durable keys.
    Probe,
    /// Like `Probe`, but precedes a write, and asks the node to promise the write's stamp.
    Prepare,
    /// Gives stored durable blocks the promised stamp.
    Confirm,
    /// Reports blocks that failed their checksum. No operation waits for this or the kinds below.
    Report,
    /// Marks a node's chunks as used when their block was read from other nodes.
    Touch,
    /// Presents the ticket of the request's `space`.
    Bind,
    /// Offers a region to the node. `argument` is the region's number on the connection.
    Offer,
    /// Withdraws an offered region.
    Withdraw,
    /// Exchanges the endpoints of a new queue pair.
    Connect,
    /// Tests a newly connected queue pair.
    Ping,
}

impl RequestKind {
    /// Returns the frame kinds that are valid responses to this kind of request.
    pub(crate) fn response_kinds(self) -> &'static [Kind] {
        match self {
            Self::Exists | Self::Touch => &[Kind::ExistsAnswer],
            Self::Get => &[Kind::GetAnswer, Kind::Located],
            Self::Put => &[Kind::PutGrant, Kind::PutDone],
            Self::Delete => &[Kind::DeleteAnswer],
            Self::Pin => &[Kind::PinAnswer],
            Self::Stat => &[Kind::StatAnswer],
            // A node without named retentions is sent a `Ping`.
            Self::Retentions => &[Kind::RetentionsAnswer, Kind::PingAnswer],
            Self::Probe | Self::Prepare => &[Kind::ProbeAnswer],
            Self::Confirm => &[Kind::ConfirmAnswer],
            Self::Report => &[Kind::ReportAnswer],
            Self::Bind => &[Kind::BindAnswer],
            Self::Offer => &[Kind::OfferAnswer],
            Self::Withdraw => &[Kind::WithdrawAnswer],
            Self::Connect => &[Kind::ConnectAnswer],
            Self::Ping => &[Kind::PingAnswer],
        }
    }

    /// Whether the request stores blocks, so that a lost response leaves its keys unknown.
    pub(crate) fn writes(self) -> bool {
        matches!(self, Self::Put)
    }
}

/// The progress of a put request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PutStage {
    /// The node has not granted the put yet.
    Asked,
    /// The node has granted the put, and its payload is queued or being sent.
    Granted,
    /// The whole payload has been written to the socket, or there was none to send.
    Sent,
}

/// One request to one node on behalf of one operation (or of the client itself).
pub(crate) struct Request {
    /// The request's number on its connection, or 0 until it is sent.
    pub number: u32,
    /// The queue pair that carries the request, or 0 if it uses the stream.
    pub pair: u64,
    /// The token of the request's operation, or 0 for a control request.
    pub operation: u64,
    pub kind: RequestKind,
    pub space: u32,
    /// A pin's milliseconds, the write id of a put or report, or an offer's region number.
    pub argument: u32,
    /// For a pin, the KV lease that retains or releases the blocks, or 0.
    pub holder: u32,
    /// See [`crate::Client::start_named`].
    pub name: Option<Arc<[u8]>>,
    /// For a request on retentions, the body of the answer.
    pub body: Option<Vec<u8>>,
    /// The indices of the request's keys in the operation.
    pub keys: Vec<u32>,
    /// Block ids, or write keys if the operation has them.
    pub ids: Vec<BlockId>,
    /// For a put, the prefix position of the operation's first key.
    pub first_position: u32,
    /// The stamp of the durable attempt that this probe or write belongs to, or zero.
    pub stamp: Stamp,
    /// For a durable put, the digest of each block, which is sent in place of its position.
    pub digests: Vec<u32>,
    /// For a probe, the node's response.
    pub probed: Option<Box<ProbeAnswer>>,
    pub block_bytes: usize,
    pub segments: Option<Arc<Segments>>,
    /// For striped blocks, the slot of each key's chunk in its stripe. Otherwise it is empty.
    pub slots: Vec<u8>,
    /// The buffer that RDMA writes chunks into. It is held until they are copied or the pair
    /// closes.
    pub bounce: Option<Bounce>,
    /// For a get of chunks, the CRC-32C that the node reported for each.
    pub sums: Vec<u32>,
    /// For a put, the checksum of each block, or empty if they were not precomputed.
    pub checksums: Vec<u32>,
    /// The status of each key, or `None` until the node has answered for it.
    pub results: Vec<Option<KeyStatus>>,
    /// For a stat, the node's response.
    pub stats: Vec<StatEntry>,
    /// For a get, the id and write id of each block that failed its checksum.
    pub corrupt: Vec<(BlockId, u32)>,
    /// The epoch of the map by which the request was routed.
    pub map_epoch: u64,
    /// The map epoch in the node's response.
    pub response_epoch: u64,
    /// The deadline of the operation.
    pub deadline: Instant,
    /// When the request was queued on a connection.
    pub queued_at: Option<Instant>,
    /// When the request was moved to the connection's outbound queue.
    pub sent_at: Option<Instant>,
    pub stage: PutStage,
    /// Whether this put is sent zero-copy, so that the kernel reads its memory until the response.
    pub is_zero_copy: bool,
    /// Whether the connection has already sent the space's ticket, if this request needed it.
    pub is_bound: bool,
    /// Whether this RDMA get has taken so long that it no longer counts against the RDMA window.
    pub is_overdue: bool,
    /// Whether the operation has ended, so that the response is to be discarded.
    pub abandoned: bool,
    /// Whether this get repeats one whose copy out of shared memory failed its checksum.
    pub is_reread: bool,
    /// Whether the request has used its one resend to the same node after a broken connection.
    pub retried: bool,
}

impl Request {
    /// Whether the payload is in GPU memory, which only RDMA can transfer.
    pub(crate) fn is_on_device(&self) -> bool {
        self.segments.as_ref().is_some_and(|it| it.is_on_device())
    }

    /// Returns the pipe capacity for sending `blocks` blocks zero-copy, or `None` to copy them.
    /// Ending a zero-copy put early closes the connection. Durable puts are therefore copied,
    /// because they often finish without waiting for a node whose flash is slow.
    pub(crate) fn pipe_bytes(&self, blocks: usize) -> Option<usize> {
        const RUN_BYTES_MIN: usize = 16 << 10;
        const PIPEFULS_MIN: usize = 4;
        // Use smaller pipes for striped puts: they need one per node, and the kernel limits the
        // total size of all pipes.
        let pipe_bytes = match self.has_chunks() {
            true => 256 << 10,
            false => 1 << 20,
        };
        let has_long_runs = |it: &Arc<Segments>| it.block_bytes() / it.pieces() >= RUN_BYTES_MIN;
        let is_suitable = self.digests.is_empty()
            && blocks * self.block_bytes >= PIPEFULS_MIN * pipe_bytes
            && self.segments.as_ref().is_some_and(has_long_runs);
        is_suitable.then_some(pipe_bytes)
    }

    /// Whether the keys stand for chunks of striped blocks.
    pub(crate) fn has_chunks(&self) -> bool {
        !self.slots.is_empty()
    }

    /// Returns the slot of the chunk at position `at`, or `None` for a whole block.
    pub(crate) fn slot(&self, at: usize) -> Option<usize> {
        self.slots.get(at).copied().map(usize::from)
    }

    /// Returns the number in `segments` of the block or chunk at position `at`.
    pub(crate) fn block(&self, at: usize) -> usize {
        let chunk = self.slot(at).zip(self.segments.as_ref());
        chunk.map_or(0, |(slot, it)| slot * it.blocks()) + self.keys[at] as usize
    }

    pub(crate) fn reads_chunks(&self) -> bool {
        self.kind == RequestKind::Get && self.has_chunks()
    }

    /// Returns the memory that the node accesses directly: the bounce buffer, or else the caller's.
    pub(crate) fn offered(&self) -> Option<&Arc<Segments>> {
        let bounce = self.bounce.as_ref().map(|it| &it.segments);
        bounce.or(self.segments.as_ref())
    }

    /// Creates a control request, which no operation waits for.
    pub(crate) fn own(kind: RequestKind, space: u32, deadline: Instant) -> Self {
        Self {
            number: 0,
            pair: 0,
            operation: 0,
            kind,
            space,
            argument: 0,
            holder: 0,
            name: None,
            body: None,
            keys: Vec::new(),
            ids: Vec::new(),
            first_position: 0,
            stamp: Stamp::ZERO,
            digests: Vec::new(),
            probed: None,
            block_bytes: 0,
            segments: None,
            slots: Vec::new(),
            bounce: None,
            sums: Vec::new(),
            checksums: Vec::new(),
            results: Vec::new(),
            stats: Vec::new(),
            corrupt: Vec::new(),
            map_epoch: 0,
            response_epoch: 0,
            deadline,
            queued_at: None,
            sent_at: None,
            stage: PutStage::Asked,
            is_zero_copy: false,
            is_bound: false,
            is_overdue: false,
            abandoned: false,
            is_reread: false,
            retried: false,
        }
    }

    /// Gives this status to every key that has no result.
    pub(crate) fn fill(&mut self, status: KeyStatus) {
        self.results.resize(self.keys.len(), None);
        for result in &mut self.results {
            result.get_or_insert(status);
        }
    }

    /// Returns those of `values`, which has one for each key, whose key has no result.
    pub(crate) fn without_result<T: Copy>(&self, values: &[T]) -> impl Iterator<Item = T> {
        let lacks_result = |at: usize| self.results.get(at).is_none_or(Option::is_none);
        let values = values.iter().enumerate();
        values.filter_map(move |(at, value)| lacks_result(at).then_some(*value))
    }

    /// Whether the node may have stored blocks without the client knowing.
    pub(crate) fn may_have_written(&self) -> bool {
        self.kind.writes() && self.sent_at.is_some()
    }

    /// Returns when the request was sent, or else when it was queued.
    pub(crate) fn asked_at(&self, now: Instant) -> Instant {
        self.sent_at.or(self.queued_at).unwrap_or(now)
    }

    /// Returns the checksum that the node reported for chunk `at`, or 0 if there is none.
    pub(crate) fn sum(&self, at: usize) -> u32 {
        self.sums.get(at).copied().unwrap_or(0)
    }

    /// Returns the most payload bytes that the request can transfer.
    pub(crate) fn payload_bytes(&self) -> u64 {
        match self.kind {
            RequestKind::Get | RequestKind::Put => self.ids.len() as u64 * self.block_bytes as u64,
            _ => 0,
        }
    }

    /// Whether this is a get of a few whole blocks, as opposed to a bulk or striped read.
    pub(crate) fn is_small_get(&self) -> bool {
        let is_small = self.payload_bytes() <= holdfast_qos::SMALL_BYTES_MAX;
        self.kind == RequestKind::Get && !self.has_chunks() && is_small
    }

    /// Returns the bytes that the request counts against the node's grant limit.
    pub(crate) fn charged_bytes(&self) -> u64 {
        let block_bytes = (self.block_bytes as u64).max(BLOCK_CHARGE_BYTES_MIN);
        match self.kind {
            RequestKind::Put => self.ids.len() as u64 * block_bytes,
            _ => 0,
        }
    }

    /// Returns the bytes that RDMA would write directly into the caller's memory for this request.
    pub(crate) fn written_bytes(&self) -> u64 {
        match self.kind {
            RequestKind::Get if self.bounce.is_none() => self.payload_bytes(),
            _ => 0,
        }
    }

    fn keys_request(&self) -> KeysRequest<'_> {
        KeysRequest {
            space: self.space,
            argument: self.argument,
            ids: &self.ids,
        }
    }

    /// Appends the body of a request that only names keys, and returns its kind. `has_names` says
    /// whether the node knows named retentions, which those of release 0.4.0 do not.
    pub(crate) fn encode_keys(&self, has_names: bool, out: &mut Vec<u8>) -> Kind {
        let keys = self.keys_request();
        let kind = match self.kind {
            RequestKind::Probe | RequestKind::Prepare => {
                let promises = self.kind == RequestKind::Prepare;
                let stamp = if promises { self.stamp } else { Stamp::ZERO };
                ProbeRequest { stamp, keys }.encode(out);
                return Kind::Probe;
            }
            RequestKind::Exists | RequestKind::Touch => Kind::Exists,
            RequestKind::Get => Kind::Get,
            RequestKind::Delete => Kind::Delete,
            RequestKind::Retentions if !has_names => return Kind::Ping,
            RequestKind::Pin | RequestKind::Retentions => {
                let (holder, name) = (self.holder, self.name.as_deref().filter(|_| has_names));
                PinRequest { keys, holder, name }.encode(out);
                let is_pin = self.kind == RequestKind::Pin;
                return if is_pin { Kind::Pin } else { Kind::Retentions };
            }
            RequestKind::Confirm => Kind::Confirm,
            RequestKind::Report => Kind::Report,
            _ => Kind::Stat,
        };
        keys.encode(out);
        kind
    }

    /// The position field of a put's block.
    fn position(&self, at: usize) -> u32 {
        let position = self.first_position.saturating_add(self.keys[at]);
        self.digests.get(at).copied().unwrap_or(position)
    }

    pub(crate) fn encode_put(&self, out: &mut Vec<u8>) {
        let entry = |(at, id): (usize, &BlockId)| PutEntry {
            id: *id,
            position: self.position(at),
        };
        let entries = self.ids.iter().enumerate().map(entry).collect();
        PutRequest {
            space: self.space,
            write_id: self.argument,
            entries,
        }
        .encode(out);
    }

    /// Appends the body of a `PutOffered` or `GetOffered`, and returns which it is. `region_of`
    /// returns a region's number on the connection and the region's offset in its memory file.
    pub(crate) fn encode_pieces(
        &self,
        region_of: impl Fn(&Region) -> (u32, u64),
        out: &mut Vec<u8>,
    ) -> Kind {
        let mut pieces = Vec::new();
        let mut counts = Vec::with_capacity(self.ids.len());
        for at in 0..self.keys.len() {
            let block = self.bounce.as_ref().map_or(self.block(at), |_| at);
            let first = pieces.len();
            let runs = self.offered().into_iter().flat_map(|it| it.runs(block));
            pieces.extend(runs.map(|(plane, offset)| {
                let (region, begin) = region_of(&plane.region);
                Piece {
                    region,
                    bytes: plane.run_bytes as u32,
                    offset: begin + offset as u64,
                }
            }));
            counts.push((pieces.len() - first) as u32);
        }
        let keys = self.ids.iter().zip(counts);
        if self.kind == RequestKind::Get {
            OfferedGet {
                space: self.space,
                keys: keys
                    .map(|(id, pieces)| OfferedKey { id: *id, pieces })
                    .collect(),
                pieces,
            }
            .encode(out);
            return Kind::GetOffered;
        }
        let entries = keys.enumerate().map(|(at, (id, pieces))| OfferedEntry {
            id: *id,
            position: self.position(at),
            crc: self.checksums[at],
            pieces,
        });
        OfferedPut {
            space: self.space,
            write_id: self.argument,
            entries: entries.collect(),
            pieces,
        }
        .encode(out);
        Kind::PutOffered
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The node has answered, and the request's results are set.
    Answered,
    /// The node refused the whole request, with this status and message.
    Refused(AnswerStatus, String),
}

/// Converts the status of a whole request into the status of each of its keys.
pub(crate) fn status_of_refusal(status: AnswerStatus) -> KeyStatus {
    match status {
        AnswerStatus::Ok => KeyStatus::Miss,
        AnswerStatus::Busy => KeyStatus::Busy,
        AnswerStatus::Full => KeyStatus::Full,
        AnswerStatus::DeadlineExceeded => KeyStatus::TimedOut,
        AnswerStatus::StaleEpoch => KeyStatus::NotOwner,
        AnswerStatus::Unauthenticated
        | AnswerStatus::PermissionDenied
        | AnswerStatus::UnknownSpace => KeyStatus::Refused,
        AnswerStatus::Malformed
        | AnswerStatus::VersionSkew
        | AnswerStatus::WrongCluster
        | AnswerStatus::WrongNode
        | AnswerStatus::Unavailable
        | AnswerStatus::Internal => KeyStatus::Unreachable,
    }
}

/// A hit whose payload is expected: its index in the request, and the node's answer for it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Expected {
    pub at: usize,
    pub answer: BlockAnswer,
}
